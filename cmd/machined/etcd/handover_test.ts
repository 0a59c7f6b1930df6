// @isolated It measures how long handovers take.
import assert from "node:assert/strict";
import { aborted, systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { EtcdClient, memberStatus } from "$lib/etcd/mod.ts";
import { type RunningMember, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { inProcess, ServiceManager } from "$lib/service/mod.ts";
import { handOverMember, withHandover } from "./handover.ts";
import { electionOf, etcdElections, HANDOVER_MS, SharedAddresses } from "./shared_addresses.ts";

const VIP = "10.0.0.1";
const testWithEtcd = testsWith("etcd");
/** Checks and retries are ten times as frequent as on a node. The lease is the real one. */
const clock = {
  ...systemClock,
  sleep: (ms: number, signal?: AbortSignal) => systemClock.sleep(ms / 10, signal),
};
const SEVERAL_RETRIES_MS = 1_000;

/** A control plane with a real etcd member, and a simulated API server and interface. */
class Node {
  isApiReady = true;
  /** Whether the API server still runs with earlier settings. */
  isApiOutdated = false;
  /** While this is true, the address stays on the interface, as if networkd were slow. */
  keepsAddress = false;
  readonly addresses: SharedAddresses;
  readonly access;

  constructor(readonly cluster: Cluster, readonly member: RunningMember) {
    const { etcd } = cluster;
    this.access = {
      local: async () => etcd.client(member),
      at: async (endpoints: readonly string[]) =>
        new EtcdClient({ endpoints, ca: etcd.ca.crt, client: etcd.leaf }),
    };
    this.addresses = new SharedAddresses({
      ...etcdElections(this.access),
      isAssigned: () => this.keepsAddress,
      isPresent: () => true,
      findBetter: async () =>
        this.isApiReady && !this.isApiOutdated ? undefined : await this.findOther(),
      findOther: () => this.findOther(),
      clock,
      log() {},
    });
  }

  get isHolder(): boolean {
    return this.addresses.held.value?.includes(VIP) ?? false;
  }

  async findOther(): Promise<string | undefined> {
    return this.cluster.nodes.find((node) => node !== this && node.isApiReady)?.member.name;
  }

  async isLeader(): Promise<boolean> {
    using etcd = await this.access.local();
    const { leader, memberId } = await memberStatus(etcd);
    return leader === memberId;
  }

  /** Prepares a stop of the member. `steps` records what happens to the API server. */
  handOver(steps: string[]): Promise<Disposable> {
    return handOverMember({
      access: this.access,
      sharedAddresses: this.addresses,
      findOther: () => this.findOther(),
      pauseApiServer: async () => {
        steps.push(this.isHolder ? "pause as the holder" : "pause");
        return { [Symbol.dispose]: () => void steps.push("resume") };
      },
      log() {},
    });
  }
}

class Cluster implements AsyncDisposable {
  readonly nodes: Node[] = [];

  constructor(readonly etcd: TestEtcd) {}

  /** Starts two nodes. The first one has the address and leads etcd, and the second one waits. */
  static async start({ members = 1 } = {}): Promise<Cluster> {
    const cluster = new Cluster(await TestEtcd.make());
    const a = await cluster.etcd.start({ name: "a" });
    await cluster.etcd.healthy(a);
    const b = members > 1 ? await cluster.etcd.join("b", [a]) : a;
    cluster.nodes.push(new Node(cluster, a), new Node(cluster, b));
    cluster.first.addresses.want([VIP]);
    await eventually(() => cluster.first.isHolder);
    cluster.second.addresses.want([VIP]);
    await cluster.untilCandidates(2);
    return cluster;
  }

  get first(): Node {
    return this.nodes[0]!;
  }

  get second(): Node {
    return this.nodes[1]!;
  }

  countCandidates(): Promise<number> {
    const { countCandidates } = etcdElections(this.first.access);
    return countCandidates(electionOf(VIP), AbortSignal.timeout(30_000));
  }

  async untilCandidates(count: number): Promise<void> {
    await eventually(async () => await this.countCandidates() === count);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const node of this.nodes) {
      node.keepsAddress = false;
      node.member.thaw();
      await node.addresses.release();
    }
    await this.etcd[Symbol.asyncDispose]();
  }
}

testWithEtcd("stepAside() hands over the address, and competes again once it's ready", async () => {
  await using cluster = await Cluster.start();
  const { first, second } = cluster;
  {
    using _absence = await first.addresses.stepAside();
    assert.equal(first.isHolder, false);
    // Much sooner than the lease would expire.
    await eventually(() => second.isHolder, { limitMs: 3_000 });
    await systemClock.sleep(SEVERAL_RETRIES_MS);
    assert.equal(await cluster.countCandidates(), 1);
    first.isApiReady = false;
  }
  await systemClock.sleep(SEVERAL_RETRIES_MS);
  assert.equal(await cluster.countCandidates(), 1);
  first.isApiReady = true;
  await cluster.untilCandidates(2);
  assert.equal(first.isHolder, false);
});

testWithEtcd("stepAside() takes a waiting node out of the election", async () => {
  await using cluster = await Cluster.start();
  using _absence = await cluster.second.addresses.stepAside();
  await cluster.untilCandidates(1);
  assert.equal(cluster.first.isHolder, true);
});

testWithEtcd("stepAside() keeps the address if no other API server is ready", async () => {
  await using cluster = await Cluster.start();
  cluster.second.isApiReady = false;
  using _absence = await cluster.first.addresses.stepAside();
  assert.equal(cluster.first.isHolder, true);
});

testWithEtcd("stepAside() keeps the address if no other node wants it", async () => {
  await using cluster = await Cluster.start();
  cluster.second.addresses.want([]);
  await cluster.untilCandidates(1);
  using _absence = await cluster.first.addresses.stepAside();
  assert.equal(cluster.first.isHolder, true);
  await cluster.first.addresses.release();
  assert.equal(await cluster.countCandidates(), 0);
});

testWithEtcd(
  "SharedAddresses takes an address when every node's API server is outdated",
  async () => {
    await using cluster = await Cluster.start();
    for (const node of cluster.nodes) node.isApiOutdated = true;
    {
      using _second = await cluster.second.addresses.stepAside();
      await cluster.first.addresses.release();
    }
    await eventually(() => cluster.second.isHolder, { limitMs: 10_000 });
  },
);

testWithEtcd(
  "stepAside() returns, but keeps the lock, while the address is not removed",
  async () => {
    await using cluster = await Cluster.start();
    const { first, second } = cluster;
    first.keepsAddress = true;
    using _absence = await withTimeLimit(
      first.addresses.stepAside(),
      2 * HANDOVER_MS,
      "blocked for",
    );
    await systemClock.sleep(SEVERAL_RETRIES_MS);
    assert.equal(second.isHolder, false);
    first.keepsAddress = false;
    await eventually(() => second.isHolder);
  },
);

testWithEtcd(
  "handOverMember() moves the address and the leadership, and pauses the API server",
  async () => {
    await using cluster = await Cluster.start({ members: 2 });
    const { first, second } = cluster;
    const steps: string[] = [];
    assert.ok(await first.isLeader());
    {
      using _handover = await first.handOver(steps);
      assert.deepEqual(steps, ["pause"]);
      assert.equal(await first.isLeader(), false);
      await eventually(() => second.isHolder);
    }
    assert.deepEqual(steps, ["pause", "resume"]);
    await cluster.untilCandidates(2);
  },
);

testWithEtcd("handOverMember() changes nothing if no other API server is ready", async () => {
  await using cluster = await Cluster.start({ members: 2 });
  const { first, second } = cluster;
  const steps: string[] = [];
  second.isApiReady = false;
  using _handover = await first.handOver(steps);
  assert.deepEqual(steps, []);
  assert.ok(first.isHolder);
  assert.ok(await first.isLeader());
});

testWithEtcd("handOverMember() returns after a few seconds if etcd doesn't respond", async () => {
  await using cluster = await Cluster.start();
  cluster.first.member.freeze();
  using _handover = await withTimeLimit(cluster.first.handOver([]), 3 * HANDOVER_MS, "blocked for");
});

Deno.test("withHandover() hands over before a requested stop, but not after a crash", async () => {
  const steps: string[] = [];
  const run = inProcess(async (signal) => {
    if (steps.push("start") === 1) throw new Error("crashed");
    await aborted(signal);
    steps.push("stop");
  });
  const services = new ServiceManager({ backoffMs: 1 });
  services.load(withHandover({ id: "etcd", run }, async () => {
    await systemClock.sleep(10);
    steps.push("hand over");
    return { [Symbol.dispose]: () => void steps.push("end the handover") };
  }));
  services.start();
  await eventually(() => steps.length >= 2);
  await services.stop();
  assert.deepEqual(steps, ["start", "start", "hand over", "stop", "end the handover"]);
});
