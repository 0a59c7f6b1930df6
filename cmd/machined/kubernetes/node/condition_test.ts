// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { pollUntil } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { KubeClient, type KubeNode, TYPES } from "$lib/kube/mod.ts";
import { issueClientLeaf, NO_SANS } from "$lib/pki/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { RealControlPlane } from "../testing.ts";
import { NodeCondition } from "./condition.ts";

const NAME = "worker";
const FOREIGN_TEXT = "written; by a pod";

testsWith("etcd", "kube-apiserver")("NodeCondition with the rights of a kubelet", async (test) => {
  await using plane = await RealControlPlane.start();
  const subject = { commonName: `system:node:${NAME}`, organization: ["system:nodes"] };
  const leaf = { subject, sans: NO_SANS, now: new Date(), lifetimeMs: 3_600_000 };
  const client = await issueClientLeaf({ ...leaf, ca: plane.sources.root.ca });
  using kube = new KubeClient({ ...plane.api, client });
  const status = { conditions: [{ type: "Ready", status: "True", reason: "KubeletReady" }] };
  await kube.create(TYPES.nodes, {}, { metadata: { name: NAME }, status });

  let writes = 0;
  const connect = async () => {
    writes++;
    return { kube, node: NAME, [Symbol.dispose]() {} };
  };
  const condition = new NodeCondition(connect);
  await using world = new ControllerHarness(condition.controller());
  const readNode = async () => (await kube.find<KubeNode>(TYPES.nodes, { name: NAME }))!;
  const report = (code: ProblemCode, startedMs = performance.now()) =>
    world.put(ProblemResource, code, {
      code,
      subject: FOREIGN_TEXT,
      detail: FOREIGN_TEXT,
      startedMs,
    });
  /** Waits until the Node has the kubelet's condition, and otherwise only these reasons. */
  async function untilShown(...codes: ProblemCode[]): Promise<void> {
    const expected = ["KubeletReady", ...codes].toSorted().join();
    const reasons = async () =>
      (await readNode()).status?.conditions?.map(({ reason }) => reason).toSorted().join();
    await pollUntil(async () => await reasons() === expected, { pauseMs: 50, limitMs: 20_000 });
    assert.equal(await reasons(), expected, world.lines.join("\n"));
    await world.settled();
  }

  await test.step("writes nothing for a minor problem or a new one", async () => {
    condition.observe(await readNode());
    await report("hardware.noDriver");
    await report("addon.notReady");
    await world.settled();
    assert.equal(writes, 0);
    await world.remove(ProblemResource, "addon.notReady");
  });

  await test.step("shows a problem after its grace period, without foreign text", async () => {
    const { graceMs, summary } = PROBLEM_TYPES["pods.staleServices"];
    await report("pods.staleServices", performance.now() - graceMs + 500);
    await untilShown("pods.staleServices");
    const text = JSON.stringify(await readNode());
    assert.ok(text.includes(summary));
    assert.ok(!text.includes(FOREIGN_TEXT));
  });

  await test.step("writes again only when the root cause changes", async () => {
    await report("pods.noService");
    await untilShown("pods.noService");
    await report("pods.noDns");
    condition.observe(await readNode());
    await world.settled();
    assert.equal(writes, 2);
  });

  await test.step("removes the condition of an earlier boot", async () => {
    const afterBoot = new NodeCondition(connect);
    await using _world = new ControllerHarness(afterBoot.controller());
    afterBoot.observe(await readNode());
    await untilShown();
  });

  await test.step("sets a condition again that another client has removed", async () => {
    condition.observe(await readNode());
    await untilShown("pods.noService");
  });

  await test.step("removes the condition when the problems have ended", async () => {
    for (const id of ["pods.noDns", "pods.staleServices", "pods.noService"]) {
      await world.remove(ProblemResource, id);
    }
    await untilShown();
  });
});
