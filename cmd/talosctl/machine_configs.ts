import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { flag, formatDuration, UsageError } from "$lib/cli/mod.ts";
import type { ParsedConfig } from "$lib/config/mod.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { type Resource, ResourceService } from "$proto/resource/resource_pb.ts";
import type { Client } from "./client/client.ts";
import { isNotFound, type NodeFailure, NodesError, reasonOf } from "./client/errors.ts";
import type { Printer } from "./output/printer.ts";
import { LIST_OPTIONS } from "./session.ts";

/** The only resource type that users can change. */
const MACHINE_CONFIG = "machineconfigs.config.talos.dev";

/** The configuration that a node saved for its next boot while another one runs. */
const ON_REBOOT = { namespace: "", type: "pendingconfigs.config.talos.dev", id: "on-reboot" };

/** The resources that a command works on. */
export interface ResourceRequest {
  readonly namespace: string;
  readonly type: string;
  /** Empty for all resources of the type. */
  readonly id: string;
}

/** The configuration of a node, and a way to replace it. */
export interface NodeConfig {
  readonly node: string;
  /** Whether the user gave a list of nodes. */
  readonly named: boolean;
  /** The text as submitted, including comments. */
  readonly text: string;
  /** Returns the text that the next boot uses: that of a pending configuration, or `text`. */
  textOfNextBoot(): Promise<string>;
  apply(text: string, time: ApplyTime): Promise<void>;
}

/** A configuration that can be changed with the flags of a command. */
export interface ChangeableConfig extends NodeConfig {
  /** Reads the configuration again. */
  reread(): Promise<ChangeableConfig>;
  change(text: string, mode: ApplyMode, out: Printer): Promise<void>;
}

/** Reads the configurations of all selected nodes. @throws {Error} for other resource types */
export async function nodeConfigs(
  client: Client,
  request: ResourceRequest,
): Promise<ChangeableConfig[]> {
  const found: ChangeableConfig[] = [];
  const encoder = new TextEncoder();
  for await (const { node, named, message } of answersTo(client, request)) {
    const { definition, resource } = message;
    if (definition && definition.metadata?.id.toLowerCase() !== MACHINE_CONFIG) {
      throw new Error(`only the machineconfig resource can be changed, not "${request.type}"`);
    }
    if (!resource) continue;
    // Each attempt collects its own failures.
    const target = () => named ? client.only(node) : client;
    const running = new TextDecoder().decode(resource.spec?.yaml);
    found.push({
      node,
      named,
      text: running,
      async textOfNextBoot() {
        return await pendingText(target()) ?? running;
      },
      async apply(text, { immediate, onReboot }) {
        const request = { data: encoder.encode(text), immediate, onReboot };
        await target().unary(MachineService.method.applyConfiguration, request);
      },
      async reread() {
        const [now] = await nodeConfigs(target(), request);
        if (!now) throw new Error(`Cannot read the machine configuration of ${node}: it has none`);
        return now;
      },
      async change(text, mode, out) {
        await applyConfig(target(), out, encoder.encode(text), mode);
        // With --dry-run, the node returns all warnings.
        if (!mode.dryRun) await noteNewWarnings(out, running, text);
      },
    });
  }
  return found;
}

/** Prints the warnings about `after` that `before` does not have. */
async function noteNewWarnings(out: Printer, before: string, after: string): Promise<void> {
  const { parseConfig, validateConfig } = await import("$lib/config/mod.ts");
  const warningsOf = (text: string) =>
    validateConfig(parseConfig(text), { mode: "metal" }).warnings.map(({ message }) => message);
  const known = warningsOf(before);
  for (const warning of warningsOf(after)) {
    if (!known.includes(warning)) out.note(`warning: ${warning}`);
  }
}

/** Returns the configuration of a node. @throws {Error} if it has none */
export async function machineConfigOf(client: Client, node: string): Promise<NodeConfig> {
  const request = { namespace: "", type: "machineconfig", id: "v1alpha1" };
  const [config] = await nodeConfigs(client.only(node), request);
  if (!config) throw new Error(`Cannot read the machine configuration of ${node}: it has none`);
  return config;
}

/** Returns the configuration that a node saved for its next boot, or undefined if none is pending. */
async function pendingText(client: Client): Promise<string | undefined> {
  try {
    const [answer] = await client.unary(ResourceService.method.get, ON_REBOOT);
    const yaml = answer?.message.resource?.spec?.yaml;
    return yaml && new TextDecoder().decode(yaml);
  } catch (error) {
    // Nodes with Talos 0.9 do not have this type, and return the same status.
    if (isNotFound(error)) return undefined;
    throw error;
  }
}

interface ResourceAnswer {
  readonly node: string;
  readonly named: boolean;
  readonly message: {
    readonly definition?: Resource | undefined;
    readonly resource?: Resource | undefined;
  };
}

async function* answersTo(
  client: Client,
  { namespace, type, id }: ResourceRequest,
): AsyncGenerator<ResourceAnswer> {
  if (id === "") {
    yield* client.stream(ResourceService.method.list, { namespace, type }, LIST_OPTIONS);
  } else yield* await client.unary(ResourceService.method.get, { namespace, type, id });
}

/** Returns the reason given by the node, without the gRPC prefix. */
export function refusalText(error: unknown): string {
  const [failure] = error instanceof NodesError ? error.failures : [];
  return (failure?.reason ?? reasonOf(error)).replace(/^rpc error: code = \w+ desc = /, "");
}

/** When to apply a configuration. Without either flag: now, with a reboot. */
export interface ApplyTime {
  readonly immediate: boolean;
  readonly onReboot: boolean;
}

/** When and how to apply a configuration. */
export interface ApplyMode extends ApplyTime {
  /** Only report the changes. */
  readonly dryRun: boolean;
  /** Roll back after `timeout` milliseconds unless confirmed. The node reboots if the change needs it. */
  readonly try: boolean;
  readonly timeout: number;
}

/** Flags of all commands that change a configuration. */
export const TRIAL_FLAGS = {
  dryRun: flag.boolean("only show the changes and whether the node would accept them"),
  try: flag.boolean(
    "apply now, with a reboot if needed, and roll back after --timeout unless confirmed by " +
      "'apply-config --confirm'",
  ),
  timeout: flag.duration(
    "how long --try waits for confirmation, after a reboot from when the API is up again",
    { fallback: 60_000 },
  ),
  mode: flag.string("the other flags as one, as in later versions of Talos", {
    short: "m",
    choices: ["auto", "no-reboot", "reboot", "staged", "try"],
    hidden: true,
  }),
} as const;

/** Returns the mode that the flags select. @throws {UsageError} if flags exclude each other */
export function chosenMode({ mode, ...flags }: ApplyMode & { readonly mode: string }): ApplyMode {
  const immediate = flags.immediate || mode === "no-reboot";
  const onReboot = flags.onReboot || mode === "staged";
  const tries = flags.try || mode === "try";
  // With --try the node reboots for some changes, which --immediate rules out.
  if (tries && immediate) throw new UsageError("--try and --immediate exclude each other");
  if (tries && onReboot) throw new UsageError("--try and --on-reboot exclude each other");
  if (tries && flags.dryRun) throw new UsageError("--try and --dry-run exclude each other");
  return { ...flags, immediate, onReboot, try: tries };
}

/** Returns the text to change: the configuration that the node will have when the change takes effect. */
export async function textToChange(config: NodeConfig, mode: ApplyMode): Promise<string> {
  return mode.immediate || mode.try ? config.text : await config.textOfNextBoot();
}

/**
 * Refuses a configuration that gives several nodes the same host name or static address.
 *
 * @param before the configuration that it replaces. Values that it already has are accepted
 * @throws {UsageError} with the value
 */
export function refuseSharedIdentity(
  nodes: readonly string[],
  next: ParsedConfig,
  before?: ParsedConfig,
): void {
  if (new Set(nodes).size < 2) return;
  const known = before ? identityOf(before) : [];
  const shared = identityOf(next).find((value) => !known.includes(value));
  if (shared === undefined) return;
  throw new UsageError(
    `Cannot change ${nodes.join(", ")} together: all of them would have the ${shared}. ` +
      "Select one node with --nodes",
  );
}

/** Interfaces whose addresses can be the same on several machines. */
const LOCAL = /^(lo|dummy\d+)$/;

/** Returns the host name and the static addresses in a configuration. */
function identityOf({ raw }: ParsedConfig): string[] {
  const { hostname, interfaces = [] } = raw?.machine?.network ?? {};
  const addresses = interfaces
    .filter((device) => !device.ignore && !device.dummy && !LOCAL.test(device.interface))
    .flatMap((device) => [device, ...device.vlans ?? []])
    .flatMap(({ cidr, addresses = [] }) => [cidr, ...addresses]).filter((address) => address);
  return [
    ...hostname ? [`host name "${hostname}"`] : [],
    ...addresses.map((address) => `address ${address}`),
  ];
}

/** Sends a configuration to the selected nodes. */
export async function applyConfig(
  client: Client,
  out: Printer,
  data: Uint8Array,
  mode: ApplyMode,
): Promise<void> {
  const { immediate, onReboot } = mode;
  if (mode.dryRun) {
    await check(client, out, { data, immediate, onReboot });
  } else if (mode.try) {
    const timeout = durationFromMs(mode.timeout);
    await client.unaryEach(ConfigurationService.method.try, { data, timeout });
    const time = formatDuration(mode.timeout);
    out.note(`on trial for ${time}: keep it with 'talosctl apply-config --confirm'`);
    out.note(
      "if the change needs a reboot, the node reboots now, and the time starts when its API is up " +
        "again; if its address changes, confirm with --endpoints and --nodes",
    );
  } else {
    const notes = immediate ? await notesOf(client, { data, immediate, onReboot }) : [];
    await client.unaryEach(MachineService.method.applyConfiguration, { data, immediate, onReboot });
    for (const note of notes) out.note(note);
  }
}

/** Timeout for reading the notes about a change. After it, the change is applied without them. */
const NOTES_MS = 10_000;

/** Returns what users must know about a change, such as that a part of it takes effect with a reboot. */
async function notesOf(
  client: Client,
  request: ApplyTime & { readonly data: Uint8Array },
): Promise<string[]> {
  // If a node refuses this call, the one that applies the change fails too, or the node has Talos 0.9.
  const answers = await client.withSignal(client.signal)
    .unary(ConfigurationService.method.check, request, { timeoutMs: NOTES_MS }).catch(() => []);
  return answers.flatMap(({ node, message: { warnings } }) =>
    // Warnings about values start with this word. They do not depend on the change.
    warnings.filter((text) => !text.startsWith("configuration:")).map((text) => `${node}: ${text}`)
  );
}

async function check(
  client: Client,
  out: Printer,
  request: ApplyTime & { readonly data: Uint8Array },
): Promise<void> {
  const refusals: NodeFailure[] = [];
  const answers = await client.unary(ConfigurationService.method.check, request);
  for (const { node, message: { diff, refusal, warnings } } of answers) {
    for (const warning of warnings) out.note(`${node}: ${warning}`);
    out.line(diff === "" ? `${node}: no changes` : `${node}:\n${diff.trimEnd()}`);
    // The diff has been printed already.
    const [reason] = refusal.split("\ndiff: ", 1);
    if (reason) refusals.push({ node, reason: `would be refused: ${reason}` });
  }
  if (refusals.length > 0) throw new NodesError(refusals);
}
