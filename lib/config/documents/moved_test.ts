import assert from "node:assert/strict";
import { configDiff } from "../secrets.ts";
import { merged } from "../edit/merge.ts";
import { applyPatch, parsePatch } from "../edit/patch.ts";
import { createSecrets } from "../generate/secrets.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "../validate/validate.ts";
import { COMPONENT_KINDS } from "./components.ts";
import { KEY_KINDS } from "./keys.ts";
import { KUBERNETES_KINDS } from "./kubernetes.ts";
import { SYSTEM_KINDS } from "./system.ts";
import { type Documents, encryptedBy, fileOf114, fileWith, ROLE } from "./testing.ts";

const endpoint = "https://10.0.0.1:6443";

/**
 * Returns the model of a control plane. `fields` has values of the main document by their paths.
 */
function modelOf(fields: object, documents: Documents = []) {
  const main = Object.entries(fields).reduce<unknown>(
    (all, [path, value]) =>
      merged(all, path.split(".").reduceRight((inner, key) => ({ [key]: inner }), value), ""),
    { machine: { type: "controlplane" }, cluster: {} },
  );
  const { config, errors, unsupported } = parseConfig(fileWith(main as object, documents));
  assert.deepEqual([errors, unsupported], [[], []]);
  return config;
}

const pod = {
  image: "a",
  extraArgs: { v: "2" },
  env: { A: "" },
  resources: { limits: { cpu: 1 } },
};
const free = { a: [{ b: 1 }], c: [] };
const subnets = { dnsDomain: "a", podSubnets: ["10.1.0.0/16"], serviceSubnets: ["10.2.0.0/16"] };
const kubelet = { image: "a", clusterDNS: ["::1"], defaultRuntimeSeccompProfileEnabled: false };
const address = { nodeIP: { validSubnets: ["10.0.0.0/8"] }, registerWithFQDN: true };
const access = { allowedRoles: ["os:reader"], allowedKubernetesNamespaces: ["a"] };
const service = { environment: ["A=b"], configFiles: [{ content: "c", mountPath: "/etc/d" }] };
const cas = { issuingCA: { cert: "A\n", key: "K\n" }, acceptedCAs: ["B"] };
const key = (name: string) => ({ keys: [{ name, secret: `hidden-${name}` }] });
const disk = (match: string) => ({ diskSelector: { match } });

/** Each kind, its fields, and the same in the main document. */
const SAME: readonly (readonly [string, object, object])[] = [
  ["KubeCluster", { clusterName: "a", endpoint }, {
    cluster: { clusterName: "a", controlPlane: { endpoint } },
    "machine.features.kubePrism.enabled": false,
  }],
  ["KubePrism", { port: 7 }, { "machine.features.kubePrism": { enabled: true, port: 7 } }],
  ["KubeNetwork", { ...subnets, nodeCIDRMaskSizeIPv4: 25 }, {
    "cluster.network": { ...subnets, cni: { name: "none" } },
    "cluster.controllerManager.extraArgs.node-cidr-mask-size-ipv4": 25,
  }],
  ["KubeFlannelCNI", { backendType: "vxlan", extraArgs: ["-v"] }, {
    "cluster.network.cni": { name: "flannel", flannel: { extraArgs: ["-v"] } },
  }],
  ["KubeFlannelCNI", { kubeNetworkPoliciesEnabled: true }, {
    "cluster.network.cni": { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: true } },
  }],
  ["KubeNode", { ...address, labels: { [ROLE]: "", "a.b/c": "" }, annotations: { d: "e" } }, {
    machine: { kubelet: address, nodeLabels: { "a.b/c": "" }, nodeAnnotations: { d: "e" } },
    "cluster.allowSchedulingOnControlPlanes": true,
  }],
  ["KubeNode", { taints: { [ROLE]: "NoSchedule", a: "NoExecute" } }, {
    "machine.nodeTaints.a": "NoExecute",
  }],
  ["Kubelet", { ...kubelet, config: free, extraArgs: { "node-labels": ["a=b", "c=d"] } }, {
    "machine.kubelet": { ...kubelet, extraConfig: free, extraArgs: { "node-labels": "a=b,c=d" } },
  }],
  ["KubeTalosAPIAccess", access, {
    "machine.features.kubernetesTalosAPIAccess": { ...access, enabled: true },
  }],
  ["KubeStaticPod", { name: "a", pod: free }, { "machine.pods": [free] }],
  ["KubeInlineManifest", { name: "a", manifest: "b" }, {
    "cluster.inlineManifests": [{ name: "a", contents: "b" }],
  }],
  ["KubeExternalManifest", { name: "a", url: endpoint, headers: { A: "b" } }, {
    cluster: { extraManifests: [endpoint], extraManifestHeaders: { A: "b" } },
  }],
  ["KubeAPIServer", { ...pod, apiPort: 443, certExtraSANs: ["a"] }, {
    cluster: { apiServer: { ...pod, certSANs: ["a"] }, controlPlane: { localAPIServerPort: 443 } },
  }],
  ["KubeAdmissionControl", { name: "a", configuration: free }, {
    "cluster.apiServer.admissionControl": [{ name: "a", configuration: free }],
  }],
  ["KubeAuditPolicy", { configuration: free }, { "cluster.apiServer.auditPolicy": free }],
  ["KubeAuthentication", { configuration: free }, { "cluster.apiServer.authentication": free }],
  ["KubeAuthorizer", { name: "a", type: "RBAC" }, {}],
  ["KubeControllerManager", { ...pod, enabled: true }, { "cluster.controllerManager": pod }],
  ["KubeScheduler", { ...pod, config: free }, { "cluster.scheduler": { ...pod, config: free } }],
  ["KubeProxy", { enabled: false, image: "a", mode: "ipvs", config: { metricsBindAddress: "b" } }, {
    "cluster.proxy": { disabled: true, image: "a", mode: "ipvs" },
    "cluster.proxy.extraArgs.metrics-bind-address": "b",
  }],
  ["KubeCoreDNS", { enabled: false, image: "a" }, {
    "cluster.coreDNS": { disabled: true, image: "a" },
  }],
  ["KubeAPIServerCA", cas, {
    cluster: { ca: { crt: btoa("A\n"), key: btoa("K\n") }, acceptedCAs: [{ crt: btoa("B") }] },
  }],
  ["KubeAPIServerCA", { acceptedCAs: ["A"] }, { "cluster.ca.crt": btoa("A") }],
  ["KubeAggregatorCA", cas, { "cluster.aggregatorCA": { crt: btoa("A\nB\n"), key: btoa("K\n") } }],
  ["KubeServiceAccount", {
    issuer: { privateKey: "K", issuerURL: "a" },
    accepted: { publicKeys: ["P"], issuers: ["b"], audiences: ["c", "d"] },
  }, {
    "cluster.serviceAccount.key": btoa("K\nP\n"),
    "cluster.apiServer.extraArgs": { "service-account-issuer": "a,b", "api-audiences": "c,d" },
  }],
  ["KubeEtcdEncryption", encryptedBy({ secretbox: key("key2") }, { aescbc: key("key1") }), {
    cluster: { aescbcEncryptionSecret: "hidden-key1", secretboxEncryptionSecret: "hidden-key2" },
  }],
  ["KubeEtcdEncryption", encryptedBy({ aescbc: key("b") }, { aescbc: key("a") }), {
    "cluster.aescbcEncryptionSecret": "hidden-b",
    "cluster.encryptionKeys": [
      { provider: "aescbc", name: "b" },
      { provider: "aescbc", name: "a", secret: "hidden-a" },
    ],
  }],
  ["UnattendedInstall", {
    installer: { image: "a" },
    provisioning: { ...disk('disk.dev_path == "/dev/vda"'), wipe: true },
  }, { "machine.install": { image: "a", disk: "/dev/vda", wipe: true } }],
  ["UnattendedInstall", { provisioning: disk("true") }, { "machine.install": disk("true") }],
  ["KernelModule", { name: "a", parameters: ["b"] }, {
    "machine.kernel.modules": [{ name: "a", parameters: ["b"] }],
  }],
  ["EtcFile", { name: "a", contents: "b" }, {
    "machine.files": [{ path: "/etc/a", op: "overwrite", permissions: 0o644, content: "b" }],
  }],
  ["CRICustomization", { name: "a", content: "b" }, {
    "machine.files": [{ path: "/etc/cri/conf.d/a.part", op: "create", content: "b" }],
  }],
  ["Sysfs", { params: { "a.b": 1 } }, { "machine.sysfs": { "a.b": 1 } }],
  ["Sysctl", { params: { "a.b": 1 } }, { "machine.sysctls": { "a.b": 1 } }],
  ["Environment", { variables: { A: "b" } }, { "machine.env.A": "b" }],
  ["WatchdogTimer", { device: "/dev/watchdog0", timeout: "2m" }, {
    "machine.watchdogTimeout": "2m",
  }],
  ["ExtensionService", { name: "a", ...service }, { "machine.extensionServices.a": service }],
  ["SecurityProfile", { workloadIsolation: true }, {}],
];

for (const { kind } of [...SYSTEM_KINDS, ...KUBERNETES_KINDS, ...COMPONENT_KINDS, ...KEY_KINDS]) {
  Deno.test(`parseConfig() gives a ${kind} the same model as the fields of the main document`, () => {
    const rows = SAME.filter(([name]) => `${name}Config` === kind);
    assert.ok(rows.length > 0);
    for (const [name, own, main] of rows) {
      assert.deepEqual(modelOf({}, [[name, own]]), modelOf(main));
    }
  });
}

Deno.test("parseConfig() keeps flannel, KubePrism and other entries of the main document", () => {
  const main = { cluster: { controlPlane: { endpoint }, network: subnets }, "machine.env.A": "a" };
  assert.deepEqual(
    modelOf(main, [["KubeCluster", {}], ["KubeNetwork", subnets], ["Environment", {
      variables: { B: "b" },
    }]]),
    modelOf({ ...main, "machine.env.B": "b" }),
  );
});

const input = { clusterName: "a", endpoint, secrets: await createSecrets({ now: new Date() }) };
const generated = fileOf114("controlplane", input);
const check = (text: string) => validateConfig(parseConfig(text), { mode: "metal" });
const patchOf = (kind: string, fields: object) =>
  JSON.stringify({ apiVersion: "v1alpha1", kind: `${kind}Config`, ...fields });
const patched = (...patches: string[]) => applyPatch(generated, patches.flatMap(parsePatch));

Deno.test("validateConfig() accepts the files of Talos 1.14, and warns about workloadIsolation", () => {
  for (const text of [generated, fileOf114("worker", input)]) {
    const { errors, warnings } = check(text);
    assert.deepEqual(errors, []);
    const others = warnings.filter(({ message }) => !/is ignored$|hostDNS/.test(message));
    assert.deepEqual(others.map(({ path }) => path.at(-1)), ["workloadIsolation"]);
    const { machine, cluster } = parseConfig(text).config!;
    assert.notEqual(cluster.network?.cni?.name, "none");
    assert.ok(machine.features?.kubePrism?.enabled && !cluster.allowSchedulingOnControlPlanes);
  }
});

Deno.test("applyPatch() replaces the subnets of a KubeNetworkConfig", () => {
  const { network } = parseConfig(patched(patchOf("KubeNetwork", subnets))).config!.cluster;
  assert.deepEqual(network, { ...subnets, cni: { name: "flannel" } });
});

Deno.test("configDiff() hides the keys of documents", () => {
  const diff = configDiff(modelOf({})!, parseConfig(generated).config!);
  const { kubernetesCa, aggregatorCa, serviceAccountKey, secretboxEncryptionSecret } =
    input.secrets;
  assert.ok(diff.includes(btoa(kubernetesCa.crt)));
  const keys = [kubernetesCa.key, aggregatorCa!.key, serviceAccountKey!].map((pem) => btoa(pem));
  for (const one of [...keys, secretboxEncryptionSecret!]) assert.ok(!diff.includes(one));
});

const REFUSED: Readonly<Record<string, string>> = {
  "machine.kubelet.image is already set": "machine: {kubelet: {image: a}}",
  "kubePrism.enabled is already set": "machine: {features: {kubePrism: {enabled: false}}}",
  "cni.name is already set": "cluster: {network: {cni: {name: none}}}",
  "allowSchedulingOnControlPlanes: true": "cluster: {allowSchedulingOnMasters: true}",
  "host-gw is not supported; use vxlan": patchOf("KubeFlannelCNI", { backendType: "host-gw" }),
  "Webhook is not supported": patchOf("KubeAuthorizer", { name: "a", type: "Webhook" }),
  "config.ipvs: not supported": patchOf("KubeProxy", { config: { ipvs: { strictARP: true } } }),
  "keys: required": patchOf("KubeEtcdEncryption", encryptedBy({ secretbox: { keys: [] } })),
  "make secretbox or aescbc the first": patchOf(
    "KubeEtcdEncryption",
    encryptedBy({ identity: {} }),
  ),
  "cannot be used together with": patchOf("KubeAPIServer", {
    extraArgs: { "anonymous-auth": true },
  }),
  "cannot be repeated": patchOf("KubeAPIServer", { extraArgs: { "tls-sni-cert-key": ["a", "b"] } }),
  "install.diskSelector.match": patchOf("UnattendedInstall", { provisioning: disk("disk.a") }),
  "the same headers": `cluster: {extraManifests: ["${endpoint}"]}\n---\n` +
    patchOf("KubeExternalManifest", { name: "a", url: endpoint, headers: { A: "hidden" } }),
};

for (const [expected, patch] of Object.entries(REFUSED)) {
  Deno.test(`validateConfig() has only the error "${expected}" for such a file of Talos 1.14`, () => {
    const [error, ...others] = check(patched(patch)).errors;
    assert.ok(error?.line && error.message.includes(expected), error?.message);
    assert.doesNotMatch(error.message, /hidden/);
    assert.deepEqual(others, []);
  });
}

Deno.test("validateConfig() warns about unused settings of the watchdog and of a service", () => {
  const { warnings } = check(patched(
    patchOf("WatchdogTimer", { device: "/dev/watchdog1", timeout: "10s" }),
    patchOf("ExtensionService", { name: "a", environment: ["A=b", "c"] }),
  ));
  const fields = warnings.map(({ path }) => path.at(-1)).filter((field) => field !== "hostDNS");
  assert.deepEqual(fields.slice(-4), [
    "device",
    "watchdogTimeout",
    "a",
    1,
  ]);
});
