/**
 * Nodes that one test file boots and others resume: a copy of a saved node runs within seconds.
 *
 * They are saved in `dist/saved` under a hash of the image's manifest, QEMU's version and the
 * caller's options. The test runner removes them at the end. A copy has the address, certificates
 * and host ports of the original, so only one can run at a time.
 */
import { join } from "node:path";
import type { PemPair } from "$lib/pki/mod.ts";
import { saveMachine } from "../../cmd/talosctl/cluster/saved_machine.ts";
import { copyDisks } from "../../cmd/talosctl/testing/saved_machine.ts";
import { sha256 } from "../../mkimage/files.ts";
import { run } from "../../mkimage/tools.ts";
import { DIST } from "../../mkimage/paths.ts";
import type { Vm } from "./vm.ts";

const SAVED = join(DIST, "saved");
/**
 * The clock of a copy continues from the time of the save, and certificates are valid for a day.
 */
const MAX_AGE_MS = 8 * 3_600_000;

/** How clients identify a node, and what the node expects on the host. */
export interface Identity {
  readonly address: string;
  readonly ca: PemPair;
  readonly admin: PemPair;
  readonly config: string;
  /** Port of the server for the configuration. */
  readonly configPort: number;
}

/** A saved node that can be resumed. */
export interface SavedNode {
  readonly directory: string;
  readonly identity: Identity;
  /** Console output before the save. */
  readonly console: string;
  /** Other host ports that the node uses, by name. */
  readonly ports: Readonly<Record<string, number>>;
}

async function directoryOf(key: unknown): Promise<string> {
  const qemu = await run("qemu-system-x86_64", ["--version"]);
  const image = await Deno.readTextFile(join(DIST, "manifest.json"));
  return join(SAVED, sha256(JSON.stringify([image, qemu, key])).slice(0, 16));
}

/**
 * Returns the node that was saved under this key, or undefined if it is missing, too old or its
 * ports are in use.
 */
export async function findSaved(key: unknown): Promise<SavedNode | undefined> {
  const directory = await directoryOf(key);
  const text = await Deno.readTextFile(join(directory, "node.json")).catch(() => undefined);
  if (text === undefined) return undefined;
  const { savedAt, ...saved }: Omit<SavedNode, "directory"> & { savedAt: number } = JSON.parse(
    text,
  );
  if (Date.now() - savedAt > MAX_AGE_MS) return undefined;
  const { address, configPort } = saved.identity;
  const ports = [configPort, ...Object.values(saved.ports)];
  const free = isFree(address, 50000) && ports.every((port) => isFree("127.0.0.1", port));
  return free ? { ...saved, directory } : undefined;
}

function isFree(hostname: string, port: number): boolean {
  try {
    Deno.listen({ hostname, port }).close();
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.AddrInUse) return false;
    throw error;
  }
}

/** Saves a node with its disks and resumes it. `ports` are the host ports that it uses. */
export async function saveNode(
  key: unknown,
  { vm, identity }: { readonly vm: Vm; readonly identity: Identity },
  { disks, ports = {} }: {
    readonly disks: readonly string[];
    readonly ports?: Readonly<Record<string, number>>;
  },
): Promise<void> {
  const directory = await directoryOf(key);
  await saveMachine({ monitor: vm.monitorPath, disks, directory });
  const record = { identity, console: await vm.console(), ports, savedAt: Date.now() };
  await Deno.writeTextFile(join(directory, "node.json"), JSON.stringify(record), { mode: 0o600 });
  await vm.monitor("cont");
}

/** Copies the disks of a saved node, in the order in which they were saved. */
export async function restoreDisks(
  { directory }: SavedNode,
  disks: readonly string[],
): Promise<void> {
  await copyDisks(directory, disks);
}
