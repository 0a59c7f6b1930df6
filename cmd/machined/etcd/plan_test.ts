import assert from "node:assert/strict";
import type { Clock } from "$lib/clock/mod.ts";
import { type EtcdClient, EtcdError } from "$lib/etcd/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { FakeClock, settle } from "$lib/service/testing.ts";
import { DataDirectory } from "./data.ts";
import { joinCluster, type NewClusterPolicy, type PrepareInput, prepareMember } from "./member.ts";

const identity = { name: "a", address: "10.5.0.2" };
const SILENT = new UnreachableError("Cannot reach the control plane");
const ALONE = ["a=https://10.5.0.2:2380"];

/** A member in the format of etcd's JSON API. */
interface FakeMember {
  readonly ID: string;
  readonly name?: string;
  readonly peerURLs: string[];
  readonly clientURLs?: string[];
}

/**
 * Returns a client for these members, and the calls that reach them. `isSilent`: no member returns
 * its status.
 */
function fakeCluster(members: readonly FakeMember[], isSilent = false) {
  const calls: string[] = [];
  const client = {
    call(method: string, request: { peerURLs?: string[]; isLearner?: boolean; ID?: string }) {
      const learner = request.isLearner ? " as a learner" : "";
      calls.push(`${method} ${request.peerURLs?.[0] ?? request.ID ?? ""}${learner}`.trim());
      if (method === "maintenance/status") {
        return isSilent ? Promise.reject(SILENT) : Promise.resolve({ header: { member_id: "1" } });
      }
      if (method.endsWith("remove")) members = members.filter(({ ID }) => ID !== request.ID);
      if (method.endsWith("add")) {
        members = [...members, { ID: "9", peerURLs: request.peerURLs ?? [] }];
        return Promise.resolve({ member: members.at(-1), members });
      }
      return Promise.resolve({ header: { revision: "1" }, members });
    },
    [Symbol.dispose]() {},
  } as unknown as EtcdClient;
  return { calls, client };
}

const NO_DATA: PrepareInput["data"] = {
  holdsMember: async () => false,
  leavingMember: async () => undefined,
  recordLeaving: async () => {},
  storageVersion: async () => undefined,
  wipe: async () => {},
};

function plan(
  {
    newCluster,
    fault,
    wasMember = false,
    data = NO_DATA,
    others = [],
    client,
    log = () => {},
    ...more
  }: {
    newCluster: NewClusterPolicy;
    fault?: string;
    wasMember?: boolean;
    data?: PrepareInput["data"];
    others?: string[] | Error;
    /** The member that findCluster() finds. */
    running?: string | (() => string | undefined);
    /** The result of countPreceding(). */
    preceding?: number;
    client?: EtcdClient;
    log?: PrepareInput["log"];
  },
  signal = new AbortController().signal,
  clock: Clock = new FakeClock(),
) {
  const { running, preceding = 0 } = more;
  return prepareMember({
    identity,
    image: "registry.k8s.io/etcd:3.6.17-0",
    newCluster,
    bootstrapFault: fault ? { code: "etcd.restoreFailed", subject: "", detail: fault } : undefined,
    wasMember,
    clock,
    data,
    findCluster: async () => typeof running === "function" ? running() : running,
    countPreceding: async () => preceding,
    access: {
      others: () => others instanceof Error ? Promise.reject(others) : Promise.resolve(others),
      at: () => Promise.resolve(client as EtcdClient),
      endpointAnswers: async () =>
        Array.isArray(others) ? others.length > 0 : others instanceof KubeError,
    },
    log,
  }, signal);
}

for (const newCluster of ["requested", "ifAlone", "never"] as const) {
  Deno.test(`prepareMember() continues with existing data (new cluster: ${newCluster})`, async () => {
    const found = await plan({ newCluster, data: { ...NO_DATA, holdsMember: async () => true } });
    assert.deepEqual(found, { state: "existing", initialCluster: ALONE });
  });
}

for (
  const { name, members } of [
    { name: "erases the data of a member that was removed before a power failure", members: ["2"] },
    { name: "keeps the data of a member whose removal failed", members: ["1", "2"] },
    { name: "keeps the data of a leaving member while no other responds" },
  ]
) {
  Deno.test(`prepareMember() ${name}`, async () => {
    await using dir = await tempDir();
    const data = new DataDirectory(dir.path);
    await Deno.mkdir(`${dir.path}/member/wal`, { recursive: true });
    await Deno.writeTextFile(`${dir.path}/member/wal/0.wal`, "data");
    const before = new DataDirectory(dir.path);
    await before.recordLeaving("1");
    assert.equal(await before.leavingMember(), undefined, "leaveEtcd() is still running");
    const { client, calls } = fakeCluster(
      (members ?? []).map((ID) => ({
        ID,
        name: `m${ID}`,
        peerURLs: [`https://10.5.0.${ID}0:2380`],
      })),
    );
    const others = members ? ["https://10.5.0.20:2379"] : SILENT;
    await plan({ newCluster: "never", data, others, client });
    const isRemoved = members?.length === 1;
    assert.equal(await data.holdsMember(), !isRemoved);
    assert.equal(calls.some((call) => call.startsWith("cluster/member/add")), isRemoved);
    assert.equal(await data.leavingMember(), members ? undefined : "1");
  });
}

Deno.test("prepareMember() starts a new cluster when requested", async () => {
  assert.deepEqual(await plan({ newCluster: "requested" }), {
    state: "new",
    initialCluster: ALONE,
  });
});

Deno.test("prepareMember() joins a cluster that was bootstrapped on another machine in the meantime", async () => {
  const { client, calls } = fakeCluster([
    { ID: "2", name: "b", peerURLs: ["https://10.5.0.3:2380"] },
  ]);
  const running = "https://10.5.0.3:2379";
  const found = await plan({ newCluster: "requested", running, others: [running], client });
  assert.equal(found.state, "existing");
  assert.equal(calls.at(-1), "cluster/member/add https://10.5.0.2:2380 as a learner");
});

Deno.test("prepareMember() joins the cluster of a control plane that was bootstrapped at the same time", async () => {
  const clock = new FakeClock();
  const url = "https://10.5.0.3:2379";
  const startedMs = clock.monotonic() + 10_000;
  const { client } = fakeCluster([{ ID: "2", name: "b", peerURLs: ["https://10.5.0.3:2380"] }]);
  const running = () => clock.monotonic() >= startedMs ? url : undefined;
  const more = { running, preceding: 1, others: [url], client };
  const planned = plan({ newCluster: "requested", ...more }, undefined, clock);
  await clock.advance(60_000);
  assert.equal((await planned).state, "existing");
});

Deno.test("prepareMember() starts a new cluster when no other control plane has started one in time", async () => {
  const clock = new FakeClock();
  const planned = plan({ newCluster: "requested", preceding: 2 }, undefined, clock);
  await clock.advance(60_000);
  assert.deepEqual(await planned, { state: "new", initialCluster: ALONE });
});

Deno.test("prepareMember() of an init machine whose disk was erased joins the existing cluster", async () => {
  const { client, calls } = fakeCluster([
    { ID: "1", name: "a", peerURLs: ["https://10.5.0.2:2380"] },
    { ID: "2", name: "b", peerURLs: ["https://10.5.0.3:2380"] },
  ]);
  const found = await plan({ newCluster: "ifAlone", others: ["https://10.5.0.3:2379"], client });
  assert.deepEqual(found, {
    state: "existing",
    initialCluster: ["b=https://10.5.0.3:2380", "a=https://10.5.0.2:2380"],
  });
  assert.deepEqual(calls, [
    "maintenance/status",
    "cluster/member/list",
    "cluster/member/remove 1",
    "cluster/member/add https://10.5.0.2:2380 as a learner",
  ]);
});

Deno.test("prepareMember() uses the member that an interrupted earlier start has added", async () => {
  const { client, calls } = fakeCluster([
    { ID: "2", name: "b", peerURLs: ["https://10.5.0.3:2380"] },
    { ID: "3", peerURLs: ["https://10.5.0.2:2380"] },
  ]);
  const found = await plan({ newCluster: "never", others: ["https://10.5.0.3:2379"], client });
  assert.deepEqual(found.initialCluster.toSorted(), [
    "a=https://10.5.0.2:2380",
    "b=https://10.5.0.3:2380",
  ]);
  assert.deepEqual(calls, ["maintenance/status", "cluster/member/list"]);
});

Deno.test("joinCluster() does not remove a running member that had the address of this machine", async () => {
  const { client, calls } = fakeCluster([{
    ID: "1",
    name: "b",
    peerURLs: ["https://10.5.0.2:2380"],
    clientURLs: ["https://10.5.0.3:2379"],
  }]);
  const access = { at: () => Promise.resolve(client) };
  const joined = joinCluster(client, access, identity, new AbortController().signal);
  await assert.rejects(joined, /etcd member "b" used to have this node's address/);
  assert.deepEqual(calls, ["cluster/member/list", "maintenance/status"]);
});

Deno.test("joinCluster() does not remove a member that is switched off and has the same address", async () => {
  const { client, calls } = fakeCluster([{
    ID: "1",
    name: "b",
    peerURLs: ["https://10.5.0.2:2380"],
    clientURLs: ["https://10.5.0.2:2379"],
  }], true);
  const access = { at: () => Promise.resolve(client) };
  const joined = joinCluster(client, access, identity, new AbortController().signal);
  await assert.rejects(joined, /different address, or run "talosctl etcd remove-member b"/);
  assert.deepEqual(calls, ["cluster/member/list", "maintenance/status"]);
});

Deno.test("joinCluster() replaces its lost member if another running member now has the old address", async () => {
  const { client, calls } = fakeCluster([
    {
      ID: "2",
      name: "a",
      peerURLs: ["https://10.5.0.9:2380"],
      clientURLs: ["https://10.5.0.9:2379"],
    },
    { ID: "1", name: "b", peerURLs: ["https://10.5.0.3:2380"] },
  ]);
  const access = { at: () => Promise.resolve(client) };
  await joinCluster(client, access, identity, new AbortController().signal);
  assert.deepEqual(calls.slice(2), [
    "cluster/member/remove 2",
    "cluster/member/add https://10.5.0.2:2380 as a learner",
  ]);
});

Deno.test("joinCluster() says how to continue if etcd refuses a new member", async () => {
  const { client } = fakeCluster([]);
  const refusing = {
    ...client,
    call: (method: string, request: unknown) =>
      method === "cluster/member/add"
        ? Promise.reject(new EtcdError(14, "etcdserver: unhealthy cluster"))
        : client.call(method, request),
  } as unknown as EtcdClient;
  const access = { at: () => Promise.resolve(refusing) };
  await assert.rejects(
    joinCluster(refusing, access, identity, new AbortController().signal),
    /unhealthy cluster; members join one at a time, .* "talosctl etcd remove-member NAME"$/,
  );
});

Deno.test("prepareMember() starts no new cluster without a request, even when it gives up joining", async () => {
  const clock = new FakeClock();
  const waiting = plan({ newCluster: "never", others: SILENT }, undefined, clock);
  await Promise.all([
    assert.rejects(waiting, /^Error: Cannot join etcd: Cannot reach the control plane;/),
    clock.advance(11 * 60_000),
  ]);
});

Deno.test("prepareMember() rejects when it is aborted while it waits for a cluster to join", async () => {
  const over = new AbortController();
  const waiting = plan({ newCluster: "never", others: new Error("refused") }, over.signal);
  over.abort(new Error("stopped"));
  await assert.rejects(waiting, /stopped/);
});

Deno.test("prepareMember() reports why it cannot join yet, and how to start a new cluster", async () => {
  const over = new AbortController();
  const lines: string[] = [];
  const log: PrepareInput["log"] = (line, cause) => void lines.push(line, `${cause?.code}`);
  const waiting = plan({ newCluster: "never", others: SILENT, log }, over.signal);
  await settle();
  over.abort(new Error("stopped"));
  await assert.rejects(waiting, /stopped/);
  assert.deepEqual(lines, [
    "Cannot join etcd yet: Cannot reach the control plane; if this node replaces the one at the " +
    "cluster endpoint, add another control plane node's address to its " +
    "cluster.apiServer.certSANs; if this is a new cluster, run " +
    '"talosctl bootstrap" on one control plane node',
    "etcd.notBootstrapped",
  ]);
});

const CERTIFICATE = "invalid peer certificate: certificate expired: it is not valid after 2026";
for (
  const [what, more, code, remedy] of [
    [
      "a member with its name runs",
      {},
      "etcd.joinRefused",
      /a different machine\.network\.hostname$/,
    ],
    [
      "its clock is wrong",
      { others: new UnreachableError(CERTIFICATE) },
      "time.wrongClock",
      /date and time are correct$/,
    ],
    [
      "it has another CA",
      { others: new UnreachableError("invalid peer certificate: BadSignature") },
      "etcd.otherCluster",
      /the same cluster\.ca/,
    ],
    [
      "a member does not respond",
      { isSilent: true },
      "etcd.peersUnreachable",
      /; open ports 2379 and 2380 between/,
    ],
  ] as const
) {
  Deno.test(`prepareMember() does not suggest a new cluster if ${what}`, async () => {
    const over = new AbortController();
    const lines: string[] = [];
    const members = [{
      ID: "1",
      name: "a",
      peerURLs: ["https://10.5.0.3:2380"],
      clientURLs: ["https://10.5.0.3:2379"],
    }];
    const client = "isSilent" in more
      ? { call: () => Promise.reject(SILENT), [Symbol.dispose]() {} } as unknown as EtcdClient
      : fakeCluster(members).client;
    const others = "others" in more ? more.others : ["https://10.5.0.3:2379"];
    const log: PrepareInput["log"] = (line, cause) => void lines.push(`${cause?.code}: ${line}`);
    const waiting = plan({ newCluster: "never", others, client, log }, over.signal);
    await settle();
    over.abort(new Error("stopped"));
    await assert.rejects(waiting, /stopped/);
    assert.deepEqual(lines.map((line) => line.split(":")[0]), [code]);
    assert.match(lines.join("\n"), remedy);
    assert.doesNotMatch(lines.join("\n"), /bootstrap/);
  });
}

Deno.test("prepareMember() reports a failed recovery unless there is a cluster to join", async () => {
  const failed = { newCluster: "never", fault: "the snapshot is damaged" } as const;
  await assert.rejects(plan(failed), /^ProblemError: the snapshot is damaged; .* again$/);
  const { client } = fakeCluster([{ ID: "2", name: "b", peerURLs: ["https://10.5.0.3:2380"] }]);
  const { state } = await plan({ ...failed, others: ["https://10.5.0.3:2379"], client });
  assert.equal(state, "existing");
});

for (
  const [when, more] of [
    [
      "an API server answers with errors",
      { others: new KubeError(503, "ServiceUnavailable", "etcd has no leader") },
    ],
    ["a member without a majority runs", { running: "https://10.5.0.3:2379", others: SILENT }],
  ] as const
) {
  Deno.test(`prepareMember() of an init machine starts no new cluster while ${when}`, async () => {
    const clock = new FakeClock();
    const waiting = plan({ newCluster: "ifAlone", ...more }, undefined, clock);
    // prepareMember() gives up after ten minutes, and the service restarts.
    await Promise.all([
      assert.rejects(
        waiting,
        /if this is a new cluster, run "talosctl bootstrap" on one control plane node$/,
      ),
      clock.advance(11 * 60_000),
    ]);
  });
}

Deno.test("prepareMember() of an init machine starts a new cluster if it never was a member", async () => {
  const clock = new FakeClock();
  const planned = plan({ newCluster: "ifAlone", others: SILENT }, undefined, clock);
  await clock.advance(10_000);
  assert.deepEqual(await planned, { state: "new", initialCluster: ALONE });
});

for (const newCluster of ["requested", "ifAlone", "never"] as const) {
  Deno.test(`prepareMember() of a former member only advises a snapshot (new cluster: ${newCluster})`, async () => {
    const clock = new FakeClock();
    const waiting = plan({ newCluster, wasMember: true, others: SILENT }, undefined, clock);
    await Promise.all([
      assert.rejects(waiting, /start the other control plane nodes, .* --recover-from FILE"$/),
      clock.advance(11 * 60_000),
    ]);
    assert.equal(problemIn(await waiting.catch((error) => error))?.code, "etcd.dataLost");
  });
}

Deno.test("prepareMember() of a former member starts a new cluster if it is forced to", async () => {
  const planned = await plan({ newCluster: "forced", wasMember: true, others: SILENT });
  assert.deepEqual(planned, { state: "new", initialCluster: ALONE });
});
