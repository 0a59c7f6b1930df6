/** Trials and `why` judge by what pods do. The tables of changes and failures have more cases. */
import assert from "node:assert/strict";
import { createCluster, MASTER, tryChange, untilRecovered, WORKER } from "./_cases.ts";
import { at, dropPackets, expectCause, why } from "./_why.ts";
import { type ContainerCluster, containerTest, eventually } from "./containers.ts";
import { HARMFUL_CHANGES, runHarmfulChange } from "./harmful_changes.ts";

const NAMESPACE = ["-n", "kube-node-lease"];

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

async function probeObjects(): Promise<string> {
  const kinds = "pods,deployments,replicasets,services,endpointslices";
  return await cluster.kubectl.print([...NAMESPACE, "get", kinds, "-o", "name"]);
}

/** Counts the probe pods that the containerd of a node has been asked for. */
async function startedPods(node: string): Promise<number> {
  const log = await cluster.talosctl(node, "logs", "cri");
  return new Set(log.match(/talos-probe-[\w-]+(?=\W+uid)/gi)).size;
}

containerTest(
  "why tries what pods do on a healthy cluster, and leaves nothing behind",
  async () => {
    cluster = await createCluster();
    await eventually(async () => {
      const { code, stderr } = await cluster.user.run(["why"]);
      assert.equal(code, 0, stderr);
      assert.match(
        stderr,
        /^Not checked: Ingresses; traffic to node ports, host ports and load balancers\.$/m,
      );
    }, 60_000);
    await eventually(async () => assert.equal(await probeObjects(), ""), 30_000);
  },
  { startsMachine: true },
);

containerTest("neither a node label nor status starts a pod", async () => {
  const before = await startedPods(WORKER);
  assert.ok(before > 0);
  const label = { title: "", node: WORKER, field: "machine.nodeLabels", value: { rack: "1" } };
  assert.equal((await tryChange(cluster, label)).result, "kept");
  await cluster.user.print(["status"]);
  assert.equal(await startedPods(WORKER), before);
});

/** Returns the code in the condition of the worker's Node, or an empty string without one. */
async function shownProblem(): Promise<string> {
  const path = 'jsonpath={.status.conditions[?(@.type=="TalosProblem")].reason}';
  const { name } = cluster.node(WORKER);
  return (await cluster.kubectl.print(["get", "node", name, "-o", path])).trim();
}

for (
  const [code, match] of [
    ["pods.noNetwork", "udp dport 4789"],
    ["pods.smallMtu", "meta length > 1200 udp dport 4789"],
  ] as const
) {
  containerTest(`why and the Node show ${code} while the worker drops "${match}"`, async () => {
    await using _rule = await dropPackets(cluster, WORKER, match);
    await expectCause(cluster, WORKER, code);
    await eventually(async () => assert.equal(await shownProblem(), code), 30_000);
  });
}

containerTest("the Node loses its condition when the problem has ended", async () => {
  await eventually(async () => {
    // This repeats the failed probe at once.
    await why(cluster, ...at(cluster, WORKER));
    assert.equal(await shownProblem(), "");
  }, 60_000);
});

containerTest(
  "a change of the scheduler restarts nothing else, and ends with its result",
  async () => {
    const programs = async () =>
      (await cluster.talosctl(MASTER, "processes")).split("\n")
        .filter((line) => /kube-(apiserver|controller-manager) /.test(line))
        .map((line) => line.split(/\s+/)[1]).toSorted();
    const before = await programs();
    assert.equal(before.length, 2);
    const value = { percentageOfNodesToScore: 80 };
    const change = { title: "", node: MASTER, field: "cluster.scheduler.config", value };
    const { result, reason, output } = await tryChange(cluster, change);
    assert.equal(result, "kept", output);
    assert.match(reason, /kept|patched/);
    assert.doesNotMatch(output, /failed|exit(s|ed)|error|.{200}/);
    assert.deepEqual(await programs(), before);
    assert.doesNotMatch(await cluster.talosctl(MASTER, "logs", "apid"), /socket hang up/);
  },
);

containerTest("the files of another cluster are refused in one line", async () => {
  const other = `${cluster.user.home}/other`;
  await cluster.user.print(["gen", "config", "other", `https://${MASTER}:6443`, "-o", other]);
  for (
    const [args, line] of [
      [["why", "--talosconfig", `${other}/talosconfig`], /not signed by this context's CA/],
      [["apply-config", "-f", `${other}/controlplane.yaml`], /is for another cluster/],
    ] as const
  ) {
    const { code, stdout, stderr } = await cluster.user.run([...at(cluster, MASTER), ...args]);
    assert.match(stderr, line);
    // On a slow host, progress lines come first.
    const lines = stderr.trimEnd().split("\n").filter((one) => !/ \[\d+s\]$/.test(one));
    assert.deepEqual([code, stdout, lines.length], [1, "", 1], stderr);
  }
});

containerTest("a control plane refuses to move the cluster to other subnets", async () => {
  const value = { podSubnets: ["10.200.0.0/16"], serviceSubnets: ["10.201.0.0/16"] };
  const change = { title: "", node: MASTER, field: "cluster.network", value };
  const { result, reason } = await tryChange(cluster, change);
  assert.equal(result, "refused");
  assert.match(
    reason,
    /podSubnets no longer includes 10\.244\.[^]*serviceSubnets no longer includes 10\.96/,
  );
});

for (const change of HARMFUL_CHANGES) {
  if (!/name server for pods|virtual IP|load balancer/.test(change.title)) continue;
  containerTest(`the node refuses or undoes ${change.title}`, async () => {
    await untilRecovered(cluster);
    await runHarmfulChange(cluster, change);
  });
}

containerTest("a node keeps a change although the only other node fails meanwhile", async () => {
  const from = (await cluster.console(MASTER)).length;
  const value = { "max-pods": "120" };
  const change = { title: "", node: MASTER, field: "machine.kubelet.extraArgs", value };
  const verdict = tryChange(cluster, change);
  await eventually(async () =>
    assert.match((await cluster.console(MASTER)).slice(from), /configuration replaced/)
  );
  await cluster.kill(WORKER);
  const { result, output } = await verdict;
  assert.equal(result, "kept", output);
});
