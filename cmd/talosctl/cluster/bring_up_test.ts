// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { systemClock } from "$lib/clock/mod.ts";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { HealthyCluster } from "$lib/health/testing.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { TestNode, testPki } from "../testing/cluster.ts";
import {
  fakeKubeHandler,
  fakeMachineService,
  noProblems,
  TestKube,
} from "../testing/kubernetes.ts";
import { type BringUp, bringUp } from "./bring_up.ts";
import { getProcessRef } from "./process.ts";
import { StartProgress } from "./wait.ts";
import type { ContextPlace } from "./state.ts";

shortenSleeps(20);

function oneNode(): HealthyCluster {
  const cluster = new HealthyCluster();
  cluster.nodes.pop();
  return cluster;
}

interface Fixture {
  readonly lines: string[];
  readonly calls: string[];
  readonly folder: string;
  /** The contexts that were merged into the kubeconfig. */
  readonly merged: readonly ContextPlace[];
  /** A process in place of QEMU. */
  readonly machine: Deno.ChildProcess;
}

interface Options extends Partial<Pick<BringUp, "until" | "nodes" | "kubeconfig">> {
  /** The time limit of 5 s is reached as soon as this returns true. */
  readonly isTimedOut?: (at: Pick<Fixture, "lines" | "merged">) => boolean;
}

async function withBringUp(
  cluster: HealthyCluster,
  options: Options,
  test: (at: Fixture, up: Promise<unknown>) => unknown,
): Promise<void> {
  const lines: string[] = [];
  const calls: string[] = [];
  await using kube = await TestKube.start(fakeKubeHandler(cluster));
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) => {
    router.service(InspectService, noProblems);
    router.service(MachineService, {
      ...fakeMachineService(cluster, kube.kubeconfig),
      bootstrap: () => {
        calls.push("bootstrap");
        if (calls.length > 1) throw new ConnectError("it is in progress", Code.AlreadyExists);
        throw new ConnectError("the node is starting", Code.FailedPrecondition);
      },
    });
  });
  const folder = await Deno.makeTempDir();
  const machine = new Deno.Command("sleep", { args: ["600"] }).spawn();
  const signal = new AbortController().signal;
  const merged: ContextPlace[] = [];
  const limitMs = 5_000;
  const monotonic = () => options.isTimedOut?.({ lines, merged }) ? limitMs : 0;
  const clock = { ...systemClock, monotonic };
  using progress = new StartProgress({ signal, limitMs, clock, checkMs: 100 });
  const up = bringUp({
    bootstraps: true,
    crashdump: true,
    kubeconfig: `${folder}/.kube/config`,
    until: "healthy",
    signal,
    progress,
    onMerged: (place) => Promise.resolve(void merged.push(place)),
    say: (line) => lines.push(line),
    nodes: [{ name: "cp-1", type: "controlplane", ip: "10.0.0.1" }],
    k8sEndpoint: "",
    target: {
      endpoints: [node.endpoint],
      nodes: [],
      ca: pki.ca.crt,
      cert: pki.client.crt,
      key: pki.client.key,
    },
    machines: [await getProcessRef("qemu", machine.pid)],
    ...options,
  });
  try {
    await test({ lines, calls, folder, machine, merged }, up);
  } finally {
    try {
      machine.kill("SIGKILL");
    } catch {
      // The test has already ended the process.
    }
    await machine.status;
    await up.catch(() => {});
    await Deno.remove(folder, { recursive: true });
  }
}

Deno.test("bringUp() bootstraps, waits until the cluster is healthy and merges the kubeconfig", async () => {
  await withBringUp(oneNode(), {}, async ({ lines, calls, folder, merged }, up) => {
    const path = `${folder}/.kube/config`;
    await up;
    assert.deepEqual(merged, [{ path, context: "admin@test" }]);
    assert.deepEqual(calls, ["bootstrap", "bootstrap"]);
    assert.deepEqual(lines.slice(0, 3), [
      "bootstrapping cp-1",
      "waiting for etcd to be healthy: ...",
      "waiting for etcd to be healthy: OK",
    ]);
    assert.ok(lines.includes("waiting for all k8s nodes to report schedulable: OK"));
    assert.ok(lines.includes(`Kubernetes is up: merged its kubeconfig into "${path}"`));
    assert.match(await Deno.readTextFile(path), /current-context: admin@test\n/);
  });
});

Deno.test("bringUp() stops after the bootstrap if nothing else was requested", async () => {
  await withBringUp(oneNode(), { until: "bootstrapped" }, async ({ lines, calls }, up) => {
    await up;
    assert.deepEqual([lines, calls.length], [["bootstrapping cp-1"], 2]);
  });
});

Deno.test("bringUp() reports an error when the machine exits", async () => {
  const cluster = oneNode();
  cluster.services = [];
  await assert.rejects(
    withBringUp(cluster, {}, async ({ machine }, up) => {
      machine.kill("SIGKILL");
      await up;
    }),
    /the machine has stopped/,
  );
});

Deno.test("bringUp() prints the details of each node when Kubernetes does not start", async () => {
  const cluster = new HealthyCluster();
  cluster.services = [];
  const nodes = [
    { name: "cp-1", type: "controlplane", ip: "10.0.0.1" },
    { name: "worker-1", type: "join", ip: "10.0.0.2" },
  ] as const;
  const isTimedOut = ({ lines }: Pick<Fixture, "lines">) => /etcd to be healthy/.test(lines.join());
  await withBringUp(cluster, { nodes, isTimedOut }, async ({ lines }, up) => {
    await assert.rejects(
      up,
      /healthy: not ready within 5s; last status: waiting for etcd to be healthy: /,
    );
    for (const { name } of nodes) assert.ok(lines.some((line) => line.includes(`${name}\n===`)));
  });
});

Deno.test("bringUp() merges the kubeconfig even if the cluster is not healthy", async () => {
  const cluster = oneNode();
  cluster.services = [];
  const isTimedOut = ({ merged }: Pick<Fixture, "merged">) => merged.length > 0;
  await withBringUp(cluster, { isTimedOut }, async ({ merged }, up) => {
    await assert.rejects(up, /not ready within 5s/);
    assert.equal(merged.length, 1);
  });
});

Deno.test("bringUp() waits for a healthy cluster even if the kubeconfig cannot be merged", async () => {
  const cluster = oneNode();
  const { services } = cluster;
  cluster.services = [];
  // Not even root can create this file.
  const kubeconfig = "/dev/null/config";
  await withBringUp(cluster, { kubeconfig }, async ({ lines }, up) => {
    // The merge fails while etcd is not healthy yet.
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    cluster.services = services;
    await assert.rejects(
      up,
      /Cannot merge the kubeconfig into "\/dev\/null\/config": .*\nThe cluster is still running/,
    );
    assert.ok(lines.includes("waiting for all k8s nodes to report schedulable: OK"));
  });
});
