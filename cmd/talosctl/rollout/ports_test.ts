import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import type { ConnectTarget } from "$proto/inspect/inspect_pb.ts";
import { RpcError } from "../client/errors.ts";
import { testPort, withFirewall } from "../testing/ports.ts";
import { testState } from "$lib/rollout/testing.ts";
import type { ConfigEdit } from "./change.ts";
import type { GateDeps } from "./measure.ts";
import { PortCheck } from "./ports.ts";
import type { Step } from "./step.ts";

const OPEN = withFirewall("accept");
const TIMES = { graceMs: 20, pollMs: 1, proxyStartMs: 1 };

function stateOf(name: string): NodeState {
  const { node, answer, listed } = testState(name);
  return {
    name,
    node,
    isControlPlane: name.startsWith("c"),
    answer: { ...answer!, addresses: [node] },
    listed: { ...listed!, address: node },
  };
}

/** A cluster of `c1`, `w2` and `w3` at 10.0.0.1 to 10.0.0.3, in which a run changes `w2`. */
class TestCluster {
  states = ["c1", "w2", "w3"].map(stateOf);
  ports: PublishedPort[] = [testPort()];
  proxy = () => testWorkload({ kind: "DaemonSet", namespace: "kube-system", name: "kube-proxy" });
  isOpen = (_place: string) => true;
  apiServerStartMs = NaN;
  /** Each is the host that has connected, and its target. */
  readonly attempts: string[] = [];
  readonly lines: string[] = [];
  readonly check: PortCheck;

  constructor(checksWorkloads = true) {
    const { signal } = new AbortController();
    const deps = {
      members: () => this.states.map((state) => ({ ...state, client: () => this.#client(state) })),
      cluster: {
        ports: () => Promise.resolve({ ports: this.ports, omitted: 0 }),
        workloads: () => Promise.resolve({ workloads: [this.proxy()] }),
      },
      wait: { signal, timeoutMs: 1_000, say: (line: string) => this.lines.push(line) },
      waiting: (line: string) => line && this.lines.push(line),
      checksWorkloads,
    };
    const readStates = () => Promise.resolve(this.states);
    const readStart = () => Promise.resolve(this.apiServerStartMs);
    this.check = new PortCheck(deps as unknown as GateDeps, TIMES, readStates, readStart);
  }

  measure(after: MachineConfig = OPEN, field = "machine.sysctls.a"): Promise<void> {
    const edit = { fields: [field], parsed: { before: OPEN, after } } as unknown as ConfigEdit;
    const plan = {
      steps: [{ host: "w2" } as Step],
      edits: new Map([["w2", edit]]),
      isBroad: false,
    };
    return this.check.measure(plan, this.states);
  }

  #client({ name, node }: NodeState) {
    const unary = (_method: unknown, { targets }: { targets: ConnectTarget[] }) => {
      const places = targets.map(({ address, port }) => `${address}:${port}`);
      this.attempts.push(...places.map((place) => `${name} ${place}`));
      const attempts = places.map((place) => ({ connected: this.isOpen(place), source: node }));
      return Promise.resolve([{ message: { attempts } }]);
    };
    return { unary };
  }
}

const closesW2 = (place: string) => !place.startsWith("10.0.0.2:");

Deno.test("PortCheck connects from another node before a run, and once at its end", async () => {
  const cluster = new TestCluster();
  await cluster.measure();
  const round = ["c1 10.0.0.2:30080", "c1 10.0.0.3:30080", "w2 10.0.0.1:30080"];
  assert.deepEqual(cluster.attempts, round);
  await cluster.check.verify();
  assert.deepEqual(cluster.attempts, [...round, ...round]);
  assert.deepEqual(cluster.lines, []);
});

Deno.test("PortCheck fails for a port that stays closed, and does not retry the others", async () => {
  const cluster = new TestCluster();
  await cluster.measure();
  cluster.isOpen = closesW2;
  await assert.rejects(
    cluster.check.verify(),
    /Service shop\/web is no longer reachable at 10\.0\.0\.2:30080 \(w2\)\n.*--skip-workload-check/,
  );
  assert.equal(cluster.attempts.filter((line) => line.endsWith("10.0.0.3:30080")).length, 2);
});

Deno.test("PortCheck accepts a port that answers at the second attempt", async () => {
  const cluster = new TestCluster();
  await cluster.measure();
  cluster.isOpen = () => cluster.lines.length > 0;
  await cluster.check.verify();
  assert.match(cluster.lines.join(), /^waiting: Service shop\/web is no longer reachable/);
});

const TEMPORARY_CAUSES: Readonly<Record<string, (cluster: TestCluster) => void>> = {
  "an API server has just restarted": (cluster) => cluster.apiServerStartMs = Date.now() - 60_000,
  "DaemonSet kube-system/kube-proxy is still starting": (cluster) => {
    const starting = { ...cluster.proxy(), ready: 1 };
    cluster.proxy = () => starting;
  },
};

/** Returns a cluster whose port on `w2` is closed for much longer than the grace period. */
async function withSlowPort(): Promise<TestCluster> {
  const cluster = new TestCluster();
  await cluster.measure();
  cluster.isOpen = (place) => closesW2(place) || cluster.attempts.length > 100;
  return cluster;
}

for (const [cause, change] of Object.entries(TEMPORARY_CAUSES)) {
  Deno.test(`PortCheck keeps trying a port while ${cause}`, async () => {
    const cluster = await withSlowPort();
    change(cluster);
    await cluster.check.verify();
    assert.ok(cluster.lines[0]?.endsWith(`, and ${cause}`), cluster.lines[0]);
  });
}

Deno.test("PortCheck does not wait for an API server that restarted long ago", async () => {
  const cluster = await withSlowPort();
  cluster.apiServerStartMs = Date.now() - 91_000;
  await assert.rejects(cluster.check.verify(), /is no longer reachable/);
});

Deno.test("PortCheck tries only the ports of the given host", async () => {
  const cluster = await withSlowPort();
  await cluster.check.verify("w3");
  await assert.rejects(cluster.check.verify("w2"), /is no longer reachable/);
});

Deno.test("PortCheck requires a port with a rule only if that admits the node which tries it", async () => {
  const verify = async (rule: string, port = testPort()) => {
    const cluster = new TestCluster();
    cluster.ports = [port];
    await cluster.measure(withFirewall("block", rule));
    cluster.isOpen = closesW2;
    await cluster.check.verify();
  };
  await verify("30080 192.168.1.0/24");
  await verify("443 0.0.0.0/0", testPort({ balancerPort: 443 }));
  await assert.rejects(verify("30080 0.0.0.0/0"), /is no longer reachable/);
});

Deno.test("PortCheck names the port of a pod that has crashed", async () => {
  const cluster = new TestCluster();
  cluster.ports = [testPort({ crashedOn: ["w3"] })];
  await cluster.measure();
  assert.deepEqual(cluster.attempts, []);
  assert.match(
    cluster.lines.join(),
    /not checked: TCP ports whose pods crashed recently: 30080/,
  );
});

Deno.test("PortCheck requires a local port on the nodes where no pod has crashed", async () => {
  const cluster = new TestCluster();
  cluster.ports = [testPort({ local: true, nodes: ["w2", "w3"], crashedOn: ["w3"] })];
  await cluster.measure();
  assert.deepEqual(cluster.attempts, ["c1 10.0.0.2:30080"]);
  cluster.isOpen = closesW2;
  await assert.rejects(cluster.check.verify(), /is no longer reachable/);
});

const EXCUSES: Readonly<Record<string, (cluster: TestCluster) => void>> = {
  "the user has edited": (cluster) => cluster.ports = [testPort({ revision: "2" })],
  "the user has deleted or exempted": (cluster) => cluster.ports = [],
  "has no ready pod any more": (cluster) => cluster.ports = [testPort({ ready: false })],
  "has a pod that has crashed since": (cluster) =>
    cluster.ports = [testPort({ crashedOn: ["w3"] })],
  "is open only on another node now": (cluster) =>
    cluster.ports = [testPort({ local: true, nodes: ["w3"] })],
  "is on a node that has left": (cluster) => cluster.states = ["c1", "w3"].map(stateOf),
  "is at an address that its node has given up": (cluster) =>
    cluster.states = [stateOf("c1"), { ...stateOf("w9"), name: "w2" }],
};

for (const [title, change] of Object.entries(EXCUSES)) {
  Deno.test(`PortCheck does not require a port that ${title}`, async () => {
    const cluster = new TestCluster();
    await cluster.measure();
    change(cluster);
    cluster.isOpen = closesW2;
    await cluster.check.verify();
  });
}

Deno.test("PortCheck tries a local port only where its pod is, and lists the others", async () => {
  const cluster = new TestCluster();
  cluster.ports = [
    testPort({ local: true, nodes: ["w3"] }),
    testPort({ protocol: "udp", port: 30053 }),
    testPort({ kind: Kind.LOAD_BALANCER, port: 80, addresses: ["192.0.2.1"] }),
  ];
  await cluster.measure();
  assert.deepEqual(cluster.attempts, ["c1 10.0.0.3:30080"]);
  assert.deepEqual(cluster.lines, [
    "not checked: load balancer addresses: 192.0.2.1:80 (Service shop/web)",
    "not checked: UDP ports: 30053 (Service shop/web)",
  ]);
});

Deno.test("PortCheck tries 20 ports, all on the changed node", async () => {
  const cluster = new TestCluster();
  cluster.ports = Array.from({ length: 25 }, (_, index) => testPort({ port: 30_000 + index }));
  await cluster.measure();
  assert.equal(cluster.attempts.length, 20);
  assert.deepEqual(cluster.attempts.filter((line) => !line.includes("10.0.0.2:")), []);
  assert.match(cluster.lines.join(), /not checked: TCP ports beyond the first 20: 30020 \(/);
});

Deno.test("PortCheck connects to nothing on a single node, or with --skip-workload-check", async () => {
  const single = new TestCluster();
  single.states = [stateOf("w2")];
  await single.measure(withFirewall("block"));
  assert.match(
    single.lines.join(),
    /not checked: TCP ports, which can only be probed from another node/,
  );
  const skipping = new TestCluster(false);
  await skipping.measure(withFirewall("block"));
  assert.deepEqual([...single.attempts, ...skipping.attempts], []);
});

Deno.test("PortCheck goes on if the control planes do not list ports", async () => {
  const cluster = new TestCluster();
  cluster.check.deps.cluster.ports = () => Promise.reject(new RpcError("Unimplemented", ""));
  await cluster.measure();
  assert.match(cluster.lines.join(), /not checked: node ports.* do not support this check/);
});

Deno.test("PortCheck connects only when a changed kube-proxy has replaced its pods", async () => {
  const cluster = new TestCluster();
  await cluster.measure(OPEN, "cluster.proxy.extraArgs.a");
  const changed = { ...cluster.proxy(), revision: "2" };
  cluster.proxy = () => {
    const updating = cluster.lines.length === 0;
    if (!updating) cluster.isOpen = closesW2;
    return { ...changed, updating };
  };
  await assert.rejects(cluster.check.verify(), /is no longer reachable/);
  assert.equal(cluster.lines[0], "waiting: DaemonSet kube-system/kube-proxy is replacing its pods");
});
