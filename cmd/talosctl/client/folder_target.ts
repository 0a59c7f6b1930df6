/** Lets the folder of a cluster take the place of a context in the talosconfig. */
import { isIP } from "node:net";
import type { Target, TargetFlags } from "./target.ts";

/**
 * The name of the Kubernetes Node that is expected at each of a client's nodes. Without nodes, the
 * key of the endpoint is `ENDPOINT`.
 */
export type ExpectedNames = ReadonlyMap<string, string>;

export const ENDPOINT = "";

/** The facts of a folder that a command needs to call its nodes. */
export interface FolderContext {
  readonly secretsPath: string;
  /** The certificate of an administrator, in PEM format. It exists only in memory. */
  readonly credentials: { readonly ca: string; readonly cert: string; readonly key: string };
  /** The certificate of the Kubernetes CA, in PEM format. */
  readonly kubernetesCa: string;
  readonly nodes: readonly ContextNode[];
  /** `data` of topf.yaml. */
  readonly data: Readonly<Record<string, unknown>>;
  /** Returns the Node name that each host's configuration sets, if any. Reads the patches. */
  nodeNames(
    hosts: readonly string[],
    warn: (line: string) => void,
  ): Promise<(string | undefined)[]>;
}

interface ContextNode {
  readonly host: string;
  /** The address at which other nodes call it. */
  readonly address: string;
  /** The address at which this computer calls it. It differs only in a local cluster. */
  readonly endpoint: string;
  readonly isControlPlane: boolean;
}

/**
 * Combines flags and folder; flags take precedence. Without `--nodes`, the endpoint itself answers.
 */
export function folderTarget(folder: FolderContext, flags: TargetFlags): Target {
  const controlPlanes = folder.nodes.filter(({ isControlPlane }) => isControlPlane);
  const endpoints = flags.endpoints.length > 0
    ? endpointsOfHosts(folder, flags.endpoints)
    : controlPlanes.map(({ endpoint }) => endpoint);
  return { ...folder.credentials, endpoints, nodes: addressesOfHosts(folder, flags.nodes) };
}

/**
 * Returns the Node names of the hosts that a change is for. An address selects whichever machine
 * has it, and so gets no name.
 */
export async function expectedNames(
  folder: FolderContext,
  { nodes, endpoints }: TargetFlags,
  warn: (line: string) => void,
): Promise<ExpectedNames> {
  const endpoint = endpoints[0] ?? folder.nodes.find((one) => one.isControlPlane)?.host;
  const selected = nodes.length > 0 ? nodes : [endpoint];
  const named = folder.nodes.filter(({ host }) => selected.includes(host) && isIP(host) === 0);
  if (named.length === 0) return new Map();
  const names = await folder.nodeNames(named.map(({ host }) => host), warn);
  return new Map(named.flatMap(({ address }, index) => {
    const name = names[index];
    return name ? [[nodes.length > 0 ? address : ENDPOINT, name]] : [];
  }));
}

/** Replaces the hosts of the folder by their addresses. Other names stay as they are. */
export function addressesOfHosts(folder: FolderContext, names: readonly string[]): string[] {
  return names.map((name) => findNode(folder, name)?.address ?? name);
}

/** Like `addressesOfHosts()`, for nodes to which this computer connects itself. */
export function endpointsOfHosts(folder: FolderContext, names: readonly string[]): string[] {
  return names.map((name) => findNode(folder, name)?.endpoint ?? name);
}

function findNode({ nodes }: FolderContext, name: string): ContextNode | undefined {
  return nodes.find(({ host, address }) => name === host || name === address);
}
