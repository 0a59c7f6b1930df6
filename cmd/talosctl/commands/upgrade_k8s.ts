import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { backUpFirst } from "../backup/hooks.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";
import { changeKubernetes } from "../kubernetes/downgrade.ts";
import { upgradeDeps } from "../kubernetes/upgrade.ts";
import { SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { PACE_FLAGS, RESULT_OUTPUT } from "../rollout/flags.ts";
import { findMembers, openRollout } from "../in_turn.ts";
import {
  clusterNodes,
  kubernetesSteps,
  refuseTalosNodes,
  stopAtSkippedNodes,
} from "../rollout/kubernetes.ts";
import { printResult } from "../rollout/result.ts";
import { refuseBeforeTakeover } from "../rollout/takeover.ts";

export const upgradeK8sCommand = command({
  description: `Upgrade Kubernetes on all nodes

Checks that the cluster doesn't use any removed APIs or flags, pulls the new images, and then
upgrades one node at a time. If the upgrade is interrupted, run the command again to resume it.

With --downgrade, you can go back by at most one minor version. The kubelets are downgraded first.`,
  flags: {
    downgrade: flag.boolean("allow a version older than the running one"),
    dryRun: flag.boolean("run the checks and show the changes without making them"),
    endpoint: flag.string("Kubernetes API address, if the one in the kubeconfig isn't reachable"),
    force: flag.boolean(
      "continue even if the new version removes APIs, flags or fields that are in use, or " +
        "images would lose their pinned digests",
    ),
    from: flag.string("Kubernetes version that the cluster is currently running", {
      shownFallback: "detected automatically",
    }),
    output: RESULT_OUTPUT,
    pause: PACE_FLAGS.pause,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    skipBackup: flag.boolean("don't take a backup first, even if cluster.backup is set"),
    to: flag.string("target Kubernetes version", {
      fallback: KUBERNETES_VERSION,
    }),
    waitTimeout: flag.duration("timeout for each component on each node", {
      fallback: parseDurationMs("15m"),
    }),
  },
  async run(flags, session: Session) {
    const { from, to, dryRun, force, endpoint, skipBackup, skipWorkloadCheck, waitTimeout } = flags;
    session.out.encode = await encoding(flags.output);
    const options = {
      // The checks read the version of each component from the cluster.
      from: parseKubernetesRelease(from || to),
      to: parseKubernetesRelease(to),
      downgrade: flags.downgrade,
      dryRun,
      force,
      skipWorkloadCheck,
      timeoutMs: waitTimeout,
      signal: session.signal,
    };
    // The first selected node may be a worker or down, and every endpoint gives access to the whole
    // cluster.
    const client = (await session.client()).withoutNodes();
    using access = new KubeAccess(client, endpoint || await localKubernetes(session));
    const kube = await access.client();
    const warn = (line: string) => session.out.text(session.out.withCluster(line));
    const say = (line: string) => {
      warn(line);
      session.heartbeat.repeat(line);
    };
    const deps = upgradeDeps(client, kube, options.to, { say, warn });
    const backUp = (nodes: readonly string[]) => backUpFirst(client, nodes, deps.say);
    if (dryRun) {
      const members = await findMembers(() => client, []);
      await refuseTalosNodes(members);
      await refuseBeforeTakeover(new ClusterCalls(() => members));
      const nodes = await clusterNodes(members);
      return await changeKubernetes(deps, nodes, options);
    }
    await using rollout = await openRollout(session, () => client, [], {
      timeoutMs: waitTimeout,
      pauseMs: flags.pause,
      skipWorkloadCheck,
    });
    await refuseTalosNodes(rollout.members());
    await refuseBeforeTakeover(rollout.cluster);
    const step = kubernetesSteps(rollout, force);
    const changing = { ...deps, ...!skipBackup && { backUp }, step };
    const intent = { steps: [], edits: new Map(), isBroad: true, changesKubernetes: true };
    const result = await rollout.run(intent, async () => {
      const nodes = await clusterNodes(rollout.members());
      await changeKubernetes(changing, nodes, options).catch(stopAtSkippedNodes);
      return `Kubernetes is now at version ${to}, and the health checks passed`;
    });
    printResult(session.out, result);
  },
});
