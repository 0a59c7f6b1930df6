import assert from "node:assert/strict";
import { currentConfig } from "../compatibility.ts";
import { generateConfig } from "../generate/configs.ts";
import { ETCD_VERSION, KUBERNETES_VERSION, kubernetesImages } from "../generate/images.ts";
import { createSecrets } from "../generate/secrets.ts";
import { parseConfig } from "../parse.ts";
import type { MachineConfig } from "../schema/document.ts";
import { knownFlags } from "../validate/program_rules.ts";
import etcd from "./etcd.ts";
import { lostSettings } from "./upgrade.ts";
import { configuredImages, etcdImageFor, oldEtcdFault } from "./versions.ts";

function configWith(kubelet: object, cluster: object = {}): MachineConfig {
  const { config, errors } = parseConfig(JSON.stringify({
    version: "v1alpha1",
    machine: { type: "controlplane", token: "a", kubelet },
    cluster: { controlPlane: { endpoint: "https://a:6443" }, ...cluster },
  }));
  assert.deepEqual(errors, []);
  return config!;
}

Deno.test("configuredImages() stays at 1.35.4 when no image has a newer version", () => {
  for (const image of [undefined, "", "ghcr.io/talos-systems/kubelet:v1.20.6"]) {
    const { config } = currentConfig(configWith({ image }));
    assert.deepEqual(configuredImages(config), kubernetesImages("1.35.4"));
  }
  for (const image of ["a/kubelet:latest", "a/kubelet:v1.35.9"]) {
    const expected = { ...kubernetesImages("1.35.4"), kubelet: image };
    assert.deepEqual(configuredImages(configWith({ image })), expected);
  }
});

Deno.test("configuredImages() gives components without an image the lowest named version", () => {
  const apiServer = { image: "a/kube-apiserver:v1.36.10" };
  const images = configuredImages(configWith({ image: "a/kubelet:v1.36.9-x" }, { apiServer }));
  assert.equal(images.scheduler, kubernetesImages("1.36.9").scheduler);
});

Deno.test("generateConfig() names the default version of Kubernetes", async () => {
  const secrets = await createSecrets({ now: new Date() });
  for (const kind of ["controlplane", "join"] as const) {
    const config = generateConfig(kind, { clusterName: "a", endpoint: "https://a:6443", secrets });
    assert.deepEqual(configuredImages(config), kubernetesImages(KUBERNETES_VERSION));
  }
});

Deno.test("currentConfig() leaves out a flag only if the version in the image has lost it", () => {
  const extraArgs = { containerd: "/run/a.sock" };
  const kept = (image?: string) =>
    currentConfig(configWith({ image, extraArgs })).config.machine.kubelet?.extraArgs;
  assert.deepEqual(kept(), extraArgs);
  assert.deepEqual(kept("a/kubelet:v1.36.0"), extraArgs);
  assert.deepEqual(kept("a/kubelet:v1.37.0"), {});
});

Deno.test("knownFlags refuses a feature gate that only a newer version has", () => {
  const extraArgs = { "feature-gates": "PodsAPI=true" };
  const errors = (
    image: string,
  ) => [...knownFlags.check(configWith({ image, extraArgs }), { mode: "metal" })];
  assert.match(errors("a/kubelet:v1.35.4")[0]!.message, /unknown feature gate/);
  assert.deepEqual(errors("a/kubelet:v1.37.0"), []);
});

Deno.test("lostSettings() names what has an effect now, but not with the next version", () => {
  const image = "a/kubelet:v1.36.8";
  const gates = (list: string) => ({ extraArgs: { "feature-gates": list } });
  const config = configWith({
    image,
    extraArgs: { "--containerd": "/run/a.sock", "network-plugin": "cni", "v": "2" },
    extraConfig: {
      featureGates: { PreventStaticPodAPIReferences: false, PLEGOnDemandRelist: false },
    },
  }, {
    apiServer: { extraArgs: { "runtime-config": "scheduling.k8s.io/v1alpha2=true" } },
    controllerManager: gates("NodeDeclaredFeatures=true,ServerSideApply=true"),
    scheduler: gates("NodeDeclaredFeatures=false"),
  });
  assert.deepEqual(lostSettings(config, "1.36.9"), []);
  assert.deepEqual(lostSettings(config, "1.37.3").map(({ path }) => `${path[1]} ${path.at(-1)}`), [
    "kubelet containerd",
    "apiServer runtime-config",
    "scheduler feature-gates",
    "kubelet PreventStaticPodAPIReferences",
    "kubelet PLEGOnDemandRelist",
  ]);
});

Deno.test("etcd.ts is generated for the default version", () => {
  assert.equal(etcd.version, ETCD_VERSION, "run mkimage/components/program_options.ts");
});

Deno.test("etcdImageFor() returns an image only for a supported minor version", () => {
  assert.equal(etcdImageFor("3.6.8"), `registry.k8s.io/etcd:${ETCD_VERSION}-0`);
  assert.match(etcdImageFor("3.7.3")!, /etcd:3\.7\./);
  for (const version of ["3.5.21", "3.8.0", ""]) assert.equal(etcdImageFor(version), undefined);
});

Deno.test("oldEtcdFault() compares only minor versions that are known", () => {
  const fault = (image: string, version?: string) => oldEtcdFault(image, { what: "it", version });
  assert.match(fault("etcd:v3.6.99", "3.7.0")!, /set "image: registry\.k8s\.io\/etcd:3\.7\./);
  assert.match(fault("etcd:v3.7.1", "3.10")!, /does not support etcd 3\.10$/);
  for (const image of ["etcd:v3.7.0", "etcd:latest", "etcd:1.0.0"]) {
    assert.equal(fault(image, "3.7.5"), undefined);
  }
  assert.equal(fault("etcd:v3.6.0"), undefined);
});

Deno.test("currentConfig() drops the flags that etcd 3.7 has removed, but only for 3.7", () => {
  const extraArgs = { "experimental-initial-corrupt-check": "true", "snapshot-count": "5000" };
  const flagsWith = (image: string) =>
    currentConfig(configWith({}, { etcd: { image, extraArgs } })).config.cluster.etcd?.extraArgs;
  assert.deepEqual(flagsWith("etcd:v3.6.17"), extraArgs);
  assert.deepEqual(flagsWith("etcd:v3.7.1"), { "snapshot-count": "5000" });
});
