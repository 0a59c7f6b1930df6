import assert from "node:assert/strict";
import { advice } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";
import { idleProgram } from "./idle_programs.ts";

/** Returns the problem of a scheduler whose lease `holder` has. Without one, the read fails. */
async function idleScheduler(isTrial: boolean, holder?: string) {
  const renewTime = new Date().toISOString();
  const spec = { holderIdentity: `${holder}_id`, renewTime, leaseDurationSeconds: 15 };
  const kube = {
    create: () => Promise.resolve({ status: { allowed: true } }),
    find: () => holder ? Promise.resolve({ spec }) : Promise.reject(new Error("timed out")),
    list: () => Promise.resolve({ items: ["cp1", "cp2"].map((name) => ({ metadata: { name } })) }),
  };
  const context = { kube, isTrial } as object as ProbeContext;
  const [problem] = await idleProgram(context, "pods.notScheduled", "idle");
  assert.ok(problem);
  return problem;
}

Deno.test("idleProgram() names the lease holder by its Node", async () => {
  const { detail, remedy } = await idleScheduler(false, "CP2.example.com");
  assert.equal(detail, "idle: the kube-scheduler on cp2 holds the leader lease");
  const container = "kube-system/kube-scheduler-cp2:kube-scheduler";
  const field = "cluster.scheduler";
  assert.deepEqual(remedy, advice("program.checkLeader", { node: "cp2", container, field }));
});

Deno.test("idleProgram() names the lease holder in a trial only if it is another node", async () => {
  assert.match(
    (await idleScheduler(true, "cp2")).detail,
    /on cp2 holds the leader lease, so check/,
  );
  assert.equal((await idleScheduler(true, Deno.hostname())).detail, "idle");
});

Deno.test("idleProgram() points to no node when the lease is unreadable", async () => {
  const args = { program: "kube-scheduler", field: "cluster.scheduler" };
  assert.deepEqual((await idleScheduler(false)).remedy, advice("program.findLeader", args));
});
