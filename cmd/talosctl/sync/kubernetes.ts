/** The steps of `sync` that change the version of Kubernetes on all nodes. */
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { downgradeKubernetes } from "../kubernetes/downgrade.ts";
import { upgradeDeps, upgradeKubernetes } from "../kubernetes/upgrade.ts";
import { clusterNodes, kubernetesSteps, stopAtSkippedNodes } from "../rollout/kubernetes.ts";
import type { Run } from "./nodes.ts";
import type { Step } from "./plan.ts";

export function changesKubernetes({ action }: Step): boolean {
  return action === "upgrade-k8s" || action === "downgrade-k8s";
}

export async function runKubernetesStep(run: Run, { host: title, action }: Step): Promise<void> {
  const { nodes, rollout, kubernetes } = run;
  const { timeoutMs, signal, skipWorkloadCheck } = rollout.options;
  const { note, progress } = rollout.heartbeat;
  const to = parseKubernetesRelease(nodes.folder.kubernetesVersion);
  const isDowngrade = action === "downgrade-k8s";
  const force = isDowngrade && rollout.options.force === true;
  // `upgrade-k8s` indents the steps of a node with a marker.
  const plain = (line: string) => line.replace(/^ [<>] /, "");
  const calls = upgradeDeps(nodes.controlPlanes(), await kubernetes(), to, {
    say: (line) => progress(title, plain(line)),
    warn: (line) => note(`${title}: ${plain(line)}`),
  });
  const deps = { ...calls, step: kubernetesSteps(rollout, force) };
  const options = { timeoutMs, signal, skipWorkloadCheck, from: to, to, dryRun: false, force };
  if (!isDowngrade) return await upgradeKubernetes(deps, options).catch(stopAtSkippedNodes);
  // The plan already names the workers that are down, at the end of the run.
  await downgradeKubernetes(deps, await clusterNodes(rollout.members()), options);
}
