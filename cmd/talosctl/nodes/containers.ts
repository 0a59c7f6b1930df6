/** What the calls for the containers and images of a node have in common. */
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";

/** Returns the containerd namespace and driver selected by the flags. */
export function containerScope(
  kubernetes: boolean,
): { readonly namespace: string; readonly driver: ContainerDriver } {
  return kubernetes
    ? { namespace: "k8s.io", driver: ContainerDriver.CRI }
    : { namespace: "system", driver: ContainerDriver.CONTAINERD };
}

/** Returns the pods of one node by their network namespace. Empty if containerd is down. */
export async function podsByNetwork(node: Client): Promise<Map<string, string>> {
  const answers = await node.unary(MachineService.method.containers, containerScope(true)).catch(
    () => [],
  );
  const isolated = answers.flatMap(({ message }) => message.containers).filter((
    { networkNamespace },
  ) => networkNamespace !== "");
  return new Map(isolated.map(({ networkNamespace, podId }) => [networkNamespace, podId]));
}

/** Time limit for a pull. The node gives up after the same time. */
export const PULL_MS = 30 * 60_000;
