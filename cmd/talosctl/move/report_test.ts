import assert from "node:assert/strict";
import { fileOf114 } from "$lib/config/documents/testing.ts";
import {
  applyPatch,
  createSecrets,
  encodeConfig,
  generateConfig,
  IMAGES,
  type MachineConfig,
  NEWER_ETCD_IMAGE,
} from "$lib/config/mod.ts";
import type { KubeNode } from "$lib/kube/mod.ts";
import { supportedPart } from "./facts.ts";
import { textToSave } from "./file_checks.ts";
import { assessMove, type MoveReport } from "./report.ts";
import type { Subject } from "./subject.ts";

const VIP = "10.0.0.100";
const INPUT = {
  clusterName: "demo",
  endpoint: `https://${VIP}:6443`,
  secrets: await createSecrets({ now: new Date() }),
  installDisk: "/dev/sda",
  kubernetesVersion: "1.36.2",
  registryMirrors: { "talos.invalid": { endpoints: ["https://10.0.0.2"] } },
};
const NETWORK = { hostname: "cp1", interfaces: [{ interface: "eth0", mtu: 0, vip: { ip: VIP } }] };
const CONTROL_PLANE = textOf(generateConfig("controlplane", { ...INPUT, network: NETWORK }));
const WORKER = textOf(generateConfig("join", INPUT));

function textOf(config: MachineConfig): string {
  return encodeConfig(config, { comments: false });
}

function merged(text: string, value: object): string {
  return applyPatch(text, [{ op: "merge", path: "", value }]);
}

/** Returns one member per character: healthy (+), unhealthy (-), a learner (l) or off (x). */
function etcdOf(states: string, version = "3.6.0") {
  const members = [...states].map((state, index) => ({
    id: BigInt(index),
    name: `cp${index + 1}`,
    address: `10.0.0.${index + 1}`,
    endpoint: state === "x" ? undefined : `10.0.0.${index + 1}`,
    isHealthy: state === "+",
    isLearner: state === "l",
  }));
  return { version, members };
}

function kubernetesOf(count: number, first: Partial<KubeNode> = {}, version = "v1.36.2") {
  const nodes = Array.from({ length: count }, (_, index) => ({
    metadata: { name: `cp${index + 1}` },
    status: {
      addresses: [{ type: "InternalIP", address: `10.0.0.${index + 1}` }],
      nodeInfo: { kubeletVersion: version },
    },
    ...index === 0 && first,
  }));
  return { version, nodes, volumes: [] };
}

const NODE = {
  address: "10.0.0.1",
  hostname: "cp1",
  talosVersion: "v1.12.6",
  isContainer: false,
  systemDisk: "/dev/sda",
  hasPendingChange: false,
};

interface Case extends Partial<Omit<Subject, "live" | "file">> {
  readonly live?: string;
  readonly file?: string;
}

/** Assesses cp1, which by default is one of three healthy control plane nodes. */
function assess({ live = CONTROL_PLANE, file = live, ...facts }: Case = {}): MoveReport {
  return assessMove({
    node: { ...NODE, liveText: live },
    live: supportedPart(live)!,
    file: { path: "cp1.yaml", text: file, config: supportedPart(file)! },
    etcd: etcdOf("+++"),
    kubernetes: kubernetesOf(3),
    endpointAddresses: [VIP],
    otherVirtualIps: [VIP],
    clientEndpoints: ["cp1", "cp2"],
    allowsDowntime: false,
    lostVolumes: [],
    allowsDataLoss: false,
    ...facts,
  });
}

const edited = (value: object) => merged(CONTROL_PLANE, value);
const OWN_ENDPOINT = {
  live: edited({ cluster: { controlPlane: { endpoint: "https://api.example:6443" } } }),
  endpointAddresses: ["10.0.0.1"],
};
const oldApiServer = (version: string) =>
  edited({ cluster: { apiServer: { image: `registry.k8s.io/kube-apiserver:${version}` } } });

const withInstaller = (image: string) =>
  edited({
    machine: { install: { image }, kubelet: { image: "registry.example/kubelet:v1.36.2" } },
  });
const WITHOUT_MIRROR = [{ op: "remove", path: "/machine/registries" }] as const;
const ENCRYPTED = `${CONTROL_PLANE}---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: data
provisioning: { diskSelector: { match: "!system_disk" }, minSize: 1GB }
encryption: { provider: luks2, keys: [{ slot: 0, nodeID: {} }] }
`;

const WITH_PASSPHRASE = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "a" } }] };

const UNMERGEABLE = `${CONTROL_PLANE}---
apiVersion: v1alpha1
kind: LinkConfig
name: eth1
up: false
`;

const BLOCKED: Readonly<Record<string, readonly [Case, RegExp]>> = {
  "a static key for STATE": [
    { live: edited({ machine: { systemDiskEncryption: { state: WITH_PASSPHRASE } } }) },
    /^cp1\.yaml: .*state\.keys\[0\]: a static key for STATE/,
  ],
  "a setting that only Talos has": [
    { live: edited({ machine: { network: { kubespan: { enabled: true } } } }) },
    /^cp1\.yaml:\d+.*kubespan/,
  ],
  "a file with an older Kubernetes": [
    { file: oldApiServer("v1.35.4") },
    /selects Kubernetes 1\.35 in cluster\.apiServer\.image, but the cluster runs v1\.36\.2/,
  ],
  "a file with a newer Kubernetes": [{ file: oldApiServer("v1.37.0") }, /selects Kubernetes 1\.37/],
  "a worker's file with another kubelet": [
    { live: WORKER, kubernetes: kubernetesOf(3, {}, "v1.37.0") },
    /1\.36 in machine\.kubelet\.image/,
  ],
  "a cluster that is too old": [
    { kubernetes: kubernetesOf(3, {}, "v1.34.1") },
    /runs Kubernetes v1\.34\.1.*upgrade Kubernetes with Talos first/,
  ],
  "a file with an older etcd": [{ etcd: etcdOf("+++", "3.7.0") }, RegExp(NEWER_ETCD_IMAGE)],
  "a file that would upgrade etcd": [
    { file: edited({ cluster: { etcd: { image: NEWER_ETCD_IMAGE } } }) },
    RegExp(`selects 3.7; set "image: ${IMAGES.etcd}"`),
  ],
  "an unsupported etcd": [{ etcd: etcdOf("+++", "3.5.21") }, /etcd 3\.5, which this release/],
  "a file without a mirror": [
    { file: applyPatch(CONTROL_PLANE, WITHOUT_MIRROR) },
    /mirror for talos\.invalid/,
  ],
  "a worker's file for a control plane node": [{ file: WORKER }, /different machine\.type/],
  "a file with another token": [
    { file: edited({ cluster: { token: "aaaaaa.0123456789abcdef" } }) },
    /different secrets than the node: cluster\.token;/,
  ],
  "another member that is unhealthy": [{ etcd: etcdOf("++-") }, /cp3 is unhealthy/],
  "a second member that is off": [{ etcd: etcdOf("+x") }, /and otherwise start it$/m],
  "a fourth member that is off": [{ etcd: etcdOf("+++x") }, /cp4 .* did not respond; if it is/],
  "a member that can't leave without quorum": [{ etcd: etcdOf("-+") }, /cp1 is unhealthy/],
  "a learner": [{ etcd: etcdOf("+l") }, /cp2 is still joining/],
  "the only control plane node next to workers": [{ etcd: etcdOf("+") }, /etcd's only member/],
  "Talos' images without a mirror for ours": [
    { live: applyPatch(withInstaller("ghcr.io/siderolabs/installer:v1.12.6"), WITHOUT_MIRROR) },
    /mirror for talos\.invalid/,
  ],
  "a copy of Talos' installer": [
    { live: withInstaller("registry.example/talos:v1.12.6") },
    /names a Talos installer/,
  ],
  "another node's file": [
    { file: edited({ machine: { network: { hostname: "cp2" } } }) },
    /host name or address of the Node cp2/,
  ],
  "an install disk that Talos doesn't run from": [
    { live: edited({ machine: { install: { disk: "/dev/sdb" } } }) },
    /installs to \/dev\/sdb, but Talos runs from \/dev\/sda/,
  ],
  "an install disk whose name starts with the system disk's name": [
    { live: edited({ machine: { install: { disk: "/dev/sdaa" } } }) },
    /installs to \/dev\/sdaa/,
  ],
  "a talosconfig whose only other endpoint is unhealthy": [
    { etcd: etcdOf("+-+") },
    /"talosctl config endpoint 10\.0\.0\.3"/,
  ],
  "a volume that Talos encrypted": [{ live: ENCRYPTED }, /u-data will be unreadable/],
  "an endpoint with an unknown second address": [
    { ...OWN_ENDPOINT, endpointAddresses: ["10.0.0.1", "2001:db8::1"] },
    /is this node/,
  ],
  "an unresolvable endpoint with the node's name": [
    {
      live: edited({ cluster: { controlPlane: { endpoint: "https://cp1.example:6443" } } }),
      endpointAddresses: new Error("no DNS"),
    },
    /is this node/,
  ],
  "unknown members": [{ etcd: new Error("timed out") }, /cannot tell whether etcd.*timed out/],
  "a talosconfig without another endpoint": [
    { clientEndpoints: ["cp1", "w1"] },
    /"talosctl config endpoint 10\.0\.0\.2 10\.0\.0\.3"/,
  ],
  "a virtual IP that no other node has": [{ otherVirtualIps: [] }, /virtual IP that no other/],
  "the endpoint's node": [OWN_ENDPOINT, /is this node.*add --allow-downtime/],
  "the endpoint's node with a file that names no other member": [
    { ...OWN_ENDPOINT, allowsDowntime: true },
    /add 10\.0\.0\.2 and 10\.0\.0\.3 to cluster\.apiServer\.certSANs/,
  ],
  "an old file with another endpoint": [
    { file: edited({ cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } } }) },
    /does not match the cluster in cluster\.controlPlane\.endpoint;/,
  ],
  "an old file with another service subnet": [
    { file: edited({ cluster: { network: { serviceSubnets: ["10.200.0.0/16"] } } }) },
    /does not match the cluster in cluster\.network\.serviceSubnets;/,
  ],
  "a single node with an old file": [
    { etcd: etcdOf("+"), kubernetes: kubernetesOf(1), file: oldApiServer("v1.35.4") },
    /selects Kubernetes 1\.35/,
  ],
};

for (const [name, [input, expected]] of Object.entries(BLOCKED)) {
  Deno.test(`assessMove() blocks ${name}`, () => {
    const { verdict, obstacles } = assess(input);
    assert.equal(verdict, "blocked");
    assert.ok(obstacles.some((text) => expected.test(text)), obstacles.join("\n"));
  });
}

const withPeer = merged(OWN_ENDPOINT.live, { cluster: { apiServer: { certSANs: ["10.0.0.3"] } } });

const withVolume = (kind: string, name: string, match: string) =>
  `${CONTROL_PLANE}---
apiVersion: v1alpha1
kind: ${kind}
name: ${name}
provisioning: { diskSelector: { match: "${match}" }, minSize: 1GB }
`;

const READY: Readonly<Record<string, readonly [Case, "changes" | "unchecked", RegExp]>> = {
  "two members": [{ etcd: etcdOf("++") }, "changes", /don't just power the node off/],
  "the endpoint's node once the advice is followed": [
    { ...OWN_ENDPOINT, file: withPeer, allowsDowntime: true },
    "changes",
    /will be down .* never run bootstrap/,
  ],
  "a load balancer": [{ endpointAddresses: ["10.9.9.9"] }, "unchecked", /leads only to this node/],
  "a file without the encrypted volume": [
    { live: ENCRYPTED, file: CONTROL_PLANE },
    "changes",
    /u-data will be unreadable/,
  ],
  "an unresolvable endpoint": [{ endpointAddresses: new Error("no DNS") }, "unchecked", /no DNS/],
  "unreadable virtual IPs": [{ otherVirtualIps: new Error("refused") }, "unchecked", /refused/],
  "a worker without access to the cluster": [
    { live: WORKER, etcd: new Error("down"), kubernetes: new Error("no route") },
    "unchecked",
    /Kubernetes version.*no route/,
  ],
  "a file without a host name": [{ live: WORKER }, "changes", /no longer be called cp1/],
  "a file with another host name": [
    { file: edited({ machine: { network: { hostname: "new" } } }) },
    "changes",
    /cp1 will be replaced by new/,
  ],
  "a user volume that may be on the system disk": [
    { live: withVolume("UserVolumeConfig", "data", "disk.size > 1u * GB") },
    "changes",
    /will be erased .*: u-data$/,
  ],
  "an EPHEMERAL volume on another disk": [
    { live: withVolume("VolumeConfig", "EPHEMERAL", "!system_disk") },
    "changes",
    /erases the entire disk that holds EPHEMERAL/,
  ],
  "a node that has no Node object": [
    { kubernetes: kubernetesOf(3, { metadata: { name: "other" }, status: {} } as KubeNode) },
    "unchecked",
    /taints: no Node has/,
  ],
  "a zone label that was set with kubectl": [
    {
      kubernetes: kubernetesOf(3, {
        metadata: { name: "cp1", labels: { "topology.kubernetes.io/zone": "a" } },
      } as KubeNode),
    },
    "changes",
    /labels will be lost .*: topology\.kubernetes\.io\/zone=a$/,
  ],
  "an edited file": [
    { file: edited({ machine: { nodeLabels: { a: "b" } } }) },
    "changes",
    /differs from the live configuration in machine\.nodeLabels/,
  ],
};

for (const [name, [input, list, expected]] of Object.entries(READY)) {
  Deno.test(`assessMove() accepts ${name}, and mentions it under "${list}"`, () => {
    const report = assess(input);
    assert.deepEqual([report.verdict, report.obstacles], ["ready", []]);
    assert.ok(report[list].some((text) => expected.test(text)), report[list].join("\n"));
  });
}

Deno.test("assessMove() accepts a healthy node, and one that is itself the unhealthy member", () => {
  assert.deepEqual(assess().obstacles, []);
  assert.deepEqual(assess({ etcd: etcdOf("-++") }).obstacles, []);
  assert.equal(assess().unchecked.length, 2);
});

Deno.test("assessMove() points to the snapshot procedure for etcd's only member", () => {
  const alone = { ...OWN_ENDPOINT, etcd: etcdOf("+"), kubernetes: kubernetesOf(1) };
  assert.equal(assess(alone).verdict, "snapshot");
  assert.equal(assess({ etcd: etcdOf("+"), allowsDowntime: true }).verdict, "snapshot");
});

Deno.test("supportedPart() returns nothing if a document cannot be merged", () => {
  assert.equal(supportedPart(UNMERGEABLE), undefined);
});

Deno.test("assessMove() lists the labels and taints that the file won't restore", () => {
  const labels = { "kubernetes.io/os": "linux", "inFile": "1", "disk": "ssd" };
  const taints = ["node.kubernetes.io/unschedulable", "gpu"]
    .map((key) => ({ key, effect: "NoSchedule" }));
  const node = { metadata: { name: "cp1", labels }, spec: { taints } } as KubeNode;
  const { changes } = assess({
    live: edited({ machine: { nodeLabels: { inFile: "1" } } }),
    kubernetes: kubernetesOf(3, node),
  });
  const lists = changes.slice(0, 2).map((text) => text.split(": ").at(-1));
  assert.deepEqual(lists, ["disk=ssd", "gpu:NoSchedule"]);
});

Deno.test("assessMove() tells Nodes apart that differ only in their domain", () => {
  const [own, other] = kubernetesOf(2).nodes;
  const nodes = [
    { ...other, metadata: { name: "cp1.west.example" } },
    { ...own, metadata: { name: "cp1.east.example", labels: { rack: "east" } } },
  ];
  const { changes, obstacles } = assess({
    live: edited({ machine: { network: { hostname: "cp1.east.example" } } }),
    kubernetes: { version: "v1.36.2", nodes, volumes: [] },
  });
  assert.match(changes.join("\n"), /will be lost .*: rack=east/);
  assert.deepEqual(obstacles, []);
});

Deno.test("textToSave() adds the running etcd's image to a control plane file that names none", () => {
  const imageAfter = (text: string) =>
    supportedPart(textToSave(text, supportedPart(text)!, etcdOf("+", "3.7.0")))?.cluster.etcd
      ?.image;
  assert.equal(imageAfter(fileOf114("controlplane", INPUT)), NEWER_ETCD_IMAGE);
  assert.equal(imageAfter(CONTROL_PLANE), IMAGES.etcd);
  assert.equal(imageAfter(WORKER), undefined);
});

Deno.test("assessMove() blocks a worker's file when the live configuration cannot be parsed", () => {
  const { obstacles } = assess({
    node: { ...NODE, liveText: UNMERGEABLE },
    live: WORKER,
    etcd: etcdOf("+"),
  });
  assert.match(obstacles.join("\n"), /different machine\.type/);
});

Deno.test("assessMove() blocks when the volumes can't be checked, unless data loss is allowed", () => {
  const lostVolumes = new Error("timeout");
  assert.match(assess({ lostVolumes }).obstacles.join(), /timeout; .* --allow-data-loss/);
  assert.equal(assess({ lostVolumes, allowsDataLoss: true }).verdict, "ready");
});

Deno.test("assessMove() accepts the node's address when a leftover Node also has it", () => {
  const interfaces = [{ interface: "eth1", addresses: ["10.0.0.1/24"] }];
  const live = edited({ machine: { network: { interfaces } } });
  const kubernetes = kubernetesOf(3);
  const leftover = { ...kubernetes.nodes[0], metadata: { name: "talos-abc-def" } };
  const nodes = [leftover, ...kubernetes.nodes];
  assert.deepEqual(assess({ live, kubernetes: { ...kubernetes, nodes } }).obstacles, []);
});
