/** What the calls for the containers and images of a node have in common. */
import { ContainerDriver } from "$proto/common/common_pb.ts";

/** Returns the containerd namespace and driver selected by the flags. */
export function containerScope(
  kubernetes: boolean,
): { readonly namespace: string; readonly driver: ContainerDriver } {
  return kubernetes
    ? { namespace: "k8s.io", driver: ContainerDriver.CRI }
    : { namespace: "system", driver: ContainerDriver.CONTAINERD };
}

/** Time limit for a pull. The node gives up after the same time. */
export const PULL_MS = 30 * 60_000;
