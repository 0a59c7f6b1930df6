/** Asks for the configuration of a machine in a form in the terminal. */
import { urlHost } from "$lib/codec/ip.ts";
import {
  checkEndpoint,
  IMAGES,
  KUBERNETES_VERSION,
  kubernetesVersionFault,
} from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  MachineConfig_MachineType as MachineType,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { type Interface, NetworkService } from "$proto/network/network_pb.ts";
import { type Disk, StorageService } from "$proto/storage/storage_pb.ts";
import type { Client } from "../client/client.ts";
import type { Screen } from "../host.ts";
import { refusalText } from "./machine_configs.ts";

/** Data of the node for the form. */
export interface FormFacts {
  readonly node: string;
  readonly disks: readonly Pick<Disk, "deviceName" | "size" | "model">[];
  readonly interfaces: readonly Pick<Interface, "name">[];
}

export interface Generated {
  readonly config: Uint8Array;
  readonly talosconfig: string;
}

const TYPES: Readonly<Record<string, MachineType>> = {
  controlplane: MachineType.TYPE_CONTROL_PLANE,
  init: MachineType.TYPE_INIT,
};
const ADDRESSING = ["default", "dhcp", "static", "ignore"] as const;

/** Reads disks and interfaces from the node. */
export async function nodeFacts(client: Client, node: string): Promise<FormFacts> {
  const disks = await client.unary(StorageService.method.disks, {});
  const links = await client.unary(NetworkService.method.interfaces, {});
  return {
    node,
    disks: disks.flatMap(({ message }) => message.disks),
    interfaces: links.flatMap(({ message }) => message.interfaces)
      .filter(({ name }) => name !== "lo"),
  };
}

/** Returns the form for the first machine of a cluster. */
export function installerForm({ node, disks, interfaces }: FormFacts): Form {
  const custom = (values: Values) => values.cni === "custom";
  return makeForm(`Configure ${node}`, [
    choice("type", "Machine type", Object.keys(TYPES)),
    text("cluster", "Cluster name", "", required),
    text("endpoint", "Kubernetes API URL", `https://${hostOf(node)}:6443`, endpointFault),
    text("kubernetes", "Kubernetes version", KUBERNETES_VERSION, kubernetesVersionFault),
    choice("schedule", "Pods on control plane", ["no", "yes"]),
    disks.length > 0
      ? choice("disk", "Install disk", disks.map(diskText))
      : text("disk", "Install disk", "", required),
    text("image", "Install image", IMAGES.installer, required),
    text("hostname", "Hostname", ""),
    text("domain", "DNS domain", "cluster.local", required),
    choice("cni", "Pod network (CNI)", ["flannel", "custom"]),
    { ...text("cniUrl", "CNI manifest URL", "", required), shown: custom },
    ...interfaces.flatMap(({ name }) => interfaceFields(name)),
  ]);
}

function interfaceFields(name: string): Field[] {
  const fixed = (values: Values) => values[`${name} address by`] === "static";
  return [
    choice(`${name} address by`, `${name}: addressing`, ADDRESSING),
    { ...text(`${name} cidr`, `${name}: address (CIDR)`, "", required), shown: fixed },
    { ...text(`${name} gateway`, `${name}: gateway`, ""), shown: fixed },
  ];
}

/** Has the node generate a configuration from the values. */
export async function generate(
  client: Client,
  values: Values,
  { interfaces }: FormFacts,
): Promise<Generated> {
  const [answer] = await client.unary(MachineService.method.generateConfiguration, {
    configVersion: "v1alpha1",
    clusterConfig: {
      name: values.cluster ?? "",
      controlPlane: { endpoint: values.endpoint ?? "" },
      clusterNetwork: {
        dnsDomain: values.domain ?? "",
        cniConfig: values.cni === "custom"
          ? { name: "custom", urls: [values.cniUrl ?? ""] }
          : { name: "flannel" },
      },
      allowSchedulingOnMasters: values.schedule === "yes",
    },
    machineConfig: {
      type: TYPES[values.type ?? ""] ?? MachineType.TYPE_UNKNOWN,
      kubernetesVersion: values.kubernetes ?? "",
      installConfig: {
        installDisk: (values.disk ?? "").split(" ", 1)[0] ?? "",
        installImage: values.image ?? "",
      },
      networkConfig: {
        hostname: values.hostname ?? "",
        interfaces: interfaces.flatMap(({ name }) => interfaceConfig(name, values)),
      },
    },
  });
  const [config] = answer?.message.data ?? [];
  if (!answer || !config) {
    throw new Error("Cannot configure the node: it returned no configuration");
  }
  return { config, talosconfig: new TextDecoder().decode(answer.message.talosconfig) };
}

function interfaceConfig(name: string, values: Values): object[] {
  const gateway = values[`${name} gateway`] ?? "";
  switch (values[`${name} address by`]) {
    case "dhcp":
      return [{ interface: name, dhcp: true }];
    case "ignore":
      return [{ interface: name, ignore: true }];
    case "static":
      return [{
        interface: name,
        cidr: values[`${name} cidr`] ?? "",
        routes: gateway === "" ? [] : [{ network: "0.0.0.0/0", gateway }],
      }];
    default:
      return [];
  }
}

function text(name: string, label: string, value: string, fault?: Field["fault"]): Field {
  return { kind: "text", name, label, value, ...(fault ? { fault } : {}) };
}

function choice(name: string, label: string, choices: readonly string[]): Field {
  return { kind: "choice", name, label, value: choices[0] ?? "", choices };
}

function required(value: string): string | undefined {
  return value.trim() === "" ? "a value is required" : undefined;
}

function endpointFault(value: string): string | undefined {
  try {
    checkEndpoint(value);
    return undefined;
  } catch (error) {
    return messageOf(error).split("\n", 1)[0];
  }
}

function diskText({ deviceName, size, model }: FormFacts["disks"][number]): string {
  return `${deviceName}  ${(Number(size) / 1e9).toFixed(1)} GB  ${model}`.trimEnd();
}

/** Returns the host of `host:port`, with brackets around an IPv6 address. */
function hostOf(node: string): string {
  const host = node.replace(/^\[(.*)\](:\d+)?$/, "$1").replace(/^([^:]+):\d+$/, "$1");
  return urlHost(host);
}

/** A text field or a choice. */
export type Field =
  & {
    readonly name: string;
    readonly label: string;
    /** Returns why a value is invalid, or undefined. Checked before the form is sent. */
    readonly fault?: (value: string) => string | undefined;
    /** Whether to show the field. Default: always. */
    readonly shown?: (values: Values) => boolean;
  }
  & (
    | { readonly kind: "text"; readonly value: string }
    | { readonly kind: "choice"; readonly value: string; readonly choices: readonly string[] }
  );

/** Values by field name. */
export type Values = Readonly<Record<string, string>>;

/** State of a form. If `at` is after the last field, the button has the focus. */
export interface Form {
  readonly title: string;
  readonly fields: readonly Field[];
  readonly at: number;
  /** Error of the last attempt to send the form. */
  readonly message: string;
}

export type FormStep =
  | { readonly kind: "edit"; readonly form: Form }
  | { readonly kind: "send"; readonly values: Values }
  | { readonly kind: "cancel" };

/** Returns a form with the focus on the first field. */
export function makeForm(title: string, fields: readonly Field[]): Form {
  return { title, fields, at: 0, message: "" };
}

/** Returns the values of all fields, including hidden ones. */
function valuesOf(fields: readonly Field[]): Values {
  return Object.fromEntries(fields.map(({ name, value }) => [name, value]));
}

function shownFields({ fields }: Pick<Form, "fields">): readonly Field[] {
  const values = valuesOf(fields);
  return fields.filter(({ shown }) => shown?.(values) ?? true);
}

/** Splits terminal input into keys. An escape sequence is one key. */
export function keysOf(text: string): string[] {
  // deno-lint-ignore no-control-regex
  return text.match(/\x1b\[[0-9;]*[A-Za-z~]|\x1bO[A-Z]|[^]/gu) ?? [];
}

const PREVIOUS = new Set(["\x1b[A", "\x1bOA", "\x1b[Z"]);
const NEXT = new Set(["\x1b[B", "\x1bOB", "\t"]);
const ENTER = new Set(["\r", "\n"]);
const CANCEL = new Set(["\x03", "\x1b"]);
const LEFT = new Set(["\x1b[D", "\x1bOD"]);
const RIGHT = new Set(["\x1b[C", "\x1bOC", " "]);
const BACKSPACE = new Set(["\x7f", "\b"]);
const CLEAR = "\x15";

/** Handles a key press. */
export function press(form: Form, key: string): FormStep {
  if (CANCEL.has(key)) return { kind: "cancel" };
  if (PREVIOUS.has(key)) return move(form, -1);
  if (NEXT.has(key)) return move(form, 1);
  const field = shownFields(form)[form.at];
  if (ENTER.has(key)) return field ? move(form, 1) : send(form);
  if (!field) return { kind: "edit", form };
  const value = valueAfter(field, key);
  return value === field.value ? { kind: "edit", form } : set(form, field, value);
}

function move(form: Form, by: number): FormStep {
  const stops = shownFields(form).length + 1;
  return { kind: "edit", form: { ...form, at: (form.at + by + stops) % stops } };
}

function set(form: Form, field: Field, value: string): FormStep {
  const fields = form.fields.map((one) => one === field ? { ...field, value } : one);
  return { kind: "edit", form: { ...form, fields, message: "" } };
}

/** Returns the value of a field after a key press. */
function valueAfter(field: Field, key: string): string {
  const { value } = field;
  if (field.kind === "choice") {
    const by = LEFT.has(key) ? -1 : RIGHT.has(key) ? 1 : 0;
    const { choices } = field;
    const index = (choices.indexOf(value) + by + choices.length) % choices.length;
    return choices[index] ?? value;
  }
  if (BACKSPACE.has(key)) return [...value].slice(0, -1).join("");
  if (key === CLEAR) return "";
  // deno-lint-ignore no-control-regex
  return /^[^\x00-\x1f\x7f]$/u.test(key) ? value + key : value;
}

function send(form: Form): FormStep {
  const fields = shownFields(form);
  for (const [at, { label, value, fault }] of fields.entries()) {
    const why = fault?.(value);
    if (why !== undefined) {
      return { kind: "edit", form: { ...form, at, message: `${label}: ${why}` } };
    }
  }
  return { kind: "send", values: valuesOf(form.fields) };
}

const KEYS = "up/down: move   left/right: choose   type: edit   Ctrl-U: clear   Esc: cancel";

/** Returns the form as text with at most `rows` lines. A longer form scrolls with the focus. */
export function renderForm(form: Form, rows: number): string {
  const fields = shownFields(form);
  const width = Math.max(...fields.map(({ label }) => label.length));
  const lines = fields.map((field, at) => {
    const chosen = at === form.at;
    const value = field.kind === "choice"
      ? `< ${field.value} >`
      : `${field.value}${chosen ? "_" : ""}`;
    return `${chosen ? ">" : " "} ${field.label.padEnd(width)}  ${value}`;
  });
  const button = `${form.at === fields.length ? ">" : " "} [ Apply ]`;
  const body = [...lines, "", button];
  const at = form.at === fields.length ? body.length - 1 : form.at;
  const head = [form.title, ""];
  const foot = ["", form.message, KEYS];
  const room = Math.max(1, rows - head.length - foot.length);
  const from = Math.max(0, Math.min(at - Math.floor(room / 2), body.length - room));
  return [...head, ...body.slice(from, from + room), ...foot].join("\n");
}

/** How often to redraw, in case the size of the terminal changed. */
const REDRAW_MS = 1_000;

/**
 * Shows a form until `send` succeeds, and displays its errors. Returns undefined if the user
 * cancels.
 */
export async function ask<T>(
  screen: Screen,
  form: Form,
  send: (values: Values) => Promise<T>,
  signal: AbortSignal,
): Promise<T | undefined> {
  let now = form;
  while (!signal.aborted) {
    screen.draw(renderForm(now, screen.size().rows));
    const text = await screen.key(REDRAW_MS, signal);
    for (const key of keysOf(text ?? "")) {
      const step = press(now, key);
      if (step.kind === "cancel") return undefined;
      if (step.kind === "edit") {
        now = step.form;
        continue;
      }
      screen.draw(renderForm({ ...now, message: "sending ..." }, screen.size().rows));
      try {
        return await send(step.values);
      } catch (error) {
        now = { ...now, message: oneLine(refusalText(error)) };
      }
    }
  }
  return undefined;
}

/** Joins the first reasons of an error in one line. */
function oneLine(refusal: string): string {
  const reasons = refusal.replace(/^\d+ errors? occurred:/, "").split("\n")
    .map((line) => line.replace(/^\s*\* /, "").trim()).filter((line) => line !== "");
  return reasons.slice(0, 3).join("; ");
}
