/** Lists the nodes that talosctl knows without asking the cluster. */
import { endpointName, parseEndpoint } from "./endpoints.ts";
import type { FolderContext } from "./folder_target.ts";
import type { Target } from "./target.ts";

export interface KnownNode {
  /** The value of `--nodes` that selects it. */
  readonly address: string;
  /** The address at which this computer connects to it. */
  readonly endpoint: string;
  /** Only a folder has host names and roles. */
  readonly host?: string;
  readonly isControlPlane?: boolean;
}

/** Returns the nodes of a folder, then any other endpoints and nodes of `targets`, each once. */
export function knownNodes(targets: readonly Target[], folder?: FolderContext): KnownNode[] {
  const known: KnownNode[] = [...folder?.nodes ?? []];
  for (const address of targets.flatMap(({ endpoints, nodes }) => [...endpoints, ...nodes])) {
    if (!known.some((node) => hasAddress(node, address))) {
      known.push({ address, endpoint: address });
    }
  }
  return known;
}

/** Whether `address` refers to this node, with or without the default port. */
export function hasAddress(node: KnownNode, address: string): boolean {
  const withPort = (text: string) => endpointName(parseEndpoint(text));
  return [node.address, node.endpoint].map(withPort).includes(withPort(address));
}
