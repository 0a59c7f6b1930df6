import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { type KubeEvent, memorySize, readList } from "$lib/kube/mod.ts";
import { Endpoint, KUBERNETES_ENDPOINT } from "$lib/resources/mod.ts";
import { putControlPlane } from "../../testing.ts";
import { HOUR_MS, node, NODES, NOW, requestOf } from "../testing/approval.ts";
import { KubeletApprovalController, type KubeletApprovalDeps } from "./kubelet_approval.ts";
import type { KnownNode, SigningRequest } from "./rules.ts";

/** An API server with nodes and certificate requests. */
function apiServer(requests: SigningRequest[], nodes: readonly KnownNode[]) {
  const approved: string[] = [];
  const read: string[] = [];
  const events = new TransformStream<KubeEvent, KubeEvent>();
  const writer = events.writable.getWriter();
  const isApproved = ({ metadata }: SigningRequest) => approved.includes(metadata.name);
  const api: ReturnType<KubeletApprovalDeps["open"]> = {
    table: (_type, page) => {
      const start = Number(page.continue ?? 0);
      const end = start + Number(page.limit);
      const items = requests.slice(start, end).map((request) => ({
        Name: request.metadata.name,
        SignerName: request.spec.signerName,
        Requestor: request.spec.username,
        Condition: isApproved(request) ? "Approved" : "Pending",
      }));
      const rest = end < requests.length ? { continue: String(end) } : {};
      return Promise.resolve({ items, metadata: { resourceVersion: "1", ...rest } });
    },
    find: (_type, { name = "" }) => {
      read.push(name);
      return Promise.resolve(requests.find(({ metadata }) => metadata.name === name) as never);
    },
    list: (type, _select, call) => {
      const items = type.plural === "nodes" ? nodes : [];
      return readList([new TextEncoder().encode(JSON.stringify({ items }))], call);
    },
    patch: (_type, { name = "", subresource }, patch) => {
      if (name === "csr-deleted") return Promise.reject(new Error("not found"));
      assert.equal(subresource, "approval");
      assert.match(
        JSON.stringify(patch),
        /"resourceVersion":"7".*"type":"Approved","status":"True"/,
      );
      approved.push(name);
      return Promise.resolve({} as never);
    },
    async *watch(_type, { signal }) {
      const reader = events.readable.getReader();
      const cancel = () => reader.cancel();
      signal.addEventListener("abort", cancel);
      const { value } = await reader.read();
      signal.removeEventListener("abort", cancel);
      reader.releaseLock();
      if (value) yield value;
    },
    [Symbol.dispose]: () => {},
  };
  return { api, approved, read, send: (event: KubeEvent) => writer.write(event) };
}

/** A clock whose sleep() never ends, so that no timer triggers the controller. */
const STOPPED = { ...systemClock, sleep: () => new Promise<void>(() => {}) };
const CLOCK = { now: () => NOW.getTime(), monotonic: () => 0 };
const NO_NAMES = { read: () => Promise.resolve([]), save: () => Promise.resolve() };

Deno.test("KubeletApprovalController approves requests with the bootstrap token, and saves the names of control planes", async () => {
  const own = await requestOf("own", { spec: { groups: ["system:nodes"] } });
  const names = ["deleted", "new", "running"];
  const items: SigningRequest[] = [...await Promise.all(names.map((name) => requestOf(name))), own];
  const saved: string[][] = [];
  const lines: string[] = [];
  const done = Promise.withResolvers<void>();
  const { api, approved } = apiServer(items, NODES);
  const controller = new KubeletApprovalController({
    open: () => api,
    controlPlanes: {
      read: () => Promise.resolve(saved.at(-1) ?? []),
      save(names) {
        saved.push([...names]);
        return Promise.reject(new Error("no space left on device"));
      },
    },
    clock: CLOCK,
    log(line) {
      lines.push(line);
      if (lines.length === 3) done.resolve();
    },
  });
  await using world = new ControllerHarness(controller);
  await putControlPlane(world);
  await done.promise;
  await world.settled();
  assert.deepEqual(approved, ["csr-new"]);
  assert.deepEqual([...new Set(saved[0])], [
    ...["master-1", "10.5.0.8"],
    ...["master-3", "master-3.example.com", "10.5.0.20"],
  ]);
  assert.equal(lines[0], "certificate request csr-deleted not approved: not found");
  assert.match(
    lines[2] ?? "",
    /^certificate request csr-running not approved: Node "running" already exists/,
  );
});

Deno.test("KubeletApprovalController lets a node join while another user sends many and large requests", async () => {
  const own = { username: "system:node:worker", usages: ["digital signature", "server auth"] };
  const spec = { ...own, signerName: "kubernetes.io/kubelet-serving" };
  const one = await requestOf("worker", { spec });
  const large = await requestOf("worker", { spec: { ...spec, request: "A".repeat(100_000) } });
  const flood = Array.from({ length: 1_000 }, (_, index) => ({
    ...(index < 10 ? large : one),
    metadata: { name: `csr-${index}`, resourceVersion: "7" },
  }));
  const joined = Promise.withResolvers<void>();
  const { api, approved, read } = apiServer([...flood, await requestOf("new")], NODES);
  const lines: string[] = [];
  const controller = new KubeletApprovalController({
    open: () => api,
    controlPlanes: NO_NAMES,
    clock: CLOCK,
    log(line) {
      lines.push(line);
      if (line === "certificate request csr-new: approved") joined.resolve();
    },
  });
  await using world = new ControllerHarness(controller, { clock: STOPPED });
  await putControlPlane(world);
  await joined.promise;
  await world.settled();
  assert.deepEqual(approved, ["csr-new"]);
  // At most 50 requests per user, plus the request of the new node.
  assert.equal(read.length, 51);
  const isLarge = (name: string) => Number(name.slice("csr-".length)) < 10;
  assert.equal(
    lines.filter((line) => line.endsWith("not approved: the request is larger than 64 KiB")).length,
    read.filter(isLarge).length,
  );
});

Deno.test("KubeletApprovalController approves a new request at once when no other one waits", async () => {
  const requests: SigningRequest[] = [];
  const { api, approved, send } = apiServer(requests, []);
  const joined = Promise.withResolvers<void>();
  const controller = new KubeletApprovalController({
    open: () => api,
    controlPlanes: NO_NAMES,
    clock: CLOCK,
    log: () => joined.resolve(),
  });
  await using world = new ControllerHarness(controller, { clock: STOPPED });
  await putControlPlane(world);
  await world.settled();
  requests.push(await requestOf("new"));
  const object = { apiVersion: "certificates.k8s.io/v1", kind: "CertificateSigningRequest" };
  await send({ type: "ADDED", object: { ...object, metadata: { name: "csr-new" } } });
  await joined.promise;
  assert.deepEqual(approved, ["csr-new"]);
});

Deno.test("KubeletApprovalController refuses the address of an API server that no node has", async () => {
  const username = "system:node:worker";
  const usages = ["digital signature", "server auth"];
  const signerName = "kubernetes.io/kubelet-serving";
  const request = await requestOf("worker", {
    sans: { ips: ["192.168.7.1"], dns: [] },
    spec: { signerName, username, usages },
  });
  const addresses = [{ type: "InternalIP", address: "192.168.7.1" }];
  const { api } = apiServer([request], [{ metadata: { name: "worker" }, status: { addresses } }]);
  const logged = Promise.withResolvers<string>();
  const controller = new KubeletApprovalController({
    open: () => api,
    controlPlanes: NO_NAMES,
    clock: CLOCK,
    log: logged.resolve,
  });
  await using world = new ControllerHarness(controller);
  await world.put(Endpoint, KUBERNETES_ENDPOINT, { addresses: ["192.168.7.1"] });
  await putControlPlane(world);
  assert.match(
    await logged.promise,
    /not approved: another node also uses the address 192\.168\.7\.1/,
  );
});

Deno.test("KubeletApprovalController reserves the name of a control plane for an hour after its Node was deleted", async () => {
  const { api, approved } = apiServer([await requestOf("master-9")], []);
  let monotonicMs = 0;
  const lines: string[] = [];
  const approval = Promise.withResolvers<void>();
  const controller = new KubeletApprovalController({
    open: () => api,
    // Saved before a reboot. The Node does not exist any more.
    controlPlanes: {
      read: () => Promise.resolve(monotonicMs === 0 ? ["master-9"] : []),
      save: () => Promise.resolve(void (monotonicMs += 59 * 60_000)),
    },
    // A time server sets the clock back by a year.
    clock: {
      now: () => NOW.getTime() - (monotonicMs === 0 ? 0 : 365 * 24 * HOUR_MS),
      monotonic: () => monotonicMs,
    },
    log(line) {
      lines.push(line);
      if (line.endsWith(": approved")) approval.resolve();
    },
  });
  const sleep = (ms: number, signal?: AbortSignal) => systemClock.sleep(ms / 1_000, signal);
  await using world = new ControllerHarness(controller, { clock: { ...systemClock, sleep } });
  await putControlPlane(world);
  await approval.promise;
  assert.deepEqual(approved, ["csr-master-9"]);
  assert.match(lines[0] ?? "", /"master-9" was a control plane node less than 60 minutes ago$/);
});

Deno.test("KubeletApprovalController logs why it cannot review requests only after repeated failures", async () => {
  const { api } = apiServer([], []);
  let calls = 0;
  api.table = () => Promise.reject(new Error(`no response ${++calls}`));
  const logged = Promise.withResolvers<string>();
  const controller = new KubeletApprovalController({
    open: () => api,
    controlPlanes: NO_NAMES,
    clock: CLOCK,
    log: logged.resolve,
  });
  const sleep = (ms: number, signal?: AbortSignal) => systemClock.sleep(ms / 1_000, signal);
  await using world = new ControllerHarness(controller, { clock: { ...systemClock, sleep } });
  await putControlPlane(world);
  assert.equal(
    await logged.promise,
    "Cannot review certificate requests, trying again: no response 12",
  );
});

Deno.test("KubeletApprovalController saves a control plane whose Node appears after its API server", async () => {
  const nodes: KnownNode[] = [];
  const saved = Promise.withResolvers<readonly string[]>();
  const controller = new KubeletApprovalController({
    open: () => apiServer([], nodes).api,
    controlPlanes: {
      ...NO_NAMES,
      save(names) {
        if (names.length > 0) saved.resolve(names);
        else nodes.push(...NODES);
        return Promise.resolve();
      },
    },
    clock: CLOCK,
    log: () => {},
  });
  // Only the short pauses end.
  const sleep = (ms: number, signal?: AbortSignal) =>
    ms < 30_000 ? systemClock.sleep(1, signal) : STOPPED.sleep();
  await using world = new ControllerHarness(controller, { clock: { ...systemClock, sleep } });
  await world.put(Endpoint, KUBERNETES_ENDPOINT, { addresses: ["10.5.0.8"] });
  await putControlPlane(world);
  assert.ok((await saved.promise).includes("10.5.0.8"));
});

Deno.test("KubeletApprovalController keeps little of a Node that a worker has padded", async () => {
  const padding = "x".repeat(300);
  const many = <T>(make: (index: number) => T) => Array.from({ length: 500 }, (_, at) => make(at));
  const map = Object.fromEntries(many((index) => [`key-${index}`, padding]));
  const { metadata, status } = node("padded", "True", HOUR_MS);
  const padded = {
    metadata: { ...metadata, labels: map, annotations: map },
    status: {
      addresses: [...status!.addresses!, ...many(() => ({ type: "Hostname", address: padding }))],
      conditions: [...status!.conditions!, ...many(() => ({ type: "Ready", status: padding }))],
      images: many(() => ({ names: [padding] })),
    },
  };
  const listed = Promise.withResolvers<readonly KnownNode[]>();
  const controller = new KubeletApprovalController({
    open: () => apiServer([], [padded]).api,
    controlPlanes: NO_NAMES,
    knownNodes: {
      update(nodes) {
        listed.resolve(nodes);
        return Promise.resolve([]);
      },
    },
    clock: CLOCK,
    log: () => {},
  });
  await using world = new ControllerHarness(controller, { clock: STOPPED });
  await putControlPlane(world);
  const [kept] = await listed.promise;
  assert.ok(memorySize(kept) < 2_000, `${memorySize(kept)} bytes`);
  assert.deepEqual(kept?.status?.addresses, status?.addresses);
  assert.deepEqual(kept?.status?.conditions, status?.conditions);
});
