/**
 * Measures how soon an etcd cluster of three members accepts writes again after its leader was
 * paused, as in a power failure. The client calls the other members like machined does. The
 * baseline is etcd's election timeout.
 *
 * ```sh
 * deno run -A tests/bench/etcd.ts [rounds]
 * ```
 *
 * @module
 */
import { memberStatus, writeKey } from "$lib/etcd/mod.ts";
import { componentProgram, freePort, type RunningMember, TestEtcd } from "$lib/etcd/testing.ts";
import { print } from "./_process.ts";

// The defaults of etcd.
const HEARTBEAT_MS = 100;
const ELECTION_MS = 1_000;
/** Calls without a response are repeated after this time. */
const CALL = { timeoutMs: 500 };
const LIMIT_MS = 60_000;

/** Starts a cluster of three members. */
async function startMembers(cluster: TestEtcd): Promise<RunningMember[]> {
  const ports = ["a", "b", "c"].map((name) => ({ name, peerPort: freePort() }));
  const url = ({ name, peerPort }: (typeof ports)[0]) => `${name}=https://127.0.0.1:${peerPort}`;
  const flags = [`--heartbeat-interval=${HEARTBEAT_MS}`, `--election-timeout=${ELECTION_MS}`];
  const members = await Promise.all(ports.map((own) =>
    cluster.start({
      ...own,
      flags,
      initialPeers: ports.filter((other) => other !== own).map(url),
    })
  ));
  for (const member of members) await cluster.healthy(member);
  return members;
}

/** Pauses the leader and returns the seconds until a write succeeds on the other members. */
async function failoverSeconds(
  cluster: TestEtcd,
  members: readonly RunningMember[],
): Promise<number> {
  const leader = await leaderOf(cluster, members);
  const others = members.filter((member) => member !== leader);
  using etcd = cluster.client(...others);
  await writeKey(etcd, "bench", "before", CALL);
  leader.freeze();
  const began = performance.now();
  try {
    while (!await writeKey(etcd, "bench", "after", CALL).then(() => true, () => false)) {
      if (performance.now() > began + LIMIT_MS) {
        throw new Error("No other leader was found in time");
      }
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    return (performance.now() - began) / 1_000;
  } finally {
    leader.thaw();
    await cluster.healthy(leader);
  }
}

async function leaderOf(
  cluster: TestEtcd,
  members: readonly RunningMember[],
): Promise<RunningMember> {
  for (const member of members) {
    using etcd = cluster.client(member);
    const { leader, memberId } = await memberStatus(etcd);
    if (leader === memberId) return member;
  }
  throw new Error("Cannot find the leader: no member says that it leads");
}

if (componentProgram("etcd") === undefined) {
  throw new Error("Cannot measure etcd: run `deno task components` first, or put etcd into PATH");
}
const rounds = Number(Deno.args[0] ?? 7);
await using cluster = await TestEtcd.make();
const members = await startMembers(cluster);
const times: number[] = [];
for (let i = 0; i < rounds; i++) times.push(await failoverSeconds(cluster, members));
times.sort((a, b) => a - b);
const rounded = (seconds: number | undefined) => Math.round((seconds ?? NaN) * 100) / 100;
print({
  case: "a write after the leader is paused",
  rounds,
  seconds: rounded(times[rounds >> 1]),
  slowest: rounded(times.at(-1)),
  baseline: { name: "etcd's election timeout", seconds: ELECTION_MS / 1_000 },
  ratio: rounded(times[rounds >> 1]! / (ELECTION_MS / 1_000)),
  goalRatio: 2,
});
