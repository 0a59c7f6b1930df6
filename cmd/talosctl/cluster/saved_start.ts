/**
 * Saves each new cluster when it is healthy. A later cluster with the same settings is restored from this
 * copy, which takes seconds instead of minutes for a boot.
 *
 * The copy has the keys, addresses and ports of the original. It is tied to the directory of the cluster, so
 * two copies never run at the same time.
 */
import { createHash } from "node:crypto";
import { statfs } from "node:fs/promises";
import { join, resolve } from "node:path";
import { cacheDirectory } from "$lib/files/host_cache.ts";
import { removeTree, statIfPresent } from "$lib/files/mod.ts";
import type { Credentials } from "$lib/talosconfig/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { fileReason, SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import { MergeError } from "./bring_up.ts";
import { destroyCluster } from "./destroy.ts";
import { writeContext } from "./generate.ts";
import type { CreateOptions } from "./plan.ts";
import { runWithLimit } from "./process.ts";
import { type Accelerator, NODE_FILES } from "./qemu.ts";
import { qemuProgram } from "./hardware.ts";
import { cacheKey, type ClusterState, type NodeState, StateRecord } from "./state.ts";
import { continueMachines, saveMachines, startMachines, untilReady } from "./suspend.ts";
import { copyDisks } from "./saved_machine.ts";
import { SWITCH } from "./switch.ts";

/** Version of the saved format. */
const FORMAT = 1;
const RECORD = "start.json";
/**
 * Maximum age of a saved cluster. A restored cluster has old certificates and leases, which it must
 * renew.
 */
const MAX_AGE_MS = 7 * 24 * 3_600_000;
/** Maximum disk space of all saved clusters. The least recently used ones are removed. */
const LIMIT_BYTES = 12 * 2 ** 30;
/** Time for a restored cluster to become healthy. */
const READY_MS = 180_000;
const VERSION_MS = 3_000;

interface SavedRecord {
  readonly key: string;
  readonly savedAt: number;
  readonly state: ClusterState;
  readonly credentials: Credentials;
  /** The raw disks of each machine by name, in the order in which they were saved. */
  readonly disks: Readonly<Record<string, readonly string[]>>;
}

/** The saved copy of the cluster in one directory. */
export class SavedStart {
  private constructor(
    private readonly host: Host,
    private readonly options: CreateOptions,
    private readonly directory: string,
    private readonly key: string,
  ) {}

  /** Returns the saved copy for these settings, or undefined for a cluster that cannot be restored from one. */
  static async of(
    host: Host,
    options: CreateOptions,
    accelerator: Accelerator,
  ): Promise<SavedStart | undefined> {
    const { boot: { source, configDelivery }, inputDirectory, until } = options;
    const isReusable = source.kind === "kernel" && configDelivery !== "manual" &&
      inputDirectory === undefined;
    if (!options.saved || !isReusable || until !== "healthy") return undefined;
    const settings = [
      ...[FORMAT, accelerator, await hostOf(options, accelerator)],
      ...[await hashOf(source.kernel), await hashOf(source.initrd)],
      ...[resolve(source.kernel), resolve(source.initrd), options.boot, options.arch],
      ...[options.masters, options.workers, options.initNode, options.network, options.userDisks],
      ...[options.cpus, options.memoryMib, options.diskMib, options.config, options.patch],
      options.diskTemplate ?? "",
    ];
    const key = createHash("sha256").update(JSON.stringify(settings)).digest("hex");
    return new SavedStart(host, options, savedDirectory(host, options.directory), key);
  }

  /** Restores the saved cluster if there is one for these settings. Returns the cluster and its release. */
  async restore(): Promise<{ state: ClusterState; context: string; tag: string } | undefined> {
    const { host, options, directory } = this;
    const { kubeconfig, say, signal } = options;
    const saved = await this.#find();
    if (!saved) return undefined;
    say(
      "continuing the cluster that was saved with these settings (--saved=false boots a new one)",
    );
    try {
      await this.#copyFiles(directory, options.directory, saved.state.nodes);
      for (const { name } of saved.state.nodes) {
        const disks = (saved.disks[name] ?? []).map((disk) => join(options.directory, name, disk));
        await copyDisks(join(directory, name), disks);
      }
      const record = await StateRecord.begin(host, options.directory, {
        ...saved.state,
        hasKubernetes: true,
        unfinished: { kubeconfig },
      });
      const machines = await startMachines(record, {
        say,
        savedIn: ({ name }) => join(directory, name),
      });
      const { credentials, state: { nodes } } = saved;
      const context = await writeContext(options, credentials, nodes);
      await record.add({ talosconfig: { path: resolve(options.talosconfig), context } });
      const tag = await untilReady(record, {
        credentials,
        kubeconfig,
        machines,
        say,
        signal,
        hasKubernetes: true,
        limitMs: READY_MS,
      });
      await record.add({ unfinished: undefined });
      await Deno.utime(join(directory, RECORD), new Date(), new Date());
      return { state: record.state, context, tag };
    } catch (error) {
      if (signal.aborted || error instanceof MergeError) throw error;
      say(`Cannot continue the saved cluster: ${messageOf(error)}\nCreating a new one.`);
      await destroyCluster(options.directory, () => {});
      await removeTree(directory);
      return undefined;
    }
  }

  /** Saves a healthy cluster, which is paused for some seconds. Errors are only logged. */
  async save(
    { directory: from, state }: StateRecord,
    credentials: Credentials,
  ): Promise<void> {
    const { directory, key, options: { say } } = this;
    const { nodes } = state;
    say("saving the cluster, so that the next start takes seconds");
    const partial = `${directory}.partial`;
    try {
      await removeTree(partial);
      // The memory and the configurations contain keys.
      await Deno.mkdir(partial, { recursive: true, mode: 0o700 });
      const disks: Record<string, string[]> = {};
      for (const { name } of nodes) disks[name] = await disksOf(join(from, name));
      await requireSpace(from, partial, nodes, disks);
      await saveMachines(from, nodes, ({ name }) => ({
        directory: join(partial, name),
        disks: (disks[name] ?? []).map((disk) => join(from, name, disk)),
      }));
      await continueMachines(from, nodes);
      await this.#copyFiles(from, partial, nodes);
      const { provisioner, name, network, endpoint } = state;
      const saved: SavedRecord = {
        key,
        savedAt: Date.now(),
        credentials,
        disks,
        state: {
          provisioner,
          name,
          network,
          nodes,
          processes: [],
          ...endpoint === undefined ? {} : { endpoint },
        },
      };
      await writeWhole(join(partial, RECORD), JSON.stringify(saved), SECRET);
      await removeTree(directory);
      await Deno.rename(partial, directory);
      await limitSize(join(directory, ".."), LIMIT_BYTES);
    } catch (error) {
      await continueMachines(from, nodes).catch(() => {});
      await removeTree(partial).catch(() => {});
      say(`Cannot save the cluster for a faster start: ${fileReason(error)}`);
    }
  }

  async #find(): Promise<SavedRecord | undefined> {
    const path = join(this.directory, RECORD);
    if (!await statIfPresent(path)) return undefined;
    const saved: SavedRecord = JSON.parse(await Deno.readTextFile(path));
    const isFresh = Date.now() - saved.savedAt < MAX_AGE_MS;
    return saved.key === this.key && isFresh ? saved : undefined;
  }

  /** Copies the files that are needed to start the machines: all except disks and runtime files. */
  async #copyFiles(from: string, to: string, nodes: readonly NodeState[]): Promise<void> {
    const excluded: readonly string[] = ["state.json", RECORD, NODE_FILES.pid];
    for (const folder of [".", SWITCH, ...nodes.map(({ name }) => name)]) {
      if (!await statIfPresent(join(from, folder))) continue;
      await Deno.mkdir(join(to, folder), { recursive: true, mode: 0o700 });
      for await (const { name, isFile } of Deno.readDir(join(from, folder))) {
        if (!isFile || /\.(raw|zst)$/.test(name) || excluded.includes(name)) continue;
        await Deno.copyFile(join(from, folder, name), join(to, folder, name));
      }
    }
  }
}

/** Removes the saved copy of the cluster in a directory. Returns whether there was one. */
export async function removeSavedStart(host: Host, directory: string): Promise<boolean> {
  const saved = savedDirectory(host, directory);
  if (!await statIfPresent(saved)) return false;
  await removeTree(saved);
  return true;
}

function savedDirectory({ env }: Host, directory: string): string {
  return join(cacheDirectory(env), "clusters", cacheKey(directory));
}

/** Returns the properties of the host that a saved machine depends on: QEMU and, unless emulated, the CPU. */
async function hostOf({ arch }: CreateOptions, accelerator: Accelerator): Promise<string> {
  const { stdout } = await runWithLimit(qemuProgram(arch), ["--version"], VERSION_MS);
  if (accelerator === "tcg") return stdout;
  const cpus = await Deno.readTextFile("/proc/cpuinfo").catch(() => "");
  const cpu = cpus.split("\n\n")[0]?.split("\n").filter((line) => /^(model|flags)/.test(line));
  return [stdout, Deno.osRelease(), ...cpu ?? []].join("\n");
}

async function hashOf(path: string): Promise<string> {
  const hash = createHash("sha256");
  using file = await Deno.open(path);
  const buffer = new Uint8Array(1 << 20);
  for (let count = await file.read(buffer); count !== null; count = await file.read(buffer)) {
    hash.update(buffer.subarray(0, count));
  }
  return hash.digest("hex");
}

async function disksOf(directory: string): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(directory));
  return entries.map(({ name }) => name).filter((name) => name.endsWith(".raw")).toSorted();
}

/** @throws {Error} if a copy of these machines would nearly fill the disk */
async function requireSpace(
  from: string,
  to: string,
  nodes: readonly NodeState[],
  disks: Readonly<Record<string, readonly string[]>>,
): Promise<void> {
  // Leave 1 GiB for the running machines.
  let bytes = 2 ** 30;
  for (const { name, memoryBytes } of nodes) {
    bytes += memoryBytes;
    for (const disk of disks[name] ?? []) bytes += await usedBytes(join(from, name, disk));
  }
  const { bavail, bsize } = await statfs(to);
  if (Number(bavail) * Number(bsize) >= bytes) return;
  throw new Error(`the disk has less than ${Math.ceil(bytes / 2 ** 30)} GiB of free space`);
}

/** Removes the least recently used clusters until the others need at most `limitBytes`. */
export async function limitSize(root: string, limitBytes: number): Promise<void> {
  const saved = [];
  for await (const { name } of Deno.readDir(root)) {
    const path = join(root, name);
    // A directory without a record is being written, or was when the process was killed.
    const { mtime } = await Deno.stat(join(path, RECORD)).catch(() => Deno.stat(path));
    saved.push({ path, usedAt: mtime?.getTime() ?? 0, bytes: await usedBytes(path) });
  }
  let total = 0;
  for (const { path, bytes } of saved.toSorted((a, b) => b.usedAt - a.usedAt)) {
    total += bytes;
    if (total > limitBytes) await removeTree(path);
  }
}

/** Returns the disk space of a file or a directory. */
async function usedBytes(path: string): Promise<number> {
  const { isDirectory, blocks } = await Deno.stat(path);
  let bytes = (blocks ?? 0) * 512;
  if (isDirectory) {
    for await (const { name } of Deno.readDir(path)) bytes += await usedBytes(join(path, name));
  }
  return bytes;
}
