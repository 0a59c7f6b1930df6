import assert from "node:assert/strict";
import { kubernetesImages, type MachineConfig } from "$lib/config/mod.ts";
import { kubeletWarnings, type OpenKube, versionFault } from "./version_guard.ts";

type Versions = Partial<Record<keyof ReturnType<typeof kubernetesImages>, string>>;

function node(version: string, others: Versions = {}, type = "controlplane"): MachineConfig {
  const section = (name: keyof Versions) => ({
    image: kubernetesImages(others[name] ?? version)[name],
  });
  const names = ["apiServer", "controllerManager", "scheduler", "proxy"] as const;
  const cluster = Object.fromEntries(names.map((name) => [name, section(name)]));
  return { machine: { type, kubelet: section("kubelet") }, cluster } as unknown as MachineConfig;
}

function emulating(config: MachineConfig, values: Versions): MachineConfig {
  const copy = structuredClone(config);
  for (const [name, value] of Object.entries(values)) {
    Reflect.get(copy.cluster, name).extraArgs = { "emulated-version": value };
  }
  return copy;
}

/** Returns an API server 1.36.8 with these ConfigMaps. */
function kubeWith(...names: string[]): OpenKube {
  const kube = {
    find: <T>(_type: unknown, { name = "" }) =>
      Promise.resolve(names.includes(name) ? {} as T : undefined),
    version: () => Promise.resolve("v1.36.8"),
  };
  return () => Promise.resolve({ kube, [Symbol.dispose]() {} });
}

const DOWN: OpenKube = () => Promise.reject(new Error("no answer"));
const RECORDED = kubeWith("talos-kubernetes-1.37");

Deno.test("versionFault() refuses an API server two minor versions below the highest", async () => {
  assert.match(
    await versionFault(node("1.36.8"), node("1.35.4"), RECORDED) ?? "",
    /has run Kubernetes 1\.37.*as far as 1\.36.*kube-system\/talos-kubernetes-1\.37/,
  );
  assert.match(await versionFault(node("1.37.3"), node("1.35.4"), DOWN) ?? "", /as far as 1\.36$/);
  assert.equal(await versionFault(node("1.37.3"), node("1.36.8"), RECORDED), undefined);
  assert.equal(await versionFault(node("1.36.8"), node("1.35.4"), kubeWith()), undefined);
  assert.equal(await versionFault(node("1.36.8"), node("1.35.4"), DOWN), undefined);
});

Deno.test("versionFault() refuses a component that becomes newer than the API server", async () => {
  const skewed = node("1.36.8", { kubelet: "1.37.3" });
  assert.match(
    await versionFault(node("1.36.8"), skewed, DOWN) ?? "",
    /^machine\.kubelet\.image: Kubernetes 1\.37 is newer than the API server \(1\.36\)/,
  );
  const serverFirst = node("1.37.3", { apiServer: "1.36.8" });
  assert.match(await versionFault(node("1.37.3"), serverFirst, DOWN) ?? "", /scheduler\.image/);
  const upgrading = node("1.36.8", { apiServer: "1.37.3", proxy: "1.36.9" });
  assert.equal(await versionFault(node("1.36.8"), upgrading, DOWN), undefined);
});

Deno.test("versionFault() accepts other changes of a node that already breaks a rule", async () => {
  const skewed = node("1.35.4", { kubelet: "1.37.3" });
  assert.equal(await versionFault(skewed, skewed, RECORDED), undefined);
  const better = node("1.35.4", { apiServer: "1.36.8", kubelet: "1.37.3" });
  assert.equal(await versionFault(skewed, better, RECORDED), undefined);
});

Deno.test("versionFault() refuses the values of emulated-version that break a cluster", async () => {
  const running = node("1.37.3");
  const fault = async (values: Versions) =>
    await versionFault(running, emulating(running, values), DOWN) ?? "";
  const all = (value: string) => ({ apiServer: value, controllerManager: value, scheduler: value });
  assert.equal(await fault({ ...all("1.36"), scheduler: "kube=1.36" }), "");
  assert.equal(await fault({ apiServer: "1.37" }), "");
  assert.match(await fault({ apiServer: "1.36" }), /scheduler.* runs as Kubernetes 1\.37/);
  assert.match(await fault(all("1.36.2")), /includes a patch version; use "1\.36"/);
  assert.match(await fault(all("1.38")), /its image \(Kubernetes 1\.37\) is older/);
});

Deno.test("kubeletWarnings() warns if a worker's kubelet passes the API server", async () => {
  const worker = (version: string) => node(version, {}, "join");
  const warnings = (from: string, to: string, open = kubeWith()) =>
    kubeletWarnings(worker(from), worker(to), open);
  assert.match((await warnings("1.36.8", "1.37.3")).join(), /1\.37 is newer than the API server/);
  assert.deepEqual(await warnings("1.35.4", "1.36.8"), []);
  assert.deepEqual(await warnings("1.36.8", "1.37.3", DOWN), []);
  assert.equal(await versionFault(worker("1.36.8"), worker("1.37.3"), kubeWith()), undefined);
});
