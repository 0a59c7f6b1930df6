/** What the settings of Talos 1.x change in the files, pods and manifests of Kubernetes. */
// @isolated It changes the global BUILD.
import assert from "node:assert/strict";
import { parse } from "yaml";
import { applyPatch, currentConfig, parseConfig, parsePatch } from "$lib/config/mod.ts";
import type { ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { testConfig, testSecrets } from "../testing.ts";
import { controlPlaneConfigs } from "./control_plane/config.ts";
import { podOf } from "./control_plane/controllers.ts";
import { admissionConfig } from "./control_plane/policies.ts";
import { changesAssignments } from "./kubelet/service.ts";
import { kubeletPlan } from "./kubelet/plan.ts";
import { systemManifests } from "./manifests/cluster.ts";

const { text } = await testConfig();
const configOf = (patch: string) =>
  currentConfig(parseConfig(applyPatch(text, parsePatch(patch))).config!).config;
const kubeletOf = (patch: string) => kubeletPlan(configOf(patch), "a");
const kubeletFile = (patch: string) =>
  parse(kubeletOf(patch).files.at(-1)!.text, { version: "1.1" });
const planesOf = (patch: string) =>
  controlPlaneConfigs(configOf(patch), ["203.0.113.7", "10.0.0.2"]) as ControlPlaneConfigs;

function containerOf(name: Parameters<typeof podOf>[0], patch: string) {
  const { spec } = podOf(name, planesOf(patch)[name], { config: "1", secrets: "1" });
  return (spec as { containers: Record<string, unknown>[] }).containers[0]!;
}

Deno.test("kubeletPlan() merges extraConfig into the defaults, and keeps the types", () => {
  const file = kubeletFile(`machine: {kubelet: {extraConfig: {
    maxPods: 180, providerID: "on", serializeImagePulls: true, serverTLSBootstrap: true,
    systemReserved: {memory: 1Gi}, featureGates: {ServerSideApply: true, AllBeta: true}}}}`);
  assert.deepEqual([file.maxPods, file.providerID], [180, "on"]);
  assert.deepEqual(file.systemReserved, { pid: "1500", memory: "1Gi" });
  assert.deepEqual(file.featureGates, { AllBeta: true });
  assert.deepEqual([file.maxParallelImagePulls, file.serverTLSBootstrap], [undefined, undefined]);
});

Deno.test("kubeletPlan() prepares the static CPU manager of extraConfig", () => {
  const patch = "machine: {kubelet: {extraConfig: {cpuManagerPolicy: static}}}";
  assert.equal(kubeletFile(patch).systemReserved.cpu, "50m");
  assert.ok(changesAssignments(kubeletOf("machine: {}"), kubeletOf(patch)));
});

Deno.test("kubeletPlan() registers with each taint once, including that of its role", () => {
  const machine = `machine: {nodeTaints: {a: "b:NoSchedule", c: NoExecute},
    kubelet: {extraConfig: {registerWithTaints: [{key: c, effect: NoExecute}]}}}`;
  const own = [{ key: "a", value: "b", effect: "NoSchedule" }, { key: "c", effect: "NoExecute" }];
  const role = { key: "node-role.kubernetes.io/control-plane", effect: "NoSchedule" };
  assert.deepEqual(kubeletFile(machine).registerWithTaints, [role, ...own]);
  const schedulable = `${machine}\ncluster: {allowSchedulingOnControlPlanes: true}`;
  assert.deepEqual(kubeletFile(schedulable).registerWithTaints, own);
});

Deno.test("kubeletPlan() mounts the defaults for NFS, and changes with them", () => {
  const path = "/etc/nfsmount.conf";
  const planWith = (path: string) =>
    kubeletOf(`machine: {files: [{op: overwrite, path: ${path}, content: a}]}`);
  assert.ok(planWith(path).spec.mounts?.some(({ source }) => source === path));
  assert.notDeepEqual(planWith(path), kubeletOf("machine: {}"));
  assert.deepEqual(planWith("/var/other"), kubeletOf("machine: {}"));
});

Deno.test("externalCloudProvider sets the flags and adds the manifests", () => {
  const patch = "cluster: {externalCloudProvider: {enabled: true, manifests: ['https://a/b']}}";
  const flag = "--cloud-provider=external";
  assert.ok(kubeletOf(patch).spec.args?.includes(flag));
  assert.ok(String(containerOf("kube-controller-manager", patch).command).includes(flag));
  assert.equal(planesOf(patch)["extra-manifests"].extraManifests[0]?.url, "https://a/b");
});

Deno.test("the API server advertises the address in validSubnets", () => {
  const patch = "machine: {kubelet: {nodeIP: {validSubnets: [10.0.0.0/8]}}}";
  assert.match(String(containerOf("kube-apiserver", patch).command), /advertise-address=10.0.0.2/);
});

Deno.test("a static pod has the user's environment, and no request above its limit", () => {
  const { env, resources } = containerOf(
    "kube-scheduler",
    "cluster: {scheduler: {env: {A: $(B)}, resources: {limits: {cpu: 1, memory: 60M}}}}",
  );
  assert.deepEqual(env, [{ name: "A", value: "$$(B)" }]);
  assert.deepEqual(resources, { requests: { cpu: "10m" }, limits: { cpu: "1", memory: "60M" } });
});

Deno.test("admissionConfig() merges PodSecurity with the default, unless the list lacks it", () => {
  const configuration = { exemptions: { namespaces: ["a", "kube-system"] } };
  const [own] = parse(admissionConfig([{ name: "PodSecurity", configuration }])).plugins;
  assert.equal(own.configuration.defaults.enforce, "baseline");
  assert.deepEqual(own.configuration.exemptions.namespaces, ["kube-system", "a"]);
  assert.deepEqual(parse(admissionConfig([])).plugins, []);
});

const pluginsOf = (patch: string) =>
  parse(admissionConfig(planesOf(patch)["kube-apiserver"].admissionControl)).plugins;

Deno.test("a generated file enforces Pod Security until a patch removes admissionControl", () => {
  const [{ configuration }] = pluginsOf("machine: {}");
  assert.equal(configuration.defaults.enforce, "baseline");
  assert.deepEqual(configuration.exemptions.namespaces, ["kube-system"]);
  assert.deepEqual(pluginsOf("cluster: {apiServer: {admissionControl: {$patch: delete}}}"), []);
  assert.deepEqual(pluginsOf("[{op: remove, path: /cluster/apiServer/admissionControl}]"), []);
});

Deno.test("admissionConfig() adds no levels to a complete PodSecurityConfiguration", () => {
  const configuration = { kind: "PodSecurityConfiguration", defaults: { warn: "baseline" } };
  const [own] = parse(admissionConfig([{ name: "PodSecurity", configuration }])).plugins;
  assert.deepEqual(own.configuration.defaults, { warn: "baseline" });
});

Deno.test("systemManifests() has nothing of a disabled CoreDNS", async () => {
  const config = planesOf("cluster: {coreDNS: {disabled: true}}")["system-manifests"];
  assert.doesNotMatch(
    Object.keys(systemManifests(config, (await testSecrets()).root)).join(),
    /dns/,
  );
});

Deno.test("a part for containerd and trusted roots become files", () => {
  const { files } = configOf(`machine: {files: [
    {path: /etc/cri/conf.d/20-customization.part, op: overwrite, content: ""}]}
---
{apiVersion: v1alpha1, kind: TrustedRootsConfig, name: company, certificates: PEM}`).machine;
  assert.deepEqual(files?.map(({ op, path, content }) => [op, path, content]), [
    ["create", "/var/cri/conf.d/20-customization.toml", ""],
    ["append", "/etc/ssl/certs/ca-certificates.crt", "PEM"],
  ]);
});

Deno.test("parseConfig() refuses a value in extraConfig that contains itself", () => {
  const { errors } = parseConfig("machine: {kubelet: {extraConfig: {a: &a {b: *a}}}}\ncluster: {}");
  assert.ok(errors.length > 0);
});

Deno.test("kubeletPlan() passes the ID of a cloud only for a cloud provider, and not over the user's", () => {
  const flags = (patch: string) =>
    kubeletPlan(configOf(patch), "a", undefined, undefined, "hcloud://42").spec.args!
      .filter((flag) => flag.startsWith("--provider-id"));
  const external = "cluster: {externalCloudProvider: {enabled: true}}\n";
  assert.deepEqual(flags("machine: {}"), []);
  assert.deepEqual(flags(external), ["--provider-id=hcloud://42"]);
  assert.deepEqual(flags(`${external}machine: {kubelet: {extraConfig: {providerID: b}}}`), []);
});

Deno.test("kubeletPlan() has the digest of a release's kubelet, unless the file has one", () => {
  const name = "a.io/b/kubelet:v1.37.3";
  const [released, own] = ["ab", "cd"].map((byte) => `sha256:${byte.repeat(32)}`);
  const imageOf = (image: string) => kubeletOf(`machine: { kubelet: { image: "${image}" } }`).image;
  const kubelets = { "v1.37.3": released };
  Object.assign(globalThis, { BUILD: { imagePrefix: "a.io/b", kubelets } });
  try {
    assert.equal(imageOf(name), `${name}@${released}`);
    for (const image of [`${name}@${own}`, "a.io/c/kubelet:v1.37.3", "a.io/b/kubelet:v1.37.1"]) {
      assert.equal(imageOf(image), image);
    }
  } finally {
    Reflect.deleteProperty(globalThis, "BUILD");
  }
});
