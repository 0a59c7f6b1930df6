import assert from "node:assert/strict";
import { bootFinished, checkHealth, CHECKS, findMembers, waitFor } from "./mod.ts";
import { membersOf } from "$lib/kube/mod.ts";
import { HealthyCluster, readyNode, readyPod } from "./testing.ts";

const quick = { timeoutMs: 0, pollMs: 1, signal: new AbortController().signal };

/**
 * Returns the last line that checkHealth() yields before it fails, or "well" if all checks pass.
 */
async function verdict(change: (cluster: HealthyCluster) => void): Promise<string> {
  const cluster = new HealthyCluster();
  change(cluster);
  const lines: string[] = [];
  try {
    for await (const line of checkHealth(cluster, quick)) lines.push(line);
  } catch {
    return lines.at(-1) ?? "";
  }
  return "well";
}

Deno.test("checkHealth() yields two lines per check for a healthy cluster", async () => {
  const lines = await Array.fromAsync(checkHealth(new HealthyCluster(), quick));
  assert.deepEqual(
    lines,
    CHECKS.flatMap(({ name }) => [`waiting for ${name}: ...`, `waiting for ${name}: OK`]),
  );
});

const CASES: readonly (readonly [string, (cluster: HealthyCluster) => void])[] = [
  [
    'etcd to be healthy: 10.0.0.1: service "etcd" is not registered',
    (c) => c.services.splice(1, 1),
  ],
  [
    'etcd to be healthy: 10.0.0.1: service "etcd" is Preparing, not Running',
    (c) => c.services[1] = { ...c.services[1]!, state: "Preparing" },
  ],
  [
    'etcd to be healthy: 10.0.0.1: service "etcd" is Waiting, not Running: no such image',
    (c) => c.services[1] = { ...c.services[1]!, state: "Waiting", event: "no such image" },
  ],
  [
    'etcd to be healthy: 10.0.0.1: service "etcd" is not healthy: no leader',
    (c) => c.services[1] = { ...c.services[1]!, healthy: false, message: "no leader" },
  ],
  [
    'etcd to be healthy: 10.0.0.1: service "etcd" reports a problem: alarm NOSPACE',
    (c) => c.services[1] = { ...c.services[1]!, message: "alarm NOSPACE" },
  ],
  [
    'kubelet to be healthy: 10.0.0.1: service "kubelet" has no health check result yet',
    (c) => c.services[2] = { ...c.services[2]!, healthy: undefined },
  ],
  [
    "apid to be ready: Cannot reach 10.0.0.1",
    (c) => c.machine.ready = () => Promise.reject(new Error("Cannot reach\n\t10.0.0.1")),
  ],
  [
    "all nodes to finish boot sequence: 10.0.0.1: the boot sequence is still running",
    (c) => c.bootedNodes = false,
  ],
  [
    "all nodes to finish boot sequence: 10.0.0.1: the boot sequence is still running; " +
    'service "cri" is Waiting, not Running: no such file',
    (c) => {
      c.bootedNodes = false;
      c.services.push(
        { id: "cri", state: "Waiting", healthy: undefined, message: "", event: "no such file" },
        { id: "udevd", state: "Running", healthy: undefined, message: "" },
        { id: "timed", state: "Skipped", healthy: undefined, message: "" },
      );
    },
  ],
  ["all k8s nodes to report: not registered yet: 10.0.0.2", (c) => c.nodes.pop()],
  [
    "all k8s nodes to report: other registered unexpectedly",
    (c) => c.nodes.push(readyNode("other", "10.0.0.3")),
  ],
  [
    "all k8s nodes to report ready: cp-1 not ready",
    (c) => c.nodes[0] = { ...c.nodes[0]!, status: { ...c.nodes[0]!.status!, conditions: [] } },
  ],
  [
    "all k8s nodes to report ready: cp-1 not ready: cni plugin not initialized; " +
    'service "machined" reports a problem: Cannot fetch manifest',
    (c) => {
      const conditions = [{
        type: "Ready",
        status: "False",
        message: "cni plugin not initialized",
      }];
      c.nodes[0] = { ...c.nodes[0]!, status: { ...c.nodes[0]!.status!, conditions } };
      const message = "Cannot fetch manifest";
      c.services.push({ id: "machined", state: "Running", healthy: true, message });
    },
  ],
  [
    "all control plane components to be ready: no kube-apiserver pod on cp-1",
    (c) => c.pods.shift(),
  ],
  [
    "all control plane components to be ready: kube-scheduler on cp-1 is not ready",
    (c) => c.pods[2] = { ...c.pods[2]!, status: {} },
  ],
  [
    "all control plane components to be ready: kube-scheduler on cp-1 is not ready: " +
    "ImagePullBackOff: no such image",
    (c) => {
      const waiting = { reason: "ImagePullBackOff", message: "no such image" };
      c.pods[2] = {
        ...c.pods[2]!,
        status: { containerStatuses: [{ name: "a", state: { waiting } }] },
      };
    },
  ],
  [
    "kube-proxy to report ready: kube-proxy-x not ready",
    (c) => c.pods[3] = { ...c.pods[3]!, status: {} },
  ],
  [
    "coredns to report ready: coredns-x not ready: 0/1 nodes are available: disk-pressure",
    (c) => {
      const message = "0/1 nodes are available: disk-pressure";
      const conditions = [{ type: "PodScheduled", status: "False", message }];
      c.pods[4] = { ...c.pods[4]!, status: { conditions } };
    },
  ],
  ["coredns to report ready: no pods found", (c) => c.pods.pop()],
  [
    "all k8s nodes to report schedulable: worker-1 cordoned",
    (c) => c.nodes[1] = { ...c.nodes[1]!, spec: { unschedulable: true } },
  ],
];

for (const [want, change] of CASES) {
  Deno.test(`checkHealth() fails while waiting for "${want}"`, async () => {
    assert.equal(await verdict(change), `waiting for ${want}`);
  });
}

Deno.test("checkHealth() accepts a cluster without kube-proxy", async () => {
  assert.equal(await verdict((c) => c.pods.splice(3, 1)), "well");
});

Deno.test("checkHealth() accepts a cluster without CoreDNS and kube-proxy", async () => {
  const disable = (c: HealthyCluster) => {
    c.pods.splice(3, 2);
    Object.assign(c.kube, { isWithoutDns: () => Promise.resolve(true) });
  };
  assert.equal(await verdict(disable), "well");
});

Deno.test("checkHealth() does not accept a missing add-on that the configuration enables", async () => {
  const checks = { "kube-flannel": "flannel", "kube-proxy": "kube-proxy", "coredns": "coredns" };
  for (const [addon, check] of Object.entries(checks)) {
    const remove = (c: HealthyCluster) => {
      c.pods.splice(3, 2);
      Object.assign(c.kube, { isWithoutDns: () => Promise.resolve(true) });
      c.enabledAddons = [addon];
    };
    assert.equal(await verdict(remove), `waiting for ${check} to report ready: no pods found`);
  }
});

Deno.test("checkHealth() treats a terminating pod as not ready", async () => {
  const want = "waiting for coredns to report ready: coredns-y not ready";
  const terminating = readyPod("coredns-y", "kube-dns");
  const metadata = { ...terminating.metadata, deletionTimestamp: "2026-01-02T03:04:05Z" };
  assert.equal(await verdict((c) => c.pods.push({ ...terminating, metadata })), want);
});

Deno.test("checkHealth() ignores an evicted pod, unless it is the only one", async () => {
  const evicted = { ...readyPod("coredns-y", "kube-dns"), status: { phase: "Failed" } };
  assert.equal(await verdict((c) => c.pods.push(evicted)), await verdict(() => {}));
  assert.match(`${await verdict((c) => c.pods[4] = evicted)}`, /coredns-y not ready/);
});

Deno.test("waitFor() counts the time of earlier checks, and names the whole timeout", async () => {
  let asked = 0;
  const condition = { name: "x", fault: () => Promise.resolve(`reason ${++asked}`) };
  const clock = { now: () => 0, monotonic: () => asked * 1_000, sleep: () => Promise.resolve() };
  const lines = waitFor([condition], { ...quick, timeoutMs: 7_000, clock }, 5_500);
  await assert.rejects(Array.fromAsync(lines), /gave up after 7s while waiting for x: reason 2$/);
});

Deno.test("checkHealth() yields each new reason once, and throws the last one after the time limit", async () => {
  const cluster = new HealthyCluster();
  let asked = 0;
  const check = { name: "x", fault: () => Promise.resolve(`reason ${Math.trunc(asked++ / 3)}`) };
  const lines: string[] = [];
  const clock = {
    now: () => 0,
    monotonic: () => asked * 1_000,
    sleep: () => Promise.resolve(),
  };
  await assert.rejects(async () => {
    const options = { ...quick, timeoutMs: 7_000, checks: [check], clock };
    for await (const line of checkHealth(cluster, options)) lines.push(line);
  }, /^Error: Cannot confirm health: gave up after 7s while waiting for x: reason 2$/);
  assert.deepEqual(
    lines,
    ["...", "reason 0", "reason 1", "reason 2"].map((r) => `waiting for x: ${r}`),
  );
});

Deno.test("checkHealth() stops when its signal is aborted", async () => {
  const stop = new AbortController();
  const cluster = new HealthyCluster();
  cluster.services = [];
  const options = { timeoutMs: 60_000, pollMs: 60_000, signal: stop.signal };
  await assert.rejects(async () => {
    for await (const line of checkHealth(cluster, options)) {
      if (line.includes("registered")) setTimeout(() => stop.abort(new Error("enough")), 1);
    }
  }, /enough/);
});

for (
  const [want, ...marks] of [
    [true],
    [true, "boot start", "boot stop"],
    [false, "boot stop", "boot start"],
    [false, "initialize start", "initialize stop"],
    [true, "reboot start", "boot start", "boot stop", "bootstrap start"],
  ] as const
) {
  Deno.test(`bootFinished() returns ${want} after ${marks.join(", ") || "no events"}`, () => {
    const read = marks.map((mark) => {
      const [sequence = "", action] = mark.split(" ");
      return { sequence, action: action as "start" | "stop" };
    });
    assert.equal(bootFinished(read), want);
  });
}

Deno.test("membersOf() groups nodes by role and omits those without an address", () => {
  const cluster = new HealthyCluster();
  cluster.nodes.push({ metadata: { name: "new" } });
  assert.deepEqual(membersOf(cluster.nodes), cluster.members);
});

Deno.test("findMembers() reports failed services of the called node while Kubernetes does not respond", async () => {
  const cluster = new HealthyCluster();
  const lines: string[] = [];
  let asked = 0;
  const search = findMembers({
    kube: {
      async nodes() {
        if (++asked === 2) throw new Error("connection refused");
        return asked === 1 ? [] : cluster.nodes;
      },
    },
    services: async () => [{ ...cluster.services[1]!, healthy: false, message: "no leader" }],
  }, { ...quick, timeoutMs: 60_000 });
  let step = await search.next();
  for (; !step.done; step = await search.next()) lines.push(step.value);
  assert.deepEqual(step.value, cluster.members);
  const serviceFaults =
    'service "etcd" is not healthy: no leader; service "kubelet" is not registered';
  assert.deepEqual(lines, [
    "waiting for control plane nodes to register: ...",
    `waiting for control plane nodes to register: ${serviceFaults}; ` +
    "no control plane node has registered yet",
    `waiting for control plane nodes to register: ${serviceFaults}; connection refused`,
    "waiting for control plane nodes to register: OK",
  ]);
});
