/** Asks a node where the data of its volumes is, and finds those that an erasure would destroy. */
import { posix } from "node:path";
import { parseConfig } from "$lib/config/mod.ts";
import type { Kind } from "$lib/cosi/mod.ts";
import { Nodename, SystemDisk } from "$lib/resources/mod.ts";
import { type FileInfo, MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { isNotFound, NodesError } from "../client/errors.ts";
import { getSpec, listSpecs } from "../client/resources.ts";
import { readConfig } from "../nodes/machine_configs.ts";
import { destroys, type Device, type Erasure, type NodeStorage } from "./erasure.ts";
import { type BoundVolume, type LabeledNode, mayBeOnNode } from "./volumes.ts";

const CALL = { timeoutMs: 15_000 };

export const DISCOVERED_VOLUMES: Kind<Device> = {
  namespace: "runtime",
  type: "DiscoveredVolumes.block.talos.dev",
};

export interface ErasedNode extends LabeledNode {
  readonly client: Client;
  readonly erasure: Erasure;
  /** Is called only if a volume may be on the node. */
  readStorage(): Promise<NodeStorage>;
}

/** Returns the volumes that the node's erasure would destroy. */
export async function lostVolumes(
  volumes: readonly BoundVolume[],
  node: ErasedNode,
): Promise<BoundVolume[]> {
  const candidates = volumes.filter((volume) => mayBeOnNode(volume, node));
  if (candidates.length === 0) return [];
  const storage = await node.readStorage();
  const lost: BoundVolume[] = [];
  for (const volume of candidates) {
    const path = volume.path && await resolveDevice(node.client, volume.path);
    if (!destroys(node.erasure, path, storage)) continue;
    // Without an affinity, the data is wherever a pod has run, even if it was evicted since.
    const isElsewhere = !volume.affinity && path && await isMissing(node.client, path);
    if (!isElsewhere) lost.push(volume);
  }
  return lost;
}

/** Returns the device that a link such as `/dev/disk/by-id/NAME` points to, or else `path`. */
async function resolveDevice(client: Client, path: string): Promise<string> {
  if (!/^\/dev\/disk\/(?!by-partlabel\/)/.test(path)) return path;
  const directory = posix.dirname(path);
  const entries = await listDirectory(client, directory)
    .catch((error) => isNotFound(error) ? [] : Promise.reject(error));
  const link = entries.find(({ name }) => name === path)?.link;
  return link ? posix.resolve(directory, link) : path;
}

/** A node that can't tell may have the directory. */
async function isMissing(client: Client, path: string): Promise<boolean> {
  const own = client.withSignal(client.signal);
  try {
    // The first entry is the directory itself, and the rest can be long.
    for await (const _ of own.stream(MachineService.method.list, { root: path }, CALL)) break;
    return own.failures.some(({ status }) => status === "NotFound");
  } catch (error) {
    return isNotFound(error);
  }
}

function listDirectory(client: Client, root: string): Promise<FileInfo[]> {
  return orFail(client, async (own) => {
    const answers = await Array.fromAsync(own.stream(MachineService.method.list, { root }, CALL));
    return answers.map(({ message }) => message);
  });
}

/** A stream doesn't throw for a node behind an endpoint, but an empty result would be wrong. */
async function orFail<T>(client: Client, read: (own: Client) => Promise<T>): Promise<T> {
  const own = client.withSignal(client.signal);
  const result = await read(own);
  if (own.failures.length > 0) throw new NodesError(own.failures);
  return result;
}

/** Returns the name of a node's Node, according to the node itself. */
export async function readNodeName(client: Client): Promise<string> {
  const spec = await getSpec(client.withSignal(client.signal), Nodename, "nodename", CALL);
  if (!spec?.nodename) throw new Error("the node did not report its name");
  return spec.nodename;
}

/** Reads the configuration and the disks of one of our nodes. */
export async function readStorage(client: Client): Promise<NodeStorage> {
  const [{ text }, [disk], devices] = await Promise.all([
    readConfig(client.withSignal(client.signal)),
    orFail(client, (own) => listSpecs(own, SystemDisk, CALL)),
    orFail(client, (own) => listSpecs(own, DISCOVERED_VOLUMES, CALL)),
  ]);
  const { config } = parseConfig(text, { own: true });
  if (!config) throw new Error("the node's configuration cannot be parsed");
  return { machine: config.machine, systemDisk: disk?.devPath, devices };
}
