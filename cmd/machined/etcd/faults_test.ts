import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { checkHealth, memberStatus } from "$lib/etcd/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { LogStore } from "$lib/service/mod.ts";
import type { ContainerHost, NodeContainer } from "../containers/containers.ts";
import { NO_LEADER, readFault, runMember } from "./faults.ts";
import { checkMember } from "./service.ts";

const REPORT = { preparing() {}, running() {}, stopping() {} };

/**
 * Runs an etcd that prints these lines and exits. Returns the code and the error of the service.
 */
async function errorAfter(...lines: string[]): Promise<string> {
  const logs = new LogStore();
  const run = runMember({} as ContainerHost, logs, {} as NodeContainer, (_host, watched) => () => {
    for (const line of lines) watched.writer("etcd")(line);
    return Promise.reject(new Error("container etcd exited with code 0"));
  });
  const error = await run(new AbortController().signal, REPORT).catch((error: Error) => error);
  assert.equal(new TextDecoder().decode(logs.tail("etcd")), lines.map((l) => `${l}\n`).join(""));
  return `${problemIn(error)?.code ?? "unknown"}: ${error?.message}`;
}

Deno.test("runMember() reports that the cluster has removed the member", async () => {
  assert.equal(
    await errorAfter("stopped remote peer"),
    "unknown: container etcd exited with code 0",
  );
  assert.match(
    await errorAfter(
      '{"msg":"server error","error":"the member has been permanently removed from the cluster"}',
      '{"msg":"stopped remote peer"}',
    ),
    /^etcd.removed: this etcd member was removed .* "talosctl reset .* EPHEMERAL"$/,
  );
});

Deno.test("runMember() names the port if etcd cannot reach the members that it joins", async () => {
  const line =
    '{"msg":"discovery failed","error":"cannot fetch cluster info from peer urls: could not"}';
  assert.match(
    await errorAfter(line),
    /^etcd.peersUnreachable: no other etcd member is responding on port 2380; open the etcd/,
  );
});

Deno.test("readFault() distinguishes a lost majority from slow disks", () => {
  const error = new Error("request timed out");
  assert.match(readFault(error, "0").message, /^request timed out; more than half of the etcd/);
  assert.match(
    readFault(error, "12").message,
    /^request timed out; the control plane nodes' disks or network/,
  );
  assert.equal(problemIn(readFault(error, "12"))?.code, "etcd.slow");
});

testsWith("etcd")(
  "checkMember() reports a lost quorum before the health check times out",
  async () => {
    await using cluster = await TestEtcd.make();
    const first = await cluster.start({ name: "a" });
    await cluster.healthy(first);
    await (await cluster.join("b", [first])).stop();
    const local = () => Promise.resolve(cluster.client(first));
    const access = { local, at: local, others: () => Promise.resolve([]) };
    for (;;) {
      using etcd = await local();
      if ((await memberStatus(etcd)).leader === NO_LEADER) break;
      await systemClock.sleep(200);
    }
    // A read waits for the one before it, such as that of an API server, and each for seven
    // seconds.
    using other = await local();
    const earlier = checkHealth(other).catch(() => {});
    await systemClock.sleep(200);
    const signal = AbortSignal.timeout(12_000);
    const error = await checkMember(access, signal, ["10.5.0.7"]).catch((error: unknown) => error);
    await earlier;
    assert.deepEqual([problemIn(error)?.code, signal.aborted], ["etcd.noQuorum", false]);
    assert.match(String(error), /etcd still lists the old one \(https?:.*etcd recover/);
  },
);
