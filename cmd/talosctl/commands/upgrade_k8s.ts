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
import { findMembers, openRollout } from "../rollout/in_turn.ts";
import {
  clusterNodes,
  kubernetesSteps,
  refuseTalosNodes,
  stopAtSkippedNodes,
} from "../rollout/kubernetes.ts";
import { printResult } from "../rollout/result.ts";
import { refuseBeforeTakeover } from "../rollout/takeover.ts";

export const upgradeK8sCommand = command({
  description:
    `Command runs upgrade of Kubernetes components between specified versions, node by node.
It first checks for removed APIs and flags, and pulls the new images.
With a lower version, it goes back by one minor version at most, the kubelets first.
Run the command again to continue an interrupted upgrade.`,
  flags: {
    dryRun: flag.boolean("run the checks and print what would be changed, change nothing"),
    endpoint: flag.string("the cluster control plane endpoint"),
    force: flag.boolean(
      "continue even if the new version lacks APIs, flags or fields that are in use, or with digests",
    ),
    from: flag.string("the Kubernetes control plane version to upgrade from", {
      shownFallback: "the running one",
    }),
    output: RESULT_OUTPUT,
    pause: PACE_FLAGS.pause,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    skipBackup: flag.boolean("take no backup first, although cluster.backup is set"),
    to: flag.string("the Kubernetes control plane version to upgrade to", {
      fallback: KUBERNETES_VERSION,
    }),
    waitTimeout: flag.duration("timeout to wait for each component of each node", {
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
      refuseTalosNodes(members);
      await refuseBeforeTakeover(new ClusterCalls(() => members));
      const nodes = await clusterNodes(members);
      return await changeKubernetes(deps, nodes, options);
    }
    await using rollout = await openRollout(session, () => client, [], {
      timeoutMs: waitTimeout,
      pauseMs: flags.pause,
      skipWorkloadCheck,
    });
    refuseTalosNodes(rollout.members());
    await refuseBeforeTakeover(rollout.cluster);
    const step = kubernetesSteps(rollout, force);
    const changing = { ...deps, ...!skipBackup && { backUp }, step };
    const intent = { steps: [], edits: new Map(), isBroad: true, changesKubernetes: true };
    const result = await rollout.run(intent, async () => {
      const nodes = await clusterNodes(rollout.members());
      await changeKubernetes(changing, nodes, options).catch(stopAtSkippedNodes);
      return `Kubernetes has version ${to}, and all that worked before works`;
    });
    printResult(session.out, result);
  },
});
