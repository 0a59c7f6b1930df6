// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { type EtcdClient, EtcdError } from "$lib/etcd/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { LogStore } from "$lib/service/mod.ts";
import { DataDirectory } from "./data.ts";
import { etcdService, type EtcdServiceDeps } from "./service.ts";
import { LastMemberError, type LeaveDeps, leaveEtcd } from "./quorum.ts";

shortenSleeps(1_000);

interface RawMember {
  readonly ID: string;
  readonly name?: string;
  readonly isLearner?: boolean;
}

const OWN: RawMember = { ID: "1", name: "a" };
const OTHER: RawMember = { ID: "2", name: "b" };
const LEARNER: RawMember = { ID: "3", name: "c", isLearner: true };
const NOT_STARTED: RawMember = { ID: "4" };

/**
 * Leaves a cluster with these members; this machine is the leader. The API client aborts during the
 * removal. Returns all steps in order.
 */
async function leave(
  members: readonly RawMember[],
  { removal, full, data, failOnce = new Map() }: {
    /** The error of the first call, by method. */
    readonly failOnce?: Map<string, Error>;
    readonly removal?: Error;
    readonly full?: Error;
    readonly data?: LeaveDeps["data"];
  } = {},
) {
  const client = new AbortController();
  const steps: string[] = [];
  const bootstrap = { requested: true };
  const etcd = (through: string) =>
    ({
      async call(
        method: string,
        request: { ID?: string; targetID?: string },
        { signal }: { signal?: AbortSignal } = {},
      ) {
        const failure = failOnce.get(method);
        if (failOnce.delete(method)) throw failure;
        if (method === "cluster/member/list") return { members };
        if (method === "maintenance/status") {
          return { header: { member_id: through === "own" ? OWN.ID : OTHER.ID }, leader: OWN.ID };
        }
        steps.push(`${through}: ${method} ${request.ID ?? request.targetID}`);
        if (method !== "cluster/member/remove") return {};
        client.abort();
        signal?.throwIfAborted();
        if (removal) throw removal;
        return {};
      },
      [Symbol.dispose]() {},
    }) as unknown as EtcdClient;
  const duringHandover: string[] = [];
  const left = leaveEtcd({
    access: { local: async () => etcd("own"), at: async () => etcd("others") },
    data: data ?? {
      async recordLeaving(id) {
        if (full) throw full;
        steps.push(`note ${id}`);
      },
      endLeaving() {},
      wipe: async () => void steps.push("wipe"),
    },
    services: { stop: async (id) => void steps.push(`stop ${id}`) },
    async handOver() {
      const first = steps.length;
      return { [Symbol.dispose]: () => void duringHandover.push(...steps.slice(first)) };
    },
    bootstrap,
    hostname: () => "a",
  }, client.signal);
  const error = await left.then(() => undefined, (error: unknown) => error);
  return { steps, duringHandover, bootstrap, error };
}

Deno.test("leaveEtcd() hands over leadership, and erases its data after its removal although the client stops waiting", async () => {
  const { steps, duringHandover, bootstrap, error } = await leave([OWN, LEARNER, OTHER]);
  assert.equal(error, undefined);
  assert.deepEqual(steps, [
    "own: maintenance/transfer-leadership 2",
    "note 1",
    "others: cluster/member/remove 1",
    "stop etcd",
    "wipe",
  ]);
  assert.deepEqual(duringHandover, steps);
  assert.equal(bootstrap.requested, false);
});

for (const others of [[], [LEARNER], [NOT_STARTED]]) {
  const names = others.map((one) => one.name ? "a learner" : "a member that has not started");
  Deno.test(`leaveEtcd() changes nothing if only ${names[0] ?? "no member"} would stay`, async () => {
    const { steps, error } = await leave([OWN, ...others]);
    assert.ok(error instanceof LastMemberError, String(error));
    assert.deepEqual(steps, []);
  });
}

Deno.test("leaveEtcd() removes its own member also if the machine was renamed", async () => {
  const { steps } = await leave([{ ...OWN, name: "former" }, { ID: "2", name: "a" }]);
  assert.equal(steps[2], "others: cluster/member/remove 1");
});

Deno.test("leaveEtcd() also works on a full disk", async () => {
  const { steps, error } = await leave([OWN, OTHER], {
    full: new Error("No space left on device"),
  });
  assert.equal(error, undefined);
  assert.equal(steps.at(-1), "wipe");
});

for (const method of ["cluster/member/list", "maintenance/status", "cluster/member/remove"]) {
  Deno.test(`leaveEtcd() repeats ${method} if etcd is busy, but not if it is down`, async () => {
    const after = (error: Error) => leave([OWN, OTHER], { failOnce: new Map([[method, error]]) });
    const late = new UnreachableError("late", { cause: new DOMException("", "TimeoutError") });
    for (const busy of [late, new EtcdError(14, "etcdserver: leader changed")]) {
      assert.equal((await after(busy)).steps.at(-1), "wipe");
    }
    const down = new UnreachableError("Connection refused");
    assert.equal((await after(down)).error, down);
  });
}

Deno.test("leaveEtcd() keeps its data if the others refuse its removal", async () => {
  const refusal = new EtcdError(9, "etcdserver: re-configuration failed");
  const { steps, error } = await leave([OWN, OTHER], { removal: refusal });
  assert.equal(error, refusal);
  assert.equal(steps.at(-1), "others: cluster/member/remove 1");
});

Deno.test("leaveEtcd() keeps the record of the pending removal if the response is lost", async () => {
  await using dir = await tempDir();
  const data = new DataDirectory(dir.path);
  await Deno.mkdir(`${dir.path}/member`);
  const lost = new Error("the connection was lost");
  const { error } = await leave([OWN, OTHER], { removal: lost, data });
  assert.equal(error, lost);
  assert.equal(await data.leavingMember(), OWN.ID);
});

Deno.test("etcdService() clears the record of a failed removal as soon as the member is healthy", async () => {
  await using dir = await tempDir();
  const data = new DataDirectory(dir.path);
  await Deno.mkdir(`${dir.path}/member`);
  await data.recordLeaving(OWN.ID);
  data.endLeaving();
  const client = {
    call: async () => ({ header: { member_id: OWN.ID, revision: "1" }, members: [OWN, OTHER] }),
    [Symbol.dispose]() {},
  } as unknown as EtcdClient;
  const machine = {
    config: { running: {} },
    containers: {},
    logs: new LogStore(),
    etcd: { access: { local: async () => client }, data },
  } as unknown as EtcdServiceDeps["machine"];
  const hostNames = () => ({ hostname: "a", addresses: [] });
  await etcdService({ machine, hostNames }).health?.check(new AbortController().signal);
  assert.equal(await data.leavingMember(), undefined);
});
