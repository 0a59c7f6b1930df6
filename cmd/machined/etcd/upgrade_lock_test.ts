/**
 * The upgrade lock with three real members: simultaneous upgrades, stopped members, power failures.
 */
// @size ci, long
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { checkHealth, type EtcdClient, EtcdError, listMembers } from "$lib/etcd/mod.ts";
import {
  freePort,
  retryUntilAccepted,
  type RunningMember,
  TestEtcd,
  testsWith,
} from "$lib/etcd/testing.ts";
import { acquireUpgradeLock, checkQuorum, type UpgradeLock } from "./quorum.ts";

const testWithEtcd = testsWith("etcd");
const LONG = Deno.env.get("TEST_SIZE") === "long";
/** Number of rounds in which all three members request an upgrade at once. */
const ROUNDS = LONG ? 20 : 4;
/**
 * Long enough for a busy host to renew the lease in time. In production, the lease lasts a minute.
 */
const TTL_SECONDS = 10;
const HELD_SECONDS = LONG ? 60 : TTL_SECONDS;
/** How long a machine stays frozen. */
const FROZEN_SECONDS = LONG ? 600 : 10;
const NAMES = ["a", "b", "c"] as const;

/** A cluster of three voting members. */
class ThreeMembers implements AsyncDisposable {
  private constructor(
    readonly cluster: TestEtcd,
    readonly members: Map<string, RunningMember>,
  ) {}

  static async make(): Promise<ThreeMembers> {
    const cluster = await TestEtcd.make();
    // They start the cluster together, because joining one after the other takes ten seconds.
    const initialPeers = NAMES.map((name) => ({ name, peerPort: freePort() }));
    const members = await Promise.all(initialPeers.map((peer) => {
      const others = initialPeers.filter((other) => other !== peer);
      return cluster.start({
        ...peer,
        initialPeers: others.map(({ name, peerPort }) => `${name}=https://127.0.0.1:${peerPort}`),
      });
    }));
    for (const member of members) await cluster.healthy(member);
    return new ThreeMembers(cluster, new Map(members.map((member) => [member.name, member])));
  }

  member(name: string): RunningMember {
    return this.members.get(name)!;
  }

  client(...names: readonly string[]): EtcdClient {
    return this.cluster.client(...names.map((name) => this.member(name)));
  }

  /** The check of a machine before its upgrade. */
  check(etcd: EtcdClient, preserve = true): (signal: AbortSignal) => Promise<void> {
    return async (signal) => void await checkQuorum(etcd, { at: this.at, preserve }, signal);
  }

  /** A client of the members at these addresses. */
  readonly at = (endpoints: readonly string[]): Promise<EtcdClient> =>
    Promise.resolve(this.cluster.client(...endpoints.map((clientUrl) => ({ clientUrl }))));

  /** Starts a member that was stopped, with its data and its ports. */
  async startAgain(name: string): Promise<void> {
    const { clientUrl, peerUrl } = this.member(name);
    const others = NAMES.filter((it) => it !== name)
      .map((it) => `${it}=${this.member(it).peerUrl}`);
    const port = (url: string) => Number(new URL(url).port);
    const started = await this.cluster.start({
      name,
      clientPort: port(clientUrl),
      peerPort: port(peerUrl),
      join: others,
    });
    this.members.set(name, started);
    await this.cluster.healthy(started);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.cluster[Symbol.asyncDispose]();
  }
}

const minutes = (count: number) => AbortSignal.timeout(count * 60_000);

testWithEtcd(
  `three control planes that upgrade at the same time do it one by one and keep the quorum, ${ROUNDS} times`,
  async (t) => {
    await using three = await ThreeMembers.make();
    const signal = minutes(60);
    const down = new Set<string>();
    let maxDown = 0;
    let upgrades = 0;
    let refusals = 0;
    for (let round = 0; round < ROUNDS; round++) {
      // Each holds the lock while its member is stopped for a moment.
      const upgrade = async (name: string): Promise<void> => {
        using etcd = three.client(name, ...NAMES.filter((it) => it !== name));
        const lock: UpgradeLock = await acquireUpgradeLock(etcd, three.check(etcd), {
          signal,
          waitMs: 300_000,
        });
        down.add(name);
        maxDown = Math.max(maxDown, down.size);
        upgrades++;
        await three.member(name).stop();
        using others = three.client(...NAMES.filter((it) => it !== name));
        await checkHealth(others, { signal, timeoutMs: 30_000 });
        await three.startAgain(name);
        down.delete(name);
        lock.release();
        await lock.ended;
      };
      // A member that has just restarted may still count as unhealthy, and then the lock is
      // refused.
      const asked = await Promise.allSettled(NAMES.map((name) => upgrade(name)));
      const refused = asked.filter((one) => one.status === "rejected").map(({ reason }) => reason);
      for (const reason of refused) assert.match(String(reason), /is unhealthy|still held|lease/);
      refusals += refused.length;
      for (const name of NAMES) await three.cluster.healthy(three.member(name));
    }
    await t.step(`${upgrades} upgraded, ${refusals} were refused`, () => {
      assert.equal(maxDown, 1, "never two at a time");
      assert.equal(upgrades + refusals, ROUNDS * NAMES.length);
      assert.ok(upgrades >= ROUNDS, "at least one upgrade per round on average");
    });
  },
);

testWithEtcd("a stopped member prevents upgrades and resets of the others", async () => {
  await using three = await ThreeMembers.make();
  const signal = minutes(5);
  await three.member("c").stop();
  using etcd = three.client("a", "b");
  const refused = acquireUpgradeLock(etcd, three.check(etcd), { signal, waitMs: 60_000 });
  await assert.rejects(refused, /etcd member \d+ is unhealthy, and .* requires every member/);
  // The refusal released the lock, so the next caller does not wait.
  (await acquireUpgradeLock(etcd, nothing, { signal, waitMs: 10_000 })).release();
  await assert.rejects(
    checkQuorum(etcd, { at: three.at, preserve: true, what: "a reset" }, signal),
    /etcd member \d+ is unhealthy, and a reset requires every member/,
  );
});

testWithEtcd(
  "checkQuorum() refuses an upgrade in a cluster of two members unless preserve is set",
  async () => {
    await using cluster = await TestEtcd.make();
    const first = await cluster.start({ name: "a" });
    await cluster.healthy(first);
    const second = await cluster.join("b", [first]);
    await cluster.healthy(second);
    using etcd = cluster.client(first, second);
    assert.equal((await listMembers(etcd)).length, 2);
    const at = (endpoints: readonly string[]) =>
      Promise.resolve(cluster.client(...endpoints.map((clientUrl) => ({ clientUrl }))));
    const signal = minutes(2);
    await assert.rejects(checkQuorum(etcd, { at, preserve: false }, signal), {
      message:
        "etcd has only two members, so neither can be erased safely; upgrade with --preserve",
    });
    await retryUntilAccepted(() => checkQuorum(etcd, { at, preserve: true }, signal));
  },
);

/** A process that holds the lock, and its output. */
class Holder implements AsyncDisposable {
  readonly lines: string[] = [];
  readonly #child: Deno.ChildProcess;
  readonly #reading: Promise<void>;

  /** Starts the process, which acquires the lock through the member `name`. */
  constructor(three: ThreeMembers, name: string, ttlSeconds: number) {
    const { directory } = three.cluster;
    this.#child = new Deno.Command(Deno.execPath(), {
      args: [
        ...["run", "-A", fileURLToPath(new URL("./testing/lock_holder.ts", import.meta.url))],
        three.member(name).clientUrl,
        ...["ca.crt", "peer.crt", "peer.key"].map((file) => `${directory}/${file}`),
        String(ttlSeconds),
      ],
      stdin: "null",
      stdout: "piped",
      stderr: "inherit",
    }).spawn();
    this.#reading = this.#read();
  }

  async #read(): Promise<void> {
    for await (const text of this.#child.stdout.pipeThrough(new TextDecoderStream())) {
      this.lines.push(...text.trim().split("\n"));
    }
  }

  kill(signal: Deno.Signal): void {
    this.#child.kill(signal);
  }

  async waitForLine(word: string, ms: number): Promise<void> {
    const endMs = performance.now() + ms;
    while (!this.lines.includes(word)) {
      assert.ok(performance.now() < endMs, `the holder did not say "${word}" within ${ms} ms`);
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      this.#child.kill("SIGKILL");
    } catch { /* The process has exited. */ }
    await this.#child.status;
    await this.#reading;
  }
}

const nothing = () => Promise.resolve();
/** etcd checks for expired leases twice a second; the rest is a margin for a busy host. */
const SLACK_SECONDS = 20;

testWithEtcd(
  `the upgrade lock of a machine that loses power is free after its lease of ${HELD_SECONDS} s`,
  async (t) => {
    await using three = await ThreeMembers.make();
    await using holder = new Holder(three, "a", HELD_SECONDS);
    await holder.waitForLine("checking", 60_000);
    const signal = minutes(10);
    using etcd = three.client("b");
    const options = { signal, ttlSeconds: HELD_SECONDS };
    await assert.rejects(
      acquireUpgradeLock(etcd, nothing, { ...options, waitMs: HELD_SECONDS * 1_500 }),
      /failed to acquire upgrade lock/,
      "a running process keeps the lock beyond its lease",
    );
    holder.kill("SIGKILL");
    const killedMs = performance.now();
    const waitMs = (HELD_SECONDS + 60) * 1_000;
    (await acquireUpgradeLock(etcd, nothing, { ...options, waitMs })).release();
    const seconds = (performance.now() - killedMs) / 1_000;
    await t.step(
      `free after ${seconds.toFixed(1)} s`,
      () => assert.ok(seconds < HELD_SECONDS + SLACK_SECONDS),
    );
  },
);

testWithEtcd(
  `a machine that hangs for ${FROZEN_SECONDS} s loses the upgrade lock, notices that when it resumes, and becomes healthy again`,
  async (t) => {
    await using three = await ThreeMembers.make();
    await using holder = new Holder(three, "a", TTL_SECONDS);
    await holder.waitForLine("checking", 60_000);
    holder.kill("SIGSTOP");
    three.member("a").freeze();
    const frozenMs = performance.now();
    const signal = minutes(20);
    using etcd = three.client("b", "c");
    // If the leader hangs, a new one must be elected first.
    await retryUntilAccepted(() => checkHealth(etcd, { signal, timeoutMs: 30_000 }));
    const lock = await acquireUpgradeLock(etcd, nothing, {
      signal,
      ttlSeconds: 60,
      waitMs: 180_000,
    });
    const tookMs = performance.now() - frozenMs;
    await assert.rejects(
      checkQuorum(etcd, { at: three.at, preserve: true }, AbortSignal.timeout(60_000)),
      /is unhealthy/,
    );
    await new Promise((resolve) =>
      setTimeout(resolve, Math.max(0, FROZEN_SECONDS * 1_000 - (performance.now() - frozenMs)))
    );
    assert.deepEqual(holder.lines, ["checking"]);
    three.member("a").thaw();
    holder.kill("SIGCONT");
    await holder.waitForLine("lost", SLACK_SECONDS * 1_000);
    await three.cluster.healthy(three.member("a"));
    await retryUntilAccepted(async () => {
      await checkQuorum(etcd, { at: three.at, preserve: true }, signal).catch((cause) => {
        throw new EtcdError(14, String(cause));
      });
    });
    lock.release();
    await t.step(`another machine got the lock after ${Math.round(tookMs)} ms`, nothing);
  },
);
