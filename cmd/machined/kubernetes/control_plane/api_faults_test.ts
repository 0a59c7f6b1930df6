import assert from "node:assert/strict";
import { SecureHttp } from "$lib/http/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { problemRemedy, problemText } from "$lib/problems/mod.ts";
import { explainNotReady, findOverload } from "./api_faults.ts";

const { signal } = new AbortController();
const NO_ETCD = new KubeError(500, "", "not ready", { failedChecks: ["etcd", "etcd-readiness"] });

/** Returns the table of Kubernetes 1.37 with this many requests of one account. */
function requests(count: number): string {
  const headings = "PriorityLevelName, FlowSchemaName, QueueIndex, RequestIndexInQueue, " +
    "FlowDistingsher, ArriveTime, InitialSeats, FinalSeats, AdditionalLatency, StartTime, " +
    "UserName, Verb, APIPath, Namespace, Name, APIVersion, Resource, SubResource\n";
  const row = (user: string) =>
    `global-default, global-default, 23, 0, ${user}, 2026-01-01T00:00:00Z, 1, 0, 0s, ` +
    `0001-01-01T00:00:00Z,    ${user},   list, /api/v1/configmaps, , , v1, configmaps, \n`;
  return headings + row("admin") + row("system:serviceaccount:shop:app").repeat(count);
}

function explain(error: unknown, { count = 0, isFrozen = false } = {}) {
  const tests = { readRequests: async () => requests(count), isFrozen: async () => isFrozen };
  return explainNotReady(error, "a", tests, signal);
}

/** Returns the error of a call to a port that accepts the connection, and never answers. */
async function timeout(): Promise<unknown> {
  const ca = await createCa({ kind: "ecdsa-p256", subject: { commonName: "a" }, now: new Date() });
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  using http = new SecureHttp({ url: `https://127.0.0.1:${listener.addr.port}`, ca: ca.crt }, 50);
  return await http.text("GET", "/readyz").catch((error) => error);
}

Deno.test("explainNotReady() names the account that overloads the API server", async () => {
  for (const error of [NO_ETCD, await timeout()]) {
    const problem = await explain(error, { count: 199 });
    assert.match(problem.detail, /200 concurrent requests, 199 of them from system:\w+:shop:app$/);
    assert.doesNotMatch(problemRemedy(problem), /restart/);
  }
});

Deno.test("explainNotReady() advises a restart only for a silent and frozen process", async () => {
  const silence = await timeout();
  const frozen = await explain(silence, { isFrozen: true });
  assert.match(problemRemedy(frozen), /restart -k \S+kube-apiserver-a:/);
  assert.doesNotMatch(problemText(await explain(silence, { count: 5 })), /restart|overloaded/);
  assert.doesNotMatch(problemText(await explain(NO_ETCD, { isFrozen: true })), /restart/);
});

Deno.test("findOverload() reports only an account with many slow reads", async () => {
  const find = (table: string, time = "2026-01-01T00:00:05Z") =>
    findOverload(async () => table, signal, { now: () => Date.parse(time) });
  const [problem] = await find(requests(199));
  assert.equal(problem?.code, "apiserver.overloaded");
  assert.match(problem?.detail ?? "", /199 of them from system:\w+:shop:app$/);
  assert.deepEqual(await find(requests(5)), []);
  assert.deepEqual(await find(requests(199), "2026-01-01T00:00:01Z"), []);
  assert.deepEqual(await find(requests(199).replaceAll("list", "create")), []);
  const ofScheduler = requests(199).replaceAll("serviceaccount:shop:app", "kube-scheduler");
  assert.deepEqual(await find(ofScheduler), []);
  assert.deepEqual(await findOverload(() => Promise.reject(new Error("refused")), signal), []);
});

Deno.test("findOverload() ignores rows that a client has written into the path of a request", async () => {
  const forged = requests(199).split("\n").slice(2).join("\n")
    .replaceAll("00:00:00Z", "00:00:00.5Z");
  const read = async (path: string) =>
    path.includes("includeRequestDetails") ? requests(1) + forged : requests(1);
  const clock = { now: () => Date.parse("2026-01-01T00:00:05Z") };
  assert.deepEqual(await findOverload(read, signal, clock), []);
});
