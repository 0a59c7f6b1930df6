/** Runs talosctl for the cluster that the flags of `up` and `down` select. */
import { homedir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { parseArgs } from "node:util";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { formatIp, networkOf, parseCidr, parseIp } from "$lib/codec/mod.ts";
import {
  KUBERNETES_VERSION,
  parsePatch,
  parseRegistryMirror,
  type PatchOperation,
} from "$lib/config/mod.ts";
import { ROOT } from "./paths.ts";
import type { OtherRegistries } from "./registry/server.ts";
import { hostPath } from "./tools.ts";

/** The flags of `talosctl cluster create` that `up` reads, too. */
const OPTIONS = {
  arch: { type: "string" },
  cidr: { type: "string" },
  "config-patch": { type: "string", multiple: true },
  "kubernetes-version": { type: "string" },
  name: { type: "string" },
  provisioner: { type: "string" },
  "registry-insecure-skip-verify": { type: "string", multiple: true },
  "registry-mirror": { type: "string", multiple: true },
  state: { type: "string" },
} as const;

/** The flags that identify the cluster. */
const IDENTIFYING = ["name", "state"];

/** Arguments for `talosctl cluster create`. */
export interface CreateFlags {
  readonly args: readonly string[];
  /** The values by the names of their flags. Flags that are not in `OPTIONS` may be just `true`. */
  readonly values: Readonly<Record<string, string | boolean | (string | boolean)[] | undefined>>;
}

/** Accepts unknown flags, because talosctl checks them. */
export function parseCreateFlags(args: readonly string[]): CreateFlags {
  const { values } = parseArgs({ args: [...args], strict: false, options: OPTIONS });
  return { args, values };
}

/** Returns the flags that identify the cluster. */
export function clusterFlags({ values }: CreateFlags): string[] {
  return Object.entries(values)
    .filter(([name, value]) => IDENTIFYING.includes(name) && typeof value === "string")
    .map(([name, value]) => `--${name}=${value}`);
}

/** Separates the values of `--extension` from the other arguments. */
export function splitExtensions(args: readonly string[]): { given: string[]; rest: string[] } {
  const given: string[] = [];
  const rest: string[] = [];
  const words = [...args];
  for (let word; (word = words.shift()) !== undefined;) {
    const match = /^--extension(?:=(.*))?$/.exec(word);
    if (match) given.push(match[1] ?? words.shift() ?? "");
    else rest.push(word);
  }
  return { given, rest };
}

/** Returns the version of Kubernetes that these flags of `talosctl cluster create` select. */
export function kubernetesVersion({ values }: CreateFlags): string {
  return String(values["kubernetes-version"] || KUBERNETES_VERSION).replace(/^v/, "");
}

/**
 * Returns the operations in each `--config-patch` of `talosctl cluster create`. Its value is a
 * patch or `@file`.
 *
 * @throws {Error} if it is invalid
 */
export async function userPatch({ values }: CreateFlags): Promise<PatchOperation[]> {
  const texts = [values["config-patch"] ?? []].flat().map(String).filter(Boolean).map((given) =>
    given.startsWith("@") ? Deno.readTextFile(given.slice(1)) : given
  );
  return (await Promise.all(texts)).flatMap(parsePatch);
}

/**
 * Returns the registries in the flags of `talosctl cluster create`, and the address of this host
 * for the machines.
 *
 * @throws {TypeError} if a mirror or the network is invalid
 */
export function userRegistries({ values }: CreateFlags): OtherRegistries {
  const words = (given: unknown) => [given ?? []].flat().flatMap((text) => String(text).split(","));
  const mirrors: Record<string, string[]> = {};
  for (const { host, url } of words(values["registry-mirror"]).map(parseRegistryMirror)) {
    (mirrors[host] ??= []).push(url);
  }
  const unverified = words(values["registry-insecure-skip-verify"]);
  const { cidr } = values;
  return { mirrors, unverified, ...typeof cidr === "string" ? { gateway: gatewayOf(cidr) } : {} };
}

/** Returns the address that talosctl gives to this host in a network of machines. */
function gatewayOf(cidr: string): string {
  const bytes = parseIp(networkOf(parseCidr(cidr)).address);
  bytes[bytes.length - 1]! += 2;
  return formatIp(bytes);
}

const TALOSCTL = ["run", "-A", "--quiet", "--no-prompt", join(ROOT, "cmd", "talosctl", "main.ts")];

/**
 * Returns the provisioner in these flags of `talosctl cluster create`, or else the one that
 * talosctl recommends. It prints its reason. `needsMachine` is a reason for QEMU that talosctl
 * cannot see.
 */
export async function findProvisioner(
  { args, values }: CreateFlags,
  needsMachine: boolean,
): Promise<string> {
  if (typeof values.provisioner === "string") return values.provisioner;
  if (needsMachine) return "qemu";
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: [...TALOSCTL, "cluster", "create", ...args, "--print-provisioner"],
    env: { PATH: await hostPath() },
    stdin: "null",
    stderr: "inherit",
  }).output();
  // After an error, `cluster create` reports it again.
  return new TextDecoder().decode(stdout).trim() || "qemu";
}

/** Where the output of a program goes. Default: to that of this process. */
export interface Output {
  readonly quiet?: boolean;
  /** Gets each line of standard output and standard error. */
  readonly onLine?: (line: string) => void;
}

/** Runs talosctl from this working copy. Returns its exit code. */
export async function talosctl(args: readonly string[], output: Output = {}): Promise<number> {
  return await runProgram(Deno.execPath(), [...TALOSCTL, ...args], output);
}

/** Runs a program and returns its exit code. */
export async function runProgram(
  program: string,
  args: readonly string[],
  { quiet = false, onLine }: Output = {},
): Promise<number> {
  const stdio = quiet ? "null" : onLine ? "piped" : "inherit";
  const child = new Deno.Command(program, {
    args: [...args],
    env: { PATH: await hostPath() },
    stdin: "null",
    stdout: stdio,
    stderr: stdio,
  }).spawn();
  const reading = (stdio === "piped" ? [child.stdout, child.stderr] : []).map(async (stream) => {
    const input = Readable.from(stream);
    for await (const line of createInterface({ input })) onLine?.(line);
  });
  const [code] = await Promise.all([waitForTalosctl(child), ...reading]);
  return code;
}

/** Time for talosctl to exit on its own, in case it has also received the signal. */
const GRACE_MS = 1_000;
/** Exit code of a program that was terminated (128 + SIGTERM). */
const TERMINATED = 143;

/**
 * Waits for talosctl and returns its exit code. If this process is terminated, it also terminates
 * talosctl. Otherwise, `down` would wait until `cluster create` has finished.
 */
export async function waitForTalosctl(child: Deno.ChildProcess): Promise<number> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const terminate = (): void => {
    // timeout(1) signals both processes. A second signal would end talosctl without cleanup.
    timer ??= setTimeout(() => child.kill("SIGTERM"), GRACE_MS);
  };
  Deno.addSignalListener("SIGTERM", terminate);
  const { code } = await child.status;
  if (timer !== undefined) Deno.exit(TERMINATED);
  Deno.removeSignalListener("SIGTERM", terminate);
  return code;
}

/**
 * Checks the flags of `up` before the image is built, which takes minutes. Returns undefined if
 * they are valid. Otherwise prints the error and returns the exit code.
 *
 * @throws {Error} if they ask for another architecture than that of this host
 */
export async function checkUpFlags(
  { args, values }: CreateFlags,
  run: typeof talosctl = talosctl,
): Promise<number | undefined> {
  const { arch = HOST_ARCH.name } = values;
  if (arch !== HOST_ARCH.name) {
    throw new Error(
      `Cannot create a cluster for ${arch}: "up" builds only for this host, ${HOST_ARCH.name}; ` +
        'see "Another architecture" in docs/local-clusters.md',
    );
  }
  // With --help, the flags are parsed, but no cluster is created.
  const command = ["cluster", "create", ...args, "--help"];
  if (await run(command, { quiet: true }) === 0) return undefined;
  return await run(command);
}

/** Path of a talosconfig or kubeconfig, and the name of the cluster's context in it. */
interface ClusterContext {
  readonly path: string;
  readonly context: string;
}

/** The fields that `up` reads from the state of a local cluster. */
export interface LocalState {
  readonly network: { readonly cidr: string };
  readonly nodes: readonly { readonly ip: string }[];
  /** The folder of a cluster that was created with `--blank`. */
  readonly folder?: string;
  readonly talosconfig?: ClusterContext;
  readonly kubeconfig?: ClusterContext;
}

/** Reads the state of the cluster that these flags select. */
export async function readLocalState({ values }: CreateFlags): Promise<LocalState> {
  const root = values.state ?? join(Deno.env.get("HOME") || homedir(), ".talos", "clusters");
  const path = join(String(root), String(values.name ?? "talos-default"), "state.json");
  return JSON.parse(await Deno.readTextFile(path));
}

/**
 * Returns the flags with which `talosctl` and `kubectl` call the cluster that these flags select,
 * because the user may have switched to another context. Those for `kubectl` are empty if the
 * cluster has no context there.
 */
export async function contextFlags(
  flags: CreateFlags,
): Promise<{ readonly talos: string[]; readonly kubernetes: string[] }> {
  const { talosconfig, kubeconfig } = await readLocalState(flags);
  const flagsOf = (name: string, cluster: ClusterContext | undefined) =>
    cluster ? [`--${name}=${cluster.path}`, `--context=${cluster.context}`] : [];
  return {
    talos: flagsOf("talosconfig", talosconfig),
    kubernetes: flagsOf("kubeconfig", kubeconfig),
  };
}

/**
 * Starts the existing cluster that these flags select, even if it is suspended or its creation was
 * interrupted. Returns false if there is none. `remove` is the command that removes it.
 *
 * @throws {Error} if it does not start. It may contain data, so only the user removes it.
 */
export async function startExistingCluster(
  flags: readonly string[],
  remove: string,
  run: typeof talosctl = talosctl,
): Promise<boolean> {
  if (await run(["cluster", "show", ...flags], { quiet: true }) !== 0) return false;
  if (await run(["cluster", "start", "--verbose", ...flags]) === 0) return true;
  throw new Error(
    "Cannot start the existing cluster. To create a new one instead, remove it first:\n\n" +
      `  ${remove}\n`,
  );
}

/**
 * Returns a note for a user who may expect that `up` has changed an existing cluster: with flags,
 * or with a new image. Otherwise returns undefined. `remove` is the command that removes the
 * cluster.
 */
export function unchangedNote(
  { values }: CreateFlags,
  hasNewImage: boolean,
  remove: string,
): string | undefined {
  const hasFlags = Object.keys(values).some((name) => !IDENTIFYING.includes(name));
  if (!hasFlags && !hasNewImage) return undefined;
  return "The cluster already exists. It keeps the flags that it was created with, and running " +
    `machines keep their current image. To recreate it, remove it first:\n\n  ${remove}\n`;
}
