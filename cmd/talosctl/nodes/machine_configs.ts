import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { flag, formatDuration, UsageError } from "$lib/cli/mod.ts";
import type { ParsedConfig } from "$lib/config/mod.ts";
import { maskSecrets } from "$lib/text/mod.ts";
import {
  type Check,
  CheckSchema,
  ConfigurationService,
} from "$proto/configuration/configuration_pb.ts";
import {
  ApplyConfigurationRequest_Mode as Mode,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import type { CallOptions, Client } from "../client/client.ts";
import { failureOf, isNotFound, type NodeFailure, NodesError, reasonOf } from "../client/errors.ts";
import { awaitVerdict, type ChangeReference, followNode, readChanges } from "./config_verdict.ts";
import type { Printer } from "../output/printer.ts";
import type { Session } from "../session.ts";
import type { WaitOptions } from "./upgrade_wait.ts";

const RUNNING = { namespace: "", type: "machineconfig", id: "v1alpha1" };

/** The configuration that a node saved for its next boot while another one runs. */
const ON_REBOOT = { namespace: "", type: "pendingconfigs.config.talos.dev", id: "on-reboot" };

/** The configuration of a node, and a way to replace it. */
export interface NodeConfig {
  readonly node: string;
  /** The text as submitted, including comments. */
  readonly text: string;
  /** Returns the text that the next boot uses: that of a pending configuration, or `text`. */
  textOfNextBoot(): Promise<string>;
  /** With `wait`, also waits for the node's verdict. @throws {TrialError} */
  apply(text: string, time: ApplyTime, wait?: WaitOptions): Promise<ChangeReference | void>;
}

/** Reads the running configuration of the client's only node. @throws {Error} if it has none */
export async function readConfig(client: Client): Promise<NodeConfig> {
  const [answer] = await client.unary(ResourceService.method.get, RUNNING);
  const yaml = answer?.message.resource?.spec?.yaml;
  if (!answer || !yaml) {
    throw new Error("Cannot read the machine configuration: the node is not configured");
  }
  const { node, named } = answer;
  // Each attempt collects its own failures.
  const target = () => named ? client.only(node) : client;
  const running = new TextDecoder().decode(yaml);
  return {
    node,
    text: running,
    textOfNextBoot: async () => await pendingText(target()) ?? running,
    async apply(text, { immediate, onReboot, skipWorkloadCheck = false }, wait) {
      const data = new TextEncoder().encode(text);
      const request = { data, immediate, onReboot, skipWorkloadCheck };
      const [answer] = await target()
        .unary(MachineService.method.applyConfiguration, request, await sendOptions(text));
      if (answer && wait) await awaitVerdict(answer.message, () => readChanges(target()), wait);
      return answer?.message;
    },
  };
}

/** Returns the options of a call with a configuration. That of a control plane has all keys. */
export async function sendOptions(text: string): Promise<CallOptions> {
  const { parseConfig } = await import("$lib/config/mod.ts");
  const type = parseConfig(text).raw?.machine?.type;
  return { controlPlanesOnly: type === "controlplane" || type === "init" };
}

/** Explains why a worker will not get a configuration. @throws {NodesError} for workers */
async function refuseWorkers(client: Client): Promise<void> {
  const probe = client.asControlPlane();
  const failures = await probe.unary(MachineService.method.version, {}, { controlPlanesOnly: true })
    .then(
      () => probe.failures,
      (error) =>
        probe.failures.length > 0 ? probe.failures : [failureOf(client.balancer.first, error)],
    );
  const workers = failures.filter(({ status }) => status === "FailedPrecondition");
  if (workers.length === 0) return;
  const talos = workers.filter(({ talosVersion }) => talosVersion !== undefined);
  if (talos.length > 0) throw new NodesError(talos);
  const remedy = "this configuration contains the cluster's private keys; " +
    "to make the node a control plane node, add --promote";
  throw new NodesError(workers.map((one) => ({ ...one, reason: `${one.reason}; ${remedy}` })));
}

/**
 * Returns the configuration that a node saved for its next boot, or undefined if none is pending.
 */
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

/** Returns the reason given by the node, without its name. */
export function refusalText(error: unknown): string {
  return failureOf("", error).reason;
}

/** When to apply a configuration. Without either flag: now, with a reboot if it is needed. */
export interface ApplyTime {
  readonly immediate: boolean;
  readonly onReboot: boolean;
  /** Whether the trial ignores the user's pods. */
  readonly skipWorkloadCheck?: boolean | undefined;
}

/** When and how to apply a configuration. */
export interface ApplyMode extends ApplyTime {
  /** Only report the changes. */
  readonly dryRun: boolean;
  /**
   * Roll back after `timeout` milliseconds unless confirmed. The node reboots if the change needs
   * it.
   */
  readonly try: boolean;
  readonly timeout: number;
  /** Reboot even if the change does not need it. */
  readonly reboot: boolean;
  readonly skipTrial: boolean;
  readonly force: boolean;
  readonly allowReplacedSecrets: boolean;
  /** Send the configuration of a control plane also to a node that has not proved to be one. */
  readonly promote?: boolean;
  /** Whether to wait for the verdict of the node. Default: true. */
  readonly wait?: boolean | undefined;
  readonly onTrial?: WaitOptions["onTrial"];
}

export const SKIP_WORKLOAD_CHECK = flag.boolean(
  "don't check that pods stay ready and reachable, or that they keep what they depend on",
);

/** Flags of all commands that change a configuration. */
export const MODE_FLAGS = {
  immediate: flag.boolean("apply the change now, and fail if it requires a reboot"),
  onReboot: flag.boolean("save the change and apply it at the next reboot"),
  dryRun: flag.boolean(
    "show the changes, their effects and any errors without applying them",
  ),
  skipTrial: flag.boolean("don't roll the change back, even if it breaks something"),
  skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
  force: flag.boolean(
    "continue even if a previous rollout may have broken the cluster, or the change " +
      "conflicts with another node",
  ),
  allowReplacedSecrets: flag.boolean(
    "allow keys, tokens and passphrases that have since been rotated",
  ),
  promote: flag.boolean(
    "allow turning a worker into a control plane node, which gives it all cluster keys",
  ),
  wait: flag.undecided(
    "wait until the node has verified the change, and fail if it rolls back",
    "true",
  ),
  try: flag.boolean(
    "apply the change now (rebooting if needed), and roll it back after --timeout unless " +
      "you run 'talosctl apply-config --confirm'",
  ),
  timeout: flag.duration(
    "time allowed to confirm a --try change; after a reboot, it starts once the API is back",
    { fallback: 60_000 },
  ),
  mode: flag.string(
    "how to apply the change: auto (reboot only if needed), no-reboot, reboot, staged or try",
    {
      short: "m",
      choices: ["auto", "no-reboot", "reboot", "staged", "try"],
    },
  ),
} as const;

/** Returns the mode that the flags select. @throws {UsageError} if flags exclude each other */
export function chosenMode(
  { mode, ...flags }: Omit<ApplyMode, "reboot"> & { readonly mode: string },
): ApplyMode {
  const immediate = flags.immediate || mode === "no-reboot";
  const onReboot = flags.onReboot || mode === "staged";
  const tries = flags.try || mode === "try";
  // With --try the node reboots for some changes, which --immediate rules out.
  if (tries && immediate) throw new UsageError("--try and --immediate cannot be used together");
  if (tries && onReboot) throw new UsageError("--try and --on-reboot cannot be used together");
  if (tries && flags.dryRun) throw new UsageError("--try and --dry-run cannot be used together");
  if (tries && flags.skipTrial) {
    throw new UsageError("--try and --skip-trial cannot be used together");
  }
  if (immediate && onReboot) {
    throw new UsageError("--immediate and --on-reboot cannot be used together");
  }
  if ((mode === "reboot" || mode === "auto") && (immediate || onReboot || tries)) {
    const other = immediate ? "--immediate" : onReboot ? "--on-reboot" : "--try";
    throw new UsageError(`--mode ${mode} and ${other} cannot be used together`);
  }
  return { ...flags, immediate, onReboot, try: tries, reboot: mode === "reboot" };
}

/**
 * Returns the text to change: the configuration that the node will have when the change takes
 * effect.
 */
export async function textToChange(config: NodeConfig, mode: ApplyMode): Promise<string> {
  return mode.immediate || mode.try ? config.text : await config.textOfNextBoot();
}

/** Interfaces whose addresses can be the same on several machines. */
const LOCAL = /^(lo|dummy\d+)$/;

/** Returns the addresses that belong to one machine, without their prefix lengths. */
export function staticIps(config: ParsedConfig["raw"]): string[] {
  return (config?.machine?.network?.interfaces ?? [])
    .filter((device) => !device.ignore && !device.dummy && !LOCAL.test(device.interface))
    .flatMap((device) => [device, ...device.vlans ?? []])
    .flatMap(({ cidr, addresses = [] }) => cidr ? [cidr, ...addresses] : addresses)
    .map((cidr) => cidr.replace(/\/.*/, ""));
}

/** Returns the addresses at which a node can be found with this configuration. */
export async function ownAddresses(text: string): Promise<string[]> {
  const { parseConfig } = await import("$lib/config/mod.ts");
  return staticIps(parseConfig(text).raw);
}

export const PARALLEL = flag.boolean(
  "change all nodes at once (by default, a rollout goes node by node and stops on failure)",
);

/** Whether a command changes its nodes one at a time. @throws {UsageError} if a flag prevents it */
export function goesInTurn(client: Client, parallel: boolean, mode: Partial<ApplyMode>): boolean {
  if (parallel || new Set(client.nodes).size < 2 || mode.dryRun || mode.onReboot) return false;
  if (mode.wait !== false && !mode.try) return true;
  const given = mode.try ? "--try" : "--wait=false";
  throw new UsageError(
    `${given} would change all nodes at once: add --parallel, or select a single node`,
  );
}

interface NodeResult {
  readonly node: string;
  readonly result: string;
}

/** Prints one line for the nodes that have the same result. */
export function noteResults(out: Printer, results: readonly NodeResult[]): void {
  Map.groupBy(results, ({ result }) => result).forEach((nodes, text) => out.result(nodes, text));
}

/** How long to wait for a verdict. It is longer than a reboot and the trial after it. */
const VERDICT_MS = 30 * 60_000;

/**
 * Sends a configuration to the selected nodes, and waits for their verdicts.
 *
 * @returns the results that have not been printed
 * @throws {TrialError} if the only node does not keep it. Of several, it adds those to `failures`
 */
export async function applyConfig(
  session: Session,
  client: Client,
  text: string,
  mode: ApplyMode,
): Promise<NodeResult[]> {
  const { out, heartbeat, signal } = session;
  const { immediate, onReboot, skipTrial, allowReplacedSecrets, wait = true } = mode;
  const sent = { data: new TextEncoder().encode(text), allowReplacedSecrets };
  const auto = !immediate && !onReboot && !mode.reboot;
  // A machine in maintenance mode has no role yet.
  const { isInsecure } = client;
  const options = mode.promote || isInsecure ? {} : await sendOptions(text);
  if (options.controlPlanesOnly) await refuseWorkers(client);
  const whileChecking = <T>(call: () => Promise<T>) =>
    heartbeat.during(client.label, "checking the change and the node's current health", call);
  if (mode.dryRun) {
    await whileChecking(() => dryRun(client, out, checkRequest(text, mode), options));
  } else if (mode.try) {
    await whileChecking(() => tryConfig(client, out, sent, mode.timeout, options));
  }
  if (mode.dryRun || mode.try) return [];
  // Talos 0.9 does not know the mode, and reboots.
  const request = {
    ...sent,
    skipWorkloadCheck: mode.skipWorkloadCheck === true && !isInsecure,
    immediate,
    onReboot,
    skipTrial,
    mode: auto ? Mode.AUTO : Mode.REBOOT,
  };
  const answers = await whileChecking(() =>
    client.unaryEach(MachineService.method.applyConfiguration, request, options)
  );
  const addresses = await ownAddresses(text);
  const results: NodeResult[] = [];
  await Promise.all(answers.map(async ({ node, named, message }) => {
    const end = (state: string) =>
      void results.push({ node, result: `the configuration is ${state}` });
    const say = (line: string) => out.note(`${node}: ${line}`);
    changeWarnings(message).forEach(say);
    if (onReboot || message.mode === Mode.STAGED) return end("saved for the next boot");
    if (message.change === 0) return end("accepted");
    if (message.mode === Mode.REBOOT) say("the node is rebooting to apply the change");
    if (!wait) return end("accepted");
    const read = followNode(session, { node, named, addresses, reference: message, say });
    const progress = (line: string) => heartbeat.progress(node, line);
    const waiting = { timeoutMs: VERDICT_MS, signal, say: progress, onTrial: mode.onTrial };
    const verdict = () => awaitVerdict(message, read, waiting);
    const isKept = await heartbeat.during(node, "on trial", verdict).catch(
      (error) => {
        if (signal.aborted) say("stopped waiting; the node is still checking the change");
        if (signal.aborted || answers.length === 1) throw error;
        client.failures.push({ node, reason: reasonOf(error) });
      },
    );
    if (isKept) end("applied");
  }));
  return results;
}

type Sent = Pick<ApplyMode, "allowReplacedSecrets"> & { readonly data: Uint8Array };

async function tryConfig(
  client: Client,
  out: Printer,
  sent: Sent,
  ms: number,
  options: CallOptions,
) {
  const request = { ...sent, timeout: durationFromMs(ms) };
  const answers = await client.unaryEach(ConfigurationService.method.try, request, options);
  for (const { node, message } of answers) {
    for (const line of message.warnings) out.note(`${node}: ${line}`);
  }
  out.note(
    `the change was applied temporarily and will be rolled back in ${formatDuration(ms)} ` +
      "unless you run 'talosctl apply-config --confirm'",
  );
  out.note(
    "if the change needs a reboot, the node reboots now and the timer starts once its API is " +
      "back up; if its address changes, pass the new one in --endpoints and --nodes when you " +
      "confirm",
  );
}

/** Leaves out the warnings about values, because the preflight checks have shown the new ones. */
export function changeWarnings(
  { warnings, valueWarnings }: Pick<Check, "warnings" | "valueWarnings">,
): string[] {
  return warnings.filter((line) => !valueWarnings.includes(line));
}

type CheckMode = Partial<ApplyMode> & { readonly afterTakeover?: boolean };

function checkRequest(text: string, mode: CheckMode) {
  const { immediate = false, onReboot = false, skipTrial = false, reboot } = mode;
  return {
    data: new TextEncoder().encode(text),
    immediate,
    onReboot,
    auto: !immediate && !onReboot && !reboot,
    skipTrial,
    skipWorkloadCheck: mode.skipWorkloadCheck || skipTrial,
    allowReplacedSecrets: mode.allowReplacedSecrets ?? false,
    afterTakeover: mode.afterTakeover ?? false,
  };
}

/** Asks the client's only node what it would do with a configuration. */
export async function checkConfig(
  client: Client,
  text: string,
  mode: CheckMode = {},
): Promise<Omit<Check, "$typeName"> & { readonly isInvalid: boolean }> {
  try {
    const [answer] = await client
      .unary(ConfigurationService.method.check, checkRequest(text, mode), await sendOptions(text));
    return { ...answer!.message, isInvalid: false };
  } catch (error) {
    const { status, reason } = failureOf("", error);
    if (status !== "InvalidArgument") throw error;
    return { ...create(CheckSchema, { refusal: reason }), isInvalid: true };
  }
}

async function dryRun(
  client: Client,
  out: Printer,
  request: ReturnType<typeof checkRequest>,
  options: CallOptions,
): Promise<void> {
  const refusals: NodeFailure[] = [];
  const answers = await client.unary(ConfigurationService.method.check, request, options);
  for (const { node, message } of answers) {
    const { diff, refusal, effects, reboots } = message;
    for (const warning of changeWarnings(message)) out.note(`${node}: ${warning}`);
    // The node may run a release that recognizes fewer secrets.
    out.line(diff === "" ? `${node}: no changes` : `${node}:\n${maskSecrets(diff).trimEnd()}`);
    for (const line of effects) out.line(out.withCluster(line));
    if (reboots && !refusal) out.line("the node would reboot");
    if (refusal) refusals.push({ node, reason: `the change would be rejected: ${refusal}` });
  }
  if (refusals.length > 0) throw new NodesError(refusals);
}
