/** Makes each change of the version of Kubernetes a step of a rollout. */
import { minorOfImage } from "$lib/config/mod.ts";
import { talosObstacle } from "$lib/diagnosis/mod.ts";
import { imageRelease } from "$lib/version/kubernetes.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import type { ClusterNode } from "../kubernetes/downgrade_checks.ts";
import { API_SERVER, imageOf, KUBELET } from "../kubernetes/images.ts";
import { SkippedNodesError } from "../kubernetes/upgrade.ts";
import type { ImageStep, UpgradeDeps } from "../kubernetes/upgrade_steps.ts";
import { describeEdit } from "./change.ts";
import { type Rollout, StopError } from "./rollout.ts";
import { type Member, readStates } from "./state.ts";
import { droppedFieldsText, tryTemplates } from "./templates.ts";

/** @throws {Error} if a node runs Talos, because a version change has to reach all nodes */
export async function refuseTalosNodes(members: readonly Member[]): Promise<void> {
  const obstacle = talosObstacle(await readStates(members));
  if (obstacle) throw new Error(`Cannot upgrade Kubernetes: ${obstacle}`);
}

/** Returns the nodes of a run, with what Kubernetes says about them. */
export async function clusterNodes(members: readonly Member[]): Promise<ClusterNode[]> {
  const states = await readStates(members);
  return members.map(({ address, isControlPlane }, at) => (
    { address, isControlPlane, kubeletVersion: states[at]?.listed?.kubeletVersion }
  ));
}

/** @param force whether a downgrade continues although new pods lose fields */
export function kubernetesSteps(rollout: Rollout, force = false): NonNullable<UpgradeDeps["step"]> {
  const templates = new TemplateCheck(rollout, force);
  return async (change, run) => {
    const { node, component, before, after } = change;
    const host = rollout.hostAt(node);
    const member = rollout.members().find(({ name }) => name === host);
    const previous = imageRelease(imageOf(before, component));
    const shift = minorShift(change);
    const checked = component === API_SERVER && shift !== 0 ? member : undefined;
    if (checked) await templates.measure(checked);
    await rollout.step({
      kind: "configure",
      host,
      action: `${change.isDowngrade ? "downgrade" : "upgrade"} ${component.name} on`,
      edit: describeEdit(before, after, { immediate: true }),
      // A kubelet of another minor version restarts all containers.
      restartsContainers: component === KUBELET,
      previousKubernetes: before === after ? undefined : previous,
      untilUndone: change.untilUndone,
      lossAfterUndo: checked && shift > 0 ? () => templates.lossOn(checked) : undefined,
      async run() {
        await run();
        if (checked && shift < 0) await templates.verify(checked);
      },
    });
  };
}

/** Returns by how many minor versions a step raises its component. */
function minorShift({ component, before, after }: ImageStep): number {
  const from = minorOfImage(imageOf(before, component));
  const to = minorOfImage(imageOf(after, component));
  return from === undefined || to === undefined ? 0 : to - from;
}

/** Compares the pods that an older API server creates with those from before the run. */
class TemplateCheck {
  #before: readonly Workload[] | undefined;

  constructor(readonly rollout: Rollout, readonly force: boolean) {}

  /** Takes the baseline from a control plane that the run has not changed yet. */
  async measure(member: Member): Promise<void> {
    // If the run itself could not read the workloads, it has said so.
    if (this.#before || !this.rollout.hasWorkloads) return;
    this.#before = await tryTemplates(member);
  }

  async lossOn(member: Member): Promise<string | undefined> {
    return this.#before && droppedFieldsText(this.#before, await tryTemplates(member));
  }

  /** @throws {Error} if the API server of this control plane drops fields */
  async verify(member: Member): Promise<void> {
    const loss = await this.lossOn(member);
    if (loss === undefined) return;
    if (this.force) return this.rollout.heartbeat.note(`warning: with this version, ${loss}`);
    throw new Error(`with this version, ${loss}; update the pod template first, or add --force`);
  }
}

/** Throws an error again. Workers that were down are no reason to undo the change of others. */
export function stopAtSkippedNodes(error: unknown): never {
  throw error instanceof SkippedNodesError ? new StopError(error.message) : error;
}
