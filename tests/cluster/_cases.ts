/** What the tables of harmful changes, valid changes and failures have in common. */
import assert from "node:assert/strict";
import { IMAGES, type MachineConfig, parseConfig } from "$lib/config/mod.ts";
import type { DiagnosisWithHistory, Explanation } from "$lib/diagnosis/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { withoutImplicitFlags } from "../support/printed_commands.ts";
import { say } from "../support/served_images.ts";
import { at, bootWith, HOST } from "./_why.ts";
import { ContainerCluster, eventually } from "./containers.ts";

export const MASTER = "10.0.2.15";
export const WORKER = "10.0.2.16";
export const DEFAULT_ROUTE = { network: "0.0.0.0/0", gateway: HOST };

/** Only ends a trial that hangs. After another change, the node first waits up to 75 s. */
const TRIAL_MS = 240_000;
/** Controllers can need two minutes to notice an API server that has restarted twice. */
const RECOVERY_MS = 180_000;
const CALL_MS = 45_000;

/** A change of one field of the configuration. */
export interface Change {
  readonly title: string;
  readonly node: string;
  /** Such as `machine.kubelet.extraArgs`. */
  readonly field: string;
  /** It is merged into the field. A function gets the configuration of the node. */
  readonly value: object | string | ((config: MachineConfig) => object);
  /** Replaces the field instead. */
  readonly replaces?: true;
}

export interface Verdict {
  readonly result: "kept" | "refused" | "rolled back" | "undecided";
  readonly seconds: number;
  /** The error of talosctl without its progress, or else its last line. */
  readonly reason: string;
  readonly output: string;
}

/** Creates a control plane and a worker. The worker runs a pod, as that of a user would. */
export async function createCluster(): Promise<ContainerCluster> {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(await ContainerCluster.create({ workers: 1 }));
  await startWorkload(cluster);
  stack.move();
  return cluster;
}

/**
 * Returns a function that runs a row on a cluster of `create()`. The rows of a file share
 * it, unless a failed row leaves it broken. So `deno test --filter` can select any of them.
 */
export function sharedCluster(create = createCluster): (
  row: (cluster: ContainerCluster) => Promise<void>,
) => Promise<void> {
  let cluster: ContainerCluster | undefined;
  const destroy = async () => {
    await cluster?.[Symbol.asyncDispose]();
    cluster = undefined;
  };
  Deno.test.afterAll(destroy);
  return async (row) => {
    cluster ??= await create();
    try {
      await row(cluster);
    } catch (error) {
      const causes = await listCauses(cluster).catch(() => undefined);
      if (!causes?.every(({ minor }) => minor)) await destroy();
      throw error;
    }
  };
}

/** Starts a pod, and waits until it runs. Some rows need the bridge that the first pod creates. */
export async function startWorkload({ kubectl }: ContainerCluster): Promise<void> {
  await kubectl.print(["create", "deployment", "workload", "--image", IMAGES.pause]);
  await kubectl.print(["rollout", "status", "deployment/workload", "--timeout=120s"]);
}

/** Returns the value of `machine.files` with settings for containerd. */
export function containerdSettings(...lines: string[]): object {
  const path = "/etc/cri/conf.d/20-customization.part";
  return [{ path, op: "create", permissions: 0o644, content: `${lines.join("\n")}\n` }];
}

/** Returns a rule of the firewall. By default, it admits the network of the nodes. */
export function allow(protocol: string, ports: string[], subnets = ["10.0.2.0/24"]): object {
  return { portSelector: { protocol, ports }, ingress: subnets.map((subnet) => ({ subnet })) };
}

/** Returns the address and the port of the registry on this host. */
export function registryHost({ machine }: MachineConfig): string {
  const [host] = Object.keys(machine.registries?.config ?? {});
  assert.ok(host, "the configuration names no registry");
  return host;
}

export function savedConfig(cluster: ContainerCluster, node: string): Promise<string> {
  return Deno.readTextFile(`${cluster.path(node, "state")}/config.yaml`);
}

/** Returns the argument of `--patch` for a node that has this configuration. */
export function patchText({ field, value, replaces }: Change, config: string): string {
  const given = typeof value === "function" ? value(parseConfig(config).config!) : value;
  const keys = field.split(".");
  return JSON.stringify(
    replaces
      ? [{ op: "add", path: `/${keys.join("/")}`, value: given }]
      : keys.reduceRight((inner: unknown, key) => ({ [key]: inner }), given),
  );
}

export function secondsSince(startMs: number): number {
  return Math.round((performance.now() - startMs) / 1_000);
}

/** Prints the one line of a row, and returns it. */
export function report(isRight: boolean, title: string, result: string, text: string): string {
  const line = `${isRight ? "RIGHT" : "WRONG"} | ${title} | ${result} | ${text}`;
  say(line.replace(/\s+/g, " ").trim());
  return line;
}

/** Runs talosctl like `Talosctl.run()`, but stops it after `limitMs`. */
async function talosctl(cluster: ContainerCluster, args: string[], limitMs = CALL_MS) {
  const [[program = "", ...rest], env] = cluster.user.commandLine(args);
  const options = { args: rest, env, stdin: "null", stdout: "piped", stderr: "piped" } as const;
  const child = new Deno.Command(program, options).spawn();
  const timer = setTimeout(() => child.kill("SIGKILL"), limitMs);
  const { code, signal, stdout, stderr } = await child.output().finally(() => clearTimeout(timer));
  const decoder = new TextDecoder();
  const run = { code, signal, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
  return withoutImplicitFlags(args, run);
}

/** Sends a change without any flag, and waits for the verdict. */
export async function tryChange(cluster: ContainerCluster, change: Change): Promise<Verdict> {
  const patch = patchText(change, await savedConfig(cluster, change.node));
  const args = [...at(cluster, change.node), "patch", "machineconfig", "--patch", patch];
  const startMs = performance.now();
  const { code, signal, stdout, stderr } = await talosctl(cluster, args, TRIAL_MS);
  const output = stderr + stdout;
  const known = { seconds: secondsSince(startMs), output };
  const lastLine = output.trim().split("\n").at(-1) ?? "";
  if (signal) return { ...known, result: "undecided", reason: lastLine };
  if (code === 0) return { ...known, result: "kept", reason: lastLine };
  const rollback = /(?<=was )rolled back[^]*/.exec(stderr)?.[0];
  if (rollback) return { ...known, result: "rolled back", reason: rollback };
  const errors = stderr.split("\n").filter((line) => !/warning|on trial| \[\w+s\]$/i.test(line));
  return { ...known, result: "refused", reason: errors.join("\n") };
}

/** Gives a node this configuration without a trial. Restarts a node that does not take it. */
export async function forceConfig(
  cluster: ContainerCluster,
  node: string,
  config: string,
): Promise<void> {
  const file = await cluster.user.file("previous.yaml", config);
  const args = [...at(cluster, node), "apply-config", "--skip-trial", "--file", file];
  const { code, stderr } = await talosctl(cluster, args);
  if (code === 0) return;
  say(`restarting ${node}, which does not take its previous configuration: ${stderr.trim()}`);
  const path = `${cluster.path(node, "state")}/config.yaml`;
  await bootWith(cluster, node, [], () => Deno.writeTextFile(path, config));
}

/** Returns what `why` says about the cluster. */
export async function askWhy(
  cluster: ContainerCluster,
  flags: readonly string[] = [],
): Promise<DiagnosisWithHistory> {
  const { stdout, stderr } = await talosctl(cluster, ["why", "-o", "json", ...flags]);
  assert.ok(stdout.startsWith("{"), `why has no answer: ${stderr}`);
  return JSON.parse(stdout);
}

/** Returns the causes that `why` lists for the cluster. */
export async function listCauses(
  cluster: ContainerCluster,
  flags: readonly string[] = [],
): Promise<readonly Explanation[]> {
  return (await askWhy(cluster, flags)).causes;
}

export function describe(cause: Explanation): string {
  const { nodes, code, subject, summary, headline = summary, detail, log = [], remedy } = cause;
  return `${nodes.join()} [${code}] ${subject}: ${headline}: ${
    [detail, ...log, remedy].join("; ")
  }`;
}

/** Waits until `why` lists only minor causes, and those whose code is `expected`. */
export async function untilRecovered(cluster: ContainerCluster, expected?: RegExp): Promise<void> {
  await eventually(async () => {
    const left = (await listCauses(cluster))
      .filter(({ minor, code }) => !minor && !expected?.test(code));
    assert.ok(left.length === 0, left.map(describe).join("\n"));
  }, RECOVERY_MS).catch((error) => {
    say(`the cluster has not recovered: ${messageOf(error.cause).replaceAll("\n", " | ")}`);
    throw error;
  });
}
