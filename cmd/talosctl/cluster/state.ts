import { createHash } from "node:crypto";
import { basename, dirname, join, resolve } from "node:path";
import { cacheDirectory, exclusively } from "$lib/files/host_cache.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import type { FolderContext } from "../client/folder_target.ts";
import { SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import { commandFor, type NamedCluster } from "../output/commands.ts";
import type { Session } from "../session.ts";
import type { ClusterNetwork } from "./network.ts";
import type { ProcessRef } from "./process.ts";

/** One machine of a local cluster. */
export interface NodeState {
  readonly name: string;
  readonly type: "init" | "controlplane" | "join";
  /** Loopback address of the host whose ports are forwarded to the node. */
  readonly address: string;
  /** Address in the cluster's network. */
  readonly ip: string;
  /** System UUID of the machine (SMBIOS). */
  readonly uuid: string;
  readonly cpus: number;
  readonly memoryBytes: number;
  readonly diskBytes: number;
}

/** A context that was added to one of the user's configuration files. */
export interface ContextPlace {
  readonly path: string;
  readonly context: string;
}

/** State of a local cluster. It exists from before the first process starts until `destroy`. */
export interface ClusterState {
  readonly provisioner: "qemu" | "container";
  readonly name: string;
  readonly network: {
    readonly name: string;
    readonly cidr: string;
    readonly gateway: string;
    readonly mtu: number;
  };
  /** The settings of the provisioner `container`. */
  readonly containers?: { readonly network: ClusterNetwork; readonly balancerPort?: number };
  /** Kubernetes endpoint for the host. */
  readonly endpoint?: string;
  readonly nodes: readonly NodeState[];
  /** All processes that were started for the cluster. */
  readonly processes: readonly ProcessRef[];
  /** Whether the cluster runs Kubernetes. Default: false. */
  readonly hasKubernetes?: boolean;
  /** Names of the suspended machines, whose memory is on disk. */
  readonly suspended?: readonly string[] | undefined;
  /**
   * Set until `create` has started Kubernetes. Names the kubeconfig that gets the cluster's
   * context. If `create` was interrupted, `start` does the rest.
   */
  readonly unfinished?: { readonly kubeconfig?: string | undefined } | undefined;
  /** Names of the machines to which `create` or `start` still has to send their configuration. */
  readonly unconfigured?: readonly string[];
  /** The folder that `create --blank` has written. */
  readonly folder?: string;
  /** Whether the user configures some of the nodes. `start` cannot know what to wait for then. */
  readonly hasBlankNodes?: boolean;
  /** The talosconfig with the cluster's context, and the context's name. */
  readonly talosconfig?: ContextPlace;
  /** The kubeconfig with the cluster's context, and the context's name. */
  readonly kubeconfig?: ContextPlace;
}

export const DEFAULT_NAME = "talos-default";
const NAME = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;

/**
 * Returns the directory of a cluster.
 *
 * @throws {TypeError} if the name is not a DNS label
 */
export function clusterDirectory(stateRoot: string, name: string): string {
  if (NAME.test(name)) return join(stateRoot, name);
  throw new TypeError(
    `Cannot use cluster name "${name}": only lowercase letters, digits and dashes are allowed`,
  );
}

/** The file with the state of a cluster has invalid content. */
export class DamagedStateError extends Error {
  override name = "DamagedStateError";
}

/**
 * Returns the state recorded in `directory`, or undefined if there is none.
 *
 * @throws {DamagedStateError} if its file is damaged
 */
export async function findState(directory: string): Promise<ClusterState | undefined> {
  const path = join(directory, "state.json");
  if (!await statIfPresent(path)) return undefined;
  const text = await Deno.readTextFile(path);
  try {
    const state = JSON.parse(text) as ClusterState;
    if (Array.isArray(state.nodes) && Array.isArray(state.processes)) return state;
    throw new TypeError("it does not list any nodes or processes");
  } catch (cause) {
    const flags = `--name ${basename(directory)} --state ${shellWord(dirname(resolve(directory)))}`;
    throw new DamagedStateError(
      `Cannot read cluster state "${path}": the file is corrupted; ` +
        `run "talosctl cluster destroy ${flags}" to remove the cluster`,
      { cause },
    );
  }
}

/** Returns how printed commands name a local cluster: by its folder, or else by its context. */
export function namedCluster({ folder, talosconfig, kubeconfig }: ClusterState): NamedCluster {
  if (folder) return { folder };
  return {
    talosconfig: talosconfig?.path,
    context: talosconfig?.context,
    kubectlFlags: kubeconfig && ["--kubeconfig", kubeconfig.path, "--context", kubeconfig.context],
  };
}

/** Writes the state atomically. */
export async function saveState(directory: string, state: ClusterState): Promise<void> {
  await writeWhole(join(directory, "state.json"), JSON.stringify(state, null, 2), SECRET);
}

/**
 * The state of an existing cluster. Each change is saved at once, so that `destroy` finds
 * everything.
 */
export class StateRecord {
  constructor(
    readonly host: Host,
    readonly directory: string,
    public state: ClusterState,
  ) {}

  /** Records a new cluster. */
  static async begin(host: Host, directory: string, state: ClusterState): Promise<StateRecord> {
    const record = new StateRecord(host, directory, state);
    await record.add({});
    return record;
  }

  /** Returns a command for this cluster, with the flags that select it. */
  readonly command = (verb: string): string => {
    if (verb === "health") return commandFor(namedCluster(this.state), "talosctl health");
    const root = dirname(resolve(this.directory));
    const name = this.state.name;
    const flags = [
      ...name === DEFAULT_NAME ? [] : ["--name", name],
      ...root === stateRoot(this.host) ? [] : ["--state", shellWord(root)],
    ];
    return ["talosctl cluster", verb, ...flags].join(" ");
  };

  async add(more: Partial<ClusterState>): Promise<void> {
    this.state = { ...this.state, ...more };
    await saveState(this.directory, this.state);
  }

  /** Records that a machine has its configuration. */
  async configured({ name }: NodeState): Promise<void> {
    const { unconfigured = [] } = this.state;
    await this.add({ unconfigured: unconfigured.filter((other) => other !== name) });
  }

  async started(process: ProcessRef): Promise<ProcessRef> {
    await this.add({ processes: [...this.state.processes, process] });
    return process;
  }
}

/**
 * Runs `work` while no other process creates, starts, stops or destroys the cluster in `directory`.
 * Calls `onWait` if one does, and then waits until it has ended or `signal` is aborted.
 */
export async function lockCluster<T>(
  { env }: Pick<Host, "env">,
  directory: string,
  work: () => Promise<T>,
  onWait: () => void,
  signal?: AbortSignal,
): Promise<T> {
  const lock = join(cacheDirectory(env), "locks", `cluster-${cacheKey(directory)}`);
  const interrupted = Promise.withResolvers<never>();
  const interrupt = () => interrupted.reject(signal?.reason);
  const working = exclusively(lock, async () => {
    signal?.removeEventListener("abort", interrupt);
    signal?.throwIfAborted();
    return await work();
  }, () => {
    onWait();
    signal?.addEventListener("abort", interrupt);
  });
  return await Promise.race([working, interrupted.promise]);
}

/** Returns the name that identifies the cluster in `directory` in the cache of this host. */
export function cacheKey(directory: string): string {
  return createHash("sha256").update(resolve(directory)).digest("hex").slice(0, 16);
}

/** Returns the directory with the state of all clusters. */
export function stateRoot({ home }: Session["host"]): string {
  return join(home, ".talos", "clusters");
}

/** Returns the Kubernetes URL for this host if a folder is that of a local cluster, or else "". */
export async function localEndpoint({ data }: Pick<FolderContext, "data">): Promise<string> {
  if (!data.localCluster) return "";
  const state = await findState(String(data.localCluster));
  return state?.endpoint ?? "";
}

/**
 * Returns the Kubernetes URL for this host if the selected context is that of a local cluster, or
 * an empty string. The nodes use an address that exists only in their network.
 */
export async function localKubernetes(session: Session): Promise<string> {
  const folder = await session.folder();
  if (folder) return await localEndpoint(folder);
  const root = stateRoot(session.host);
  if (!await statIfPresent(root)) return "";
  const path = resolve(await session.talosconfigPath());
  const context = await session.selection.context();
  for await (const { name } of Deno.readDir(root)) {
    // A plain file or the damaged state of another cluster must not fail the command.
    const state = await findState(join(root, name)).catch(() => undefined);
    const { talosconfig, endpoint = "" } = state ?? {};
    if (talosconfig?.path === path && talosconfig.context === context) return endpoint;
  }
  return "";
}
