/** Makes each change of `upgrade-k8s` a step of a rollout. */
import { SkippedNodesError, type UpgradeDeps } from "../kubernetes/upgrade.ts";
import { describeEdit } from "./change.ts";
import { type Rollout, StopError } from "./rollout.ts";

export function kubernetesSteps(rollout: Rollout): NonNullable<UpgradeDeps["step"]> {
  return ({ node, component, before, after }, run) =>
    rollout.step({
      kind: "configure",
      host: rollout.hostAt(node),
      action: `upgrade ${component} on`,
      edit: describeEdit(before, after, { immediate: true }),
      // A kubelet of another minor version restarts all containers.
      restartsContainers: component === "kubelet",
      run,
    });
}

/** Throws an error again. Workers that were down are no reason to undo the upgrade of others. */
export function stopAtSkippedNodes(error: unknown): never {
  throw error instanceof SkippedNodesError ? new StopError(error.message) : error;
}
