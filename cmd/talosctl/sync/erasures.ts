/** Checks the volumes of the machines that a plan would erase. */
import { answers } from "$lib/rollout/state.ts";
import { localEndpoint } from "../cluster/state.ts";
import { checkErasure } from "../erase/check.ts";
import { ERASED_LABELS } from "./membership.ts";
import type { Nodes } from "./nodes.ts";
import type { Facts, Plan } from "./plan.ts";

/** Adds the verdict to the plan. A removed node that doesn't respond isn't erased. */
export async function checkErasures(
  nodes: Nodes,
  facts: Facts,
  plan: Plan,
  allowsDataLoss: boolean,
): Promise<void> {
  const removals = plan.steps.filter(({ action }) => action === "remove" || action === "evict");
  const erased = facts.nodes
    .filter((node) => answers(node) && removals.some(({ host }) => host === node.name));
  if (erased.length === 0) return;
  const { refusal, warnings } = await checkErasure({
    nodes: new Map(erased.map(({ name }) => [name, nodes.client(name)])),
    erasure: { labels: ERASED_LABELS },
    endpoints: [nodes.controlPlanes()],
    kubernetesEndpoint: await localEndpoint(nodes.folder),
    allowsDataLoss,
  });
  if (refusal !== undefined) plan.refusals.push(refusal);
  plan.notes.push(...warnings.map((line) => `warning: ${line}`));
}
