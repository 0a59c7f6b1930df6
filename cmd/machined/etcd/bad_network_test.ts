/** Tests a three-member etcd cluster under packet delay, packet loss and leader isolation. */
// @size ci, long
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { lacksPath, lacksProgram, rootTest } from "$ffi/testing.ts";
import { EtcdError } from "$lib/etcd/mod.ts";
import {
  componentProgram,
  retryUntilAccepted,
  type RunningMember,
  TestEtcd,
} from "$lib/etcd/testing.ts";
import { createCa, issueServerLeaf, sans } from "$lib/pki/mod.ts";
import { BadNetwork, packetDelay, PERFECT, type Place } from "./testing/bad_network.ts";
import { linearizableFault, type Operation } from "./testing/linearizable.ts";
import { nowMs, type Report } from "./testing/register_user.ts";

const ROUNDS = Deno.env.get("TEST_SIZE") === "long" ? 20 : 1;
const NAMES = ["a", "b", "c"] as const;
/** Total rate of all clients. */
const WRITES_PER_SECOND = 200;
const ELECTION_MS = 2_000;
const TTL_SECONDS = 3;
const CUT_MS = 5_000;
const user = fileURLToPath(new URL("./testing/register_user.ts", import.meta.url));

/** An etcd client process on one machine. */
class User implements AsyncDisposable {
  readonly reports: Report[] = [];
  readonly ready = Promise.withResolvers<void>();
  readonly #child: Deno.ChildProcess;
  readonly #stdin: WritableStreamDefaultWriter<Uint8Array>;
  readonly #reading: Promise<void>;

  constructor(readonly place: Place, member: RunningMember, directory: string) {
    const [program = "", ...wrapper] = place.wrapper;
    const files = ["ca.crt", "peer.crt", "peer.key"].map((name) => `${directory}/${name}`);
    const rate = String(WRITES_PER_SECOND / NAMES.length);
    this.#child = new Deno.Command(program, {
      args: [
        ...wrapper,
        ...[Deno.execPath(), "run", "-A", "--no-check", user],
        ...[place.name, member.clientUrl, ...files, rate, String(TTL_SECONDS)],
      ],
      stdin: "piped",
      stdout: "piped",
      stderr: "inherit",
    }).spawn();
    this.#stdin = this.#child.stdin.getWriter();
    this.#reading = this.#read();
  }

  async #read(): Promise<void> {
    let rest = "";
    for await (const text of this.#child.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + text).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) this.#take(JSON.parse(line) as Report);
    }
  }

  #take(report: Report): void {
    if (report.type === "ready") this.ready.resolve();
    this.reports.push(report);
  }

  /** The last status of the local member: its ID and the ID of the leader. */
  get status(): Extract<Report, { type: "status" }> | undefined {
    return this.reports.findLast((report) => report.type === "status");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#stdin.close().catch(() => {});
    await this.#child.status;
    await this.#reading;
  }
}

function cannotRun(): string | undefined {
  return lacksProgram("ip") ?? lacksPath("/dev/net/tun") ??
    (componentProgram("etcd") ? undefined : "needs etcd");
}

Deno.test("packetDelay() loses the given share of packets and delays the rest within the jitter", () => {
  const conditions = { delayMs: 75, jitterMs: 50, loss: 0.5 };
  const delays = Array.from({ length: 10_000 }, () => packetDelay(conditions, Math.random));
  const arrived = delays.filter((ms) => ms !== undefined);
  assert.ok(Math.abs(arrived.length - 5_000) < 400, `${arrived.length} of 10,000 arrived`);
  assert.ok(Math.min(...arrived) >= 25 && Math.max(...arrived) <= 125);
  assert.equal(packetDelay(PERFECT, Math.random), 0);
});

rootTest(
  "etcd stays linearizable and a lock has one holder with an isolated leader, delayed and lost packets",
  async (t) => {
    const elected: number[] = [];
    while (elected.length < ROUNDS) elected.push(await testBadNetwork(t));
    // The two other members can split their votes and need another election, so repeat the test.
    while (!inTime(elected) && elected.length < ROUNDS + 5) elected.push(await testBadNetwork(t));
    await t.step(`a new leader after ${elected.join(", ")} ms`, () => assert.ok(inTime(elected)));
  },
  cannotRun(),
);

/**
 * Returns whether at least a third of the rounds had a new leader within twice the election
 * timeout.
 */
function inTime(elected: readonly number[]): boolean {
  return elected.filter((ms) => ms <= 2 * ELECTION_MS).length * 3 >= elected.length;
}

/** Runs one round on a bad network. Returns the milliseconds until there was a new leader. */
async function testBadNetwork(t: Deno.TestContext): Promise<number> {
  await using network = await BadNetwork.make(NAMES);
  const places = NAMES.map((name) => network.place(name));
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now });
  const names = sans(["127.0.0.1", ...places.map(({ address }) => address)]);
  const leaf = await issueServerLeaf({ ca, sans: names, now, lifetimeMs: 3_600_000 });
  await using cluster = await TestEtcd.make({ ca, leaf });
  const members = await Promise.all(places.map(({ name, address, wrapper }) => {
    const others = places.filter((other) => other.name !== name);
    return cluster.start({
      name,
      address,
      wrapper,
      clientPort: 2379,
      peerPort: 2380,
      initialPeers: others.map((other) => `${other.name}=https://${other.address}:2380`),
      flags: [`--election-timeout=${ELECTION_MS}`, `--heartbeat-interval=${ELECTION_MS / 10}`],
    });
  }));
  const users = places.map((place, i) => new User(place, members[i]!, cluster.directory));
  const phases: { name: string; fromMs: number }[] = [];
  const begin = (name: string) => void phases.push({ name, fromMs: nowMs() });
  let electedMs = NaN;
  try {
    await Promise.all(users.map(({ ready }) => ready.promise));
    await allAgree(users);
    begin("calm");
    await systemClock.sleep(2_000);

    begin("leader cut off");
    const leader = leaderOf(users);
    network.cut(leader.place.name);
    const cutMs = nowMs();
    const old = leader.status!.id;
    await systemClock.sleep(CUT_MS);
    const rest = users.filter((one) => one !== leader);
    electedMs = Math.min(
      ...rest.flatMap(({ reports }) => reports)
        .flatMap((report) =>
          report.type === "status" && report.atMs > cutMs && report.leader !== old &&
            report.leader !== "0"
            ? [report.atMs - cutMs]
            : []
        ),
    );
    network.heal();
    await allAgree(users);

    begin("late packets");
    network.conditions = { delayMs: 75, jitterMs: 50, loss: 0 };
    await systemClock.sleep(5_000);

    begin("lost packets");
    network.conditions = { ...PERFECT, loss: 0.5 };
    await systemClock.sleep(6_000);

    begin("calm again");
    network.conditions = PERFECT;
    await allAgree(users);
    await systemClock.sleep(2_000);
    // On a busy host, the clients need longer for a history that is worth checking.
    await pollUntil(() => Promise.resolve(hasEnoughReports(users)), {
      pauseMs: 500,
      limitMs: 60_000,
    });
  } finally {
    for (const one of users) await one[Symbol.asyncDispose]();
  }

  const reports = users.flatMap((one) => one.reports);
  const history = reports.filter((one) => one.type === "operation")
    .map(({ toMs, ...operation }): Operation => ({ ...operation, toMs: toMs ?? Infinity }));
  const locks = users.flatMap(({ place, reports }) =>
    reports.filter((one) => one.type === "lock").map((lock) => ({ ...lock, name: place.name }))
  ).toSorted((a, b) => a.fromMs - b.fromMs);
  const report = phases.map(({ name, fromMs }, i) => {
    const toMs = phases[i + 1]?.fromMs ?? Infinity;
    const asked = history.filter((one) => one.fromMs >= fromMs && one.fromMs < toMs);
    const writes = asked.filter(({ kind }) => kind === "write");
    const known = writes.filter((one) => one.toMs !== Infinity);
    const held = locks.filter((lock) => lock.fromMs >= fromMs && lock.fromMs < toMs);
    return `${name}: ${known.length} of ${writes.length} writes answered, ${held.length} locks`;
  });
  await t.step(report.join("; "), () => {
    assert.equal(linearizableFault(history), undefined);
    for (const [i, { name, toMs }] of locks.entries()) {
      const next = locks[i + 1];
      if (!next || next.fromMs >= toMs) continue;
      assert.fail(`${next.name} and ${name} held the lock together for ${toMs - next.fromMs} ms`);
    }
    assert.ok(hasEnoughReports(users));
  });
  return Math.round(electedMs);
}

function hasEnoughReports(users: readonly User[]): boolean {
  const reports = users.flatMap((one) => one.reports);
  const answered = reports.filter((one) =>
    one.type === "operation" && one.kind === "write" && one.toMs
  );
  return answered.length > 200 && reports.filter(({ type }) => type === "lock").length >= 3;
}

function leaderOf(users: readonly User[]): User {
  const leader = users.find(({ status }) => status && status.leader === status.id);
  assert.ok(leader, "a member leads");
  return leader;
}

/** Waits until all members name the same leader. */
async function allAgree(users: readonly User[]): Promise<void> {
  const sinceMs = nowMs();
  await retryUntilAccepted(() => {
    const states = users.map(({ status }) => status);
    const fresh = states.every((status) => status !== undefined && status.atMs > sinceMs);
    const leaders = new Set(states.map((status) => status?.leader ?? "0"));
    if (fresh && leaders.size === 1 && !leaders.has("0")) return Promise.resolve();
    return Promise.reject(new EtcdError(14, "the members do not agree on a leader"));
  });
}
