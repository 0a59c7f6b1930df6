import assert from "node:assert/strict";
import { applyOverrides, type MachineConfig } from "$lib/config/mod.ts";
import type { KubeClient, PodSpec, ResourceType } from "$lib/kube/mod.ts";
import { SkippedObjects } from "$lib/workloads/mod.ts";
import { testPod } from "$lib/workloads/testing.ts";
import { impactOn, readNeeds, staticNeeds } from "./pod_needs.ts";
import { findRemovals } from "./removals.ts";

const OBJECTS: Readonly<Record<string, object>> = {
  persistentvolumeclaims: { spec: { volumeName: "pv" } },
  persistentvolumes: { spec: { local: { path: "/var/mnt/data/pv" } } },
  runtimeclasses: { metadata: { name: "sandbox" }, handler: "runsc" },
};

function config(machine: object, cluster = {}): MachineConfig {
  return { machine: { type: "controlplane", ...machine }, cluster } as MachineConfig;
}

/** Returns the harms and the warnings for one pod, without its name. */
async function impact(
  before: object,
  after: object,
  spec: PodSpec,
  more: Record<string, object> = {},
) {
  const objects: Record<string, object> = { ...OBJECTS, pods: testPod({ spec }), ...more };
  const kube = {
    list: ({ plural }: ResourceType) =>
      Promise.resolve({ metadata: {}, items: [objects[plural] ?? []].flat() }),
    find: ({ plural }: ResourceType) => Promise.resolve(objects[plural]),
  } as unknown as KubeClient;
  const removals = findRemovals(config(before), config(after));
  if (!removals) return "";
  const pods = await readNeeds(kube, "w1", removals, new AbortController().signal);
  return impactOn(pods, removals)
    .flatMap(({ message, override }) => override?.warnings ?? `warning: ${message}`).join()
    .replace("pod shop/web-abc-1 ", "");
}

function mounts(path: string, { type = "", subPath = "" } = {}): PodSpec {
  return {
    volumes: [{ name: "v", hostPath: { path, type } }],
    containers: [{ name: "web", volumeMounts: [{ name: "v", subPath }] }],
  };
}

const file = (path: string, op = "create", content = "") => ({ files: [{ path, op, content }] });
const FILE = file("/var/agent/a.conf");

Deno.test("impactOn() names a pod that mounts a deleted file, in any spelling", async () => {
  const harm = "mounts /var/agent/a.conf, which this change deletes";
  assert.equal(await impact(FILE, {}, mounts("/var/agent/a.conf")), harm);
  assert.equal(await impact(FILE, file("/var/agent/b.conf"), mounts("/var//agent/a.conf/")), harm);
  assert.equal(await impact(FILE, {}, mounts("/var", { subPath: "agent/a.conf" })), harm);
  const profile = {
    securityContext: { seccompProfile: { type: "Localhost", localhostProfile: "p" } },
  };
  assert.match(await impact(file("/var/lib/kubelet/seccomp/p"), {}, profile), /^uses \/var\/lib/);
});

Deno.test("impactOn() has no harm for a file that stays, or whose directory is mounted", async () => {
  const pod = mounts("/var/agent/a.conf");
  assert.equal(await impact(FILE, file("/var/agent/a.conf", "create", "new"), pod), "");
  assert.equal(await impact(file("/etc/hosts", "append"), {}, mounts("/etc/hosts")), "");
  assert.equal(await impact(FILE, {}, { volumes: pod.volumes ?? [] }), "");
  assert.equal(await impact(FILE, {}, mounts("/var")), "");
  assert.match(
    await impact(FILE, {}, mounts("/var/agent")),
    /^warning: mounts the directory containing/,
  );
});

Deno.test("readNeeds() leaves out exempt, ended and static pods", async () => {
  const spec = mounts("/var/agent/a.conf");
  const mirror = { annotations: { "kubernetes.io/config.mirror": "1" } };
  const cases = [
    { namespaces: { metadata: { name: "shop" } } },
    { pods: testPod({ spec, status: { phase: "Succeeded" } }) },
    { pods: testPod({ spec, metadata: mirror }) },
  ] as Record<string, object>[];
  for (const more of cases) assert.equal(await impact(FILE, {}, spec, more), "");
});

Deno.test("staticNeeds() lists the paths of the static pods that a configuration keeps", () => {
  const pods = [JSON.stringify({ metadata: { name: "a" }, spec: mounts("/var/agent/a.conf") })];
  const apiServer = { extraVolumes: [{ hostPath: "/var/agent/a.conf" }] };
  const next = config({ pods }, { apiServer });
  const results = impactOn(staticNeeds(next), findRemovals(config(FILE), next)!);
  assert.deepEqual(applyOverrides(results, { skipWorkloadCheck: true }).warnings, [
    "static pod a mounts /var/agent/a.conf, which this change deletes",
    "static pod kube-apiserver mounts /var/agent/a.conf, which this change deletes",
  ]);
});

Deno.test("impactOn() only warns about pods that could not be checked", () => {
  const skipped = new SkippedObjects();
  skipped.addIncomplete("evil", "Pods in evil", "too large");
  const results = impactOn([], findRemovals(config(FILE), config({}))!, skipped.list());
  const { warnings, refusals } = applyOverrides(results, {});
  assert.match(warnings.join(), /^not fully checked: .*Pods in evil/);
  assert.deepEqual(refusals, []);
});

Deno.test("impactOn() names a pod with a host path or a claim on a removed volume", async () => {
  const volume = { volumes: { user: { data: {} } } };
  const disk = { disks: [{ partitions: [{ mountpoint: "/var/mnt/data/" }] }] };
  const claim = {
    ...mounts(""),
    volumes: [{ name: "v", persistentVolumeClaim: { claimName: "c" } }],
  };
  const harm = "uses the volume at /var/mnt/data, which this change unmounts";
  assert.equal(await impact(volume, {}, mounts("/var/mnt/data/db")), harm);
  assert.equal(await impact(disk, {}, claim), harm);
  assert.equal(await impact(disk, volume, claim), "");
  const directory = { volumes: { user: { data: { volumeType: "directory" } } } };
  assert.equal(await impact(directory, {}, claim), "");
  assert.equal(await impact(volume, {}, mounts("/var/mnt/database")), "");
  assert.equal(await impact(volume, {}, mounts("/var/mnt")), "");
});

Deno.test("impactOn() names a pod for a removed extraMount only if the kubelet needs it", async () => {
  const extra = (destination: string, source = destination) => (
    { kubelet: { extraMounts: [{ destination, source, type: "bind", options: ["bind"] }] } }
  );
  const typed = (path: string) => mounts(path, { type: "Directory" });
  assert.match(
    await impact(extra("/usr/local/a"), {}, typed("/usr/local/a")),
    /^needs \/usr\/local\/a/,
  );
  assert.match(
    await impact(extra("/var/a", "/var/b"), {}, mounts("/var/a", { subPath: "x" })),
    /^needs/,
  );
  assert.equal(await impact(extra("/usr/local/a"), {}, mounts("/usr/local/a")), "");
  assert.equal(await impact(extra("/usr/local/a"), extra("/usr/local"), typed("/usr/local/a")), "");
  assert.equal(await impact(extra("/var/a"), {}, mounts("/var/a", { subPath: "x" })), "");
});

Deno.test("impactOn() names a pod with an unsafe sysctl that is no longer allowed", async () => {
  const flag = (list: string) => ({ kubelet: { extraArgs: { "allowed-unsafe-sysctls": list } } });
  const field = { kubelet: { extraConfig: { allowedUnsafeSysctls: ["net.core.*"] } } };
  const sets = (name: string) => ({ securityContext: { sysctls: [{ name }] } });
  assert.equal(
    await impact(field, {}, sets("net/core/somaxconn")),
    "sets the sysctl net.core.*, which this change no longer allows",
  );
  assert.equal(await impact(field, flag("a.b,net.core.somaxconn"), sets("net.core.somaxconn")), "");
  assert.equal(await impact(flag("net.*"), {}, sets("net.ipv4.tcp_syncookies")), "");
});

Deno.test("impactOn() names a pod whose runtime handler is removed", async () => {
  const table = '[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runsc]';
  const runtime = (name: string) => file(`/var/cri/conf.d/${name}.toml`, "create", table);
  const pod = { runtimeClassName: "sandbox" };
  assert.match(await impact(runtime("a"), {}, pod), /^uses the runtime runsc, which this change/);
  assert.equal(await impact(runtime("a"), runtime("b"), pod), "");
  assert.equal(await impact(runtime("a"), {}, {}), "");
});
