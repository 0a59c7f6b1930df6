/** Tests with a real API server that one tenant's objects harm no step for the whole cluster. */
// @size ci
import assert from "node:assert/strict";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { inspectCertificate } from "$lib/pki/mod.ts";
import { skippedText, workloadId } from "$lib/workloads/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { drain } from "../../cmd/machined/kubernetes/node/drain.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { readerTargets, WorkloadReader } from "../../cmd/machined/kubernetes/workload_reader.ts";
import { putControlPlane } from "../../cmd/machined/testing.ts";
import { renewSecretTokens } from "../../cmd/talosctl/rotation/tokens.ts";
import { ROOT } from "../../mkimage/paths.ts";
import {
  BRACKETS_DEPLOYMENT,
  bracketsPod,
  createTenant,
  IMMUTABLE_TOKEN,
  LONG_EVENT,
  LONG_SELECTOR_DEPLOYMENT,
  TENANT,
} from "../support/hostile_objects.ts";

const { signal } = new AbortController();
const NODE = "worker-1";
const OWNER = { apiVersion: "apps/v1", kind: "ReplicaSet", name: "owner", uid: "1" };

/** Returns a reader with the real process. The first of its two API servers is down. */
async function startReader(plane: RealControlPlane) {
  await using world = new ControllerHarness([]);
  await putControlPlane(world);
  const [own, other] = await readerTargets(world.state, () => plane.api.url)();
  const children: Deno.ChildProcess[] = [];
  const launch = () => {
    const args = ["run", "-A", "--no-check", `${ROOT}/cmd/node/main.ts`, "workloads"];
    const pipes = { stdin: "piped", stdout: "piped", stderr: "piped" } as const;
    children.push(new Deno.Command(Deno.execPath(), { args, ...pipes }).spawn());
    return Promise.resolve(children.at(-1)!);
  };
  const targets = () => Promise.resolve([{ ...own!, url: "https://127.0.0.1:1" }, other!]);
  const deps = { launcher: { launch }, targets, log: assert.fail };
  return {
    reader: new WorkloadReader(deps, { idleMs: 3_000, killMs: 120_000 }),
    target: own!,
    [Symbol.asyncDispose]: async () =>
      void await Promise.all(children.map((child) => child.status)),
  };
}

async function listWorkloads(reader: WorkloadReader, withExempt = false) {
  const { input, output } = ClusterService.method.workloads;
  const request = create(input, { reasons: true, restarts: true, withExempt });
  const response = await reader.call("workloads", toBinary(input, request), signal);
  return fromBinary(output, response).messages[0]!;
}

/** Creates a pod that has no room in etcd for another condition. */
async function createFullPod(kube: KubeClient): Promise<void> {
  const podOf = (length: number) => ({
    metadata: { name: "full", ownerReferences: [OWNER] },
    spec: { nodeName: NODE, containers: [{ name: "c", image: "a", args: ["a".repeat(length)] }] },
  });
  // etcd accepts 1.5 MiB, and the rest of the pod has less than 4 KiB.
  for (let length = 1.5 * 2 ** 20 - 500;; length -= 50) {
    try {
      return void await kube.create(TYPES.pods, { namespace: TENANT }, podOf(length));
    } catch (error) {
      assert.match(`${error}`, /too large/);
    }
  }
}

testsWith("etcd", "kube-apiserver")("the objects of a hostile tenant", async (test) => {
  await using plane = await RealControlPlane.start();
  using kube = plane.client();
  await createTenant(kube, [
    LONG_EVENT,
    BRACKETS_DEPLOYMENT,
    LONG_SELECTOR_DEPLOYMENT,
    bracketsPod(NODE),
    IMMUTABLE_TOKEN,
  ]);
  await kube.create(TYPES.deployments, { namespace: "default" }, LONG_SELECTOR_DEPLOYMENT.object);
  await using started = await startReader(plane);
  const { reader, target } = started;

  await test.step("the process workloads gets a certificate for ten minutes, and no CA key", () => {
    const { notAfter } = inspectCertificate(target.client!.crt);
    assert.ok(notAfter.getTime() <= Date.now() + 10 * 60_000);
    assert.ok(!JSON.stringify(target).includes(JSON.stringify(plane.sources.root.ca.key)));
  });

  await test.step("it lists and explains all workloads, in spite of their long values", async () => {
    const { workloads, skipped } = await listWorkloads(reader);
    assert.deepEqual(workloads.map((workload) => [workloadId(workload), workload.failing.length]), [
      ["Deployment default/long-selector", 1],
      ["Deployment evil/brackets", 0],
      ["Deployment evil/long-selector", 1],
    ]);
    assert.deepEqual(skipped.map(skippedText), []);
  });

  await test.step("it evaluates waitFor on whole objects", async () => {
    const { input, output } = ClusterService.method.condition;
    const faultOf = async (size: number) => {
      const request = create(input, {
        apiVersion: "v1",
        kind: "Pod",
        expression: `size(object.spec.containers[0].env[0].value) == ${size}`,
      });
      const response = await reader.call("condition", toBinary(input, request), signal);
      return fromBinary(output, response).messages[0]!.fault;
    };
    assert.equal(await faultOf(1_000_001), "");
    assert.match(await faultOf(1), /^Pod evil\/on-worker-1 does not satisfy/);
  });

  await test.step("it leaves out an exempt namespace, unless it is asked for it", async () => {
    const labels = { "talos.dev/workload-check": "false" };
    await kube.patch(TYPES.namespaces, { name: TENANT }, { metadata: { labels } });
    const { workloads, skipped } = await listWorkloads(reader);
    assert.deepEqual([workloads.map(({ namespace }) => namespace), skipped], [["default"], []]);
    assert.equal((await listWorkloads(reader, true)).workloads.length, 3);
  });

  await test.step("it says that Kubernetes is down only if no API server is ready", async () => {
    const invalid = reader.call("workloads", Uint8Array.of(0xff), signal);
    await assert.rejects(invalid, { code: Code.Aborted });
    await plane.withoutApi(() => assert.rejects(listWorkloads(reader), { code: Code.Unavailable }));
  });

  await test.step("drain() evicts a large pod, and names one that cannot be evicted", async () => {
    const place = { namespace: TENANT, name: `on-${NODE}` };
    await kube.patch(TYPES.pods, place, { metadata: { ownerReferences: [OWNER] } });
    await createFullPod(kube);
    const lines: string[] = [];
    const over = new AbortController();
    const onAllowed = () => over.abort(new Error("allowed"));
    const log = (line: string) => void lines.push(line);
    const options = { evicts: true, toleranceMs: 0, onAllowed, log, signal: over.signal };
    await assert.rejects(drain(kube, NODE, options), /allowed$/);
    assert.deepEqual(lines, [
      "pod evil/full is too large to evict and will be stopped when the node shuts down",
      "evicted evil/on-worker-1",
    ]);
    assert.ok((await kube.find<KubeObject>(TYPES.pods, place))?.metadata["deletionTimestamp"]);
  });

  await test.step("a rotation names the Secrets that get no new token, and goes on", async () => {
    const metadata = { name: "empty", annotations: { "kubernetes.io/service-account.name": "a" } };
    const type = "kubernetes.io/service-account-token";
    await kube.create(TYPES.secrets, { namespace: TENANT }, { metadata, type });
    let nowMs = 0;
    const sleep = async () => void (nowMs += 30_000);
    const clock: Clock = { ...systemClock, monotonic: () => nowMs, sleep };
    const lines: string[] = [];
    const options = { clock, signal, timeoutMs: 600_000, say: (line: string) => lines.push(line) };
    const former = Uint8Array.fromBase64("b".repeat(43)).toBase64();
    assert.ok(await renewSecretTokens((work) => work(kube), [former], options));
    assert.deepEqual(lines.filter((line) => line.startsWith("warning")), [
      "warning: Secret evil/token did not get a new token and must be recreated: it is immutable",
      "warning: Secret evil/empty did not get a new token and must be recreated: " +
      "no token was issued within 2m0s",
    ]);
  });
});
