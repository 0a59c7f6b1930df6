/** Tests `gen cluster --import`. tests/api does it with files from the real client of Talos. */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { parse } from "yaml";
import { output } from "$ffi/testing.ts";
import { exists, testUnless } from "$ffi/testing/skip.ts";
import { encryptedBy, fileOf114 } from "$lib/config/documents/testing.ts";
import {
  applyPatch,
  createSecrets,
  encodeConfig,
  encryptionKeys,
  generateConfig,
  type MachineConfig,
  parseConfig,
  parsePatch,
  secretsOf,
} from "$lib/config/mod.ts";
import { CONDA_BIN, condaProgram, installCondaTools } from "../../mkimage/conda.ts";
import { markersIn, withMarkers } from "../support/secret_markers.ts";
import { Home } from "./spec.ts";

const INPUT = {
  clusterName: "demo",
  endpoint: "https://192.0.2.10:6443",
  kubernetesVersion: "1.36.8",
  secrets: await createSecrets({ now: new Date() }),
};
const ID = "a1".repeat(32);
const OTHER_ID = "b2".repeat(32);

function machine(kind: "init" | "controlplane" | "join", ...patches: string[]): string {
  const text = encodeConfig(generateConfig(kind, INPUT), { comments: false });
  return applyPatch(text, patches.flatMap(parsePatch));
}

const controlPlane = (...patches: string[]) => machine("controlplane", ...patches);
const worker = (...patches: string[]) => machine("join", ...patches);
const document = (kind: string, rest: string) => `{apiVersion: v1alpha1, kind: ${kind}, ${rest}}`;
const factory = (id: string) =>
  `machine: {install: {image: "factory.talos.dev/metal-installer/${id}:v1.12.6"}}`;

function link(name: string, address: string): string {
  return document("LinkConfig", `name: ${name}, addresses: [{address: ${address}/24}]`);
}

async function write(files: Record<string, string>): Promise<void> {
  for (const [path, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(path), { recursive: true });
    await Deno.writeTextFile(path, text);
  }
}

async function tryImport(home: Home, files: Record<string, string>, ...flags: string[]) {
  await write(files);
  const args = ["gen", "cluster", "--import", ...Object.keys(files), ...flags];
  return await home.run(args, { PATH: CONDA_BIN });
}

/** Imports the files into `demo`, and returns the messages. */
async function imported(home: Home, files: Record<string, string>, ...flags: string[]) {
  const { code, stderr } = await tryImport(home, files, ...flags);
  assert.equal(code, 0, stderr);
  return stderr;
}

async function rendered(home: Home, host: string): Promise<MachineConfig> {
  const args = ["render", "--folder", "demo", "--nodes-filter", `^${host}$`, "-o", "-"];
  const { code, stdout, stderr } = await home.run(args, {
    PATH: CONDA_BIN,
    SOPS_AGE_KEY_FILE: "age.key",
  });
  assert.equal(code, 0, stderr);
  return parseConfig(stdout).config!;
}

const clusterFile = async () => parse(await Deno.readTextFile("demo/topf.yaml"));

/** Returns the files of the folder that contain a text. */
async function filesWith(text: string): Promise<string[]> {
  const found = await output("grep", ["-rlF", text, "demo"]).catch(() => "");
  return found.split("\n").filter(Boolean).sort();
}

Deno.test("gen cluster --import puts each setting into the most general directory", async () => {
  await using home = await Home.make();
  const shared = "machine: {time: {servers: [time.example]}}";
  const pool = "machine: {nodeLabels: {pool: general}}";
  await imported(home, {
    "cp.yaml": controlPlane(shared, link("eth0", "192.0.2.11")),
    "a.yaml": worker(shared, pool, "machine: {network: {nameservers: [192.0.2.1]}}"),
    "b.yaml": worker(shared, pool, "machine: {network: {nameservers: [192.0.2.1, 192.0.2.2]}}"),
  });
  assert.deepEqual(await filesWith("time.example"), ["demo/all/02-settings.yaml"]);
  assert.deepEqual(await filesWith("general"), ["demo/worker/02-settings.yaml"]);
  assert.deepEqual(await filesWith("192.0.2.11/24"), ["demo/node/cp/02-settings.yaml"]);
  const { nameservers } = (await rendered(home, "b")).machine.network!;
  assert.deepEqual(nameservers, ["192.0.2.1", "192.0.2.2"]);
});

Deno.test("gen cluster --import warns only about a file that names no etcd image", async () => {
  await using home = await Home.make();
  const unnamed = controlPlane('[{"op": "remove", "path": "/cluster/etcd/image"}]');
  const text = await imported(home, { "a.yaml": unnamed, "b.yaml": controlPlane() });
  assert.match(text, / a: cluster\.etcd\.image: not set, .* version is unknown/);
  assert.doesNotMatch(text, /\bb: cluster\.etcd\.image/);
});

Deno.test("gen cluster --import keeps the order of links when only a later one is shared", async () => {
  await using home = await Home.make();
  const storage = document("LinkConfig", "name: eth1, mtu: 9000");
  await imported(home, {
    "a.yaml": controlPlane(link("eth0", "192.0.2.11"), storage),
    "b.yaml": controlPlane(link("eth0", "192.0.2.12"), storage),
  });
  const { interfaces = [] } = (await rendered(home, "a")).machine.network!;
  assert.deepEqual(interfaces.map((one) => one.interface), ["eth0", "eth1"]);
});

Deno.test("gen cluster --import lets images from a mirror follow kubernetesVersion", async () => {
  await using home = await Home.make();
  const mirrored = "cluster: {apiServer: {image: 'mirror.example/kube-apiserver:v1.36.8'}}";
  await imported(home, { "cp.yaml": controlPlane(mirrored) });
  const text = await Deno.readTextFile("demo/topf.yaml");
  await write({ "demo/topf.yaml": text.replace("1.36.8", "1.37.3") });
  const { image } = (await rendered(home, "cp")).cluster.apiServer!;
  assert.equal(image, "mirror.example/kube-apiserver:v1.37.3");
});

Deno.test("gen cluster --import takes missing names and addresses from the flags", async () => {
  await using home = await Home.make();
  const storageOnly = "machine: {network: {interfaces: [{interface: eth0, dhcp: true}, " +
    "{interface: eth1, addresses: [10.9.0.1/24]}], hostname: nas}}";
  const files = {
    "worker.yaml": worker(),
    "nas.yaml": worker(storageOnly),
    "cp.yaml": controlPlane("machine: {network: {hostname: main}}"),
  };
  const flags = ["--control-planes", "main=192.0.2.11", "--workers", "w1=192.0.2.21,192.0.2.22"];
  assert.match(await imported(home, files, ...flags), /- nas: the file does not set an IP address/);
  assert.deepEqual((await clusterFile()).nodes, [
    { host: "main", ip: "192.0.2.11", role: "control-plane" },
    { host: "w1", ip: "192.0.2.21", role: "worker" },
    { host: "worker-2", ip: "192.0.2.22", role: "worker" },
    { host: "nas", role: "worker" },
  ]);
  assert.equal((await rendered(home, "w1")).machine.network?.hostname, undefined);
});

Deno.test("gen cluster --import ends with a list of the settings that it removed", async () => {
  await using home = await Home.make();
  const text = machine(
    "init",
    "machine: {network: {kubespan: {enabled: true}}}",
    "cluster: {apiServer: {extraArgs: {no-such-flag: a, event-ttl: 2h}}}",
    document("VolumeConfig", "name: STATE, encryption: {provider: luks2, keys: [{nodeID: {}}]}"),
    document("SwapVolumeConfig", "name: swap"),
    document("SideroLinkConfig", "apiUrl: 'https://omni.example?jointoken=hush'"),
    document("LinkConfig", "name: eth0, routes: [{gateway: 192.0.2.1, table: '100'}]"),
  );
  const stderr = await imported(home, { "cp.yaml": text });
  const [, list = ""] = stderr.split("with these exceptions:\n");
  assert.match(list, /^( {2}- .*\n)+$/);
  assert.deepEqual([...list.matchAll(/\(removed (.*)\)$/gm)].map(([, what]) => what).sort(), [
    "SideroLinkConfig",
    "SwapVolumeConfig swap",
    "cluster.apiServer.extraArgs.no-such-flag",
    "machine.network.kubespan",
    "routes[0] from LinkConfig eth0",
  ]);
  assert.match(list, /machine.type: changed from init/);
  const config = await rendered(home, "cp");
  assert.equal(config.machine.type, "controlplane");
  assert.deepEqual(config.cluster.apiServer?.extraArgs, { "event-ttl": "2h" });
  assert.ok(config.machine.systemDiskEncryption?.state);
});

Deno.test("gen cluster --import asks for each schematic, and uses those that it gets", async () => {
  await using home = await Home.make();
  await write({
    "s.yaml": "customization: {extraKernelArgs: [quiet], systemExtensions: " +
      "{officialExtensions: [siderolabs/iscsi-tools, siderolabs/drbd]}}",
  });
  const files = { "cp.yaml": controlPlane(factory(ID)), "w.yaml": worker(factory(OTHER_ID)) };
  const ambiguous = await tryImport(home, files, "--schematic", "s.yaml");
  assert.match(ambiguous.stderr, new RegExp(`ID=FILE with one of these IDs: ${ID}, ${OTHER_ID}`));
  const stderr = await imported(home, files, "--schematic", "a1=s.yaml");
  assert.match(stderr, new RegExp(`- w: .*/schematics/${OTHER_ID}, .*--schematic FILE`));
  assert.match(stderr, /- cp: s.yaml: .*drbd/);
  const { extensions, extraKernelArgs } = (await rendered(home, "cp")).machine.install!;
  assert.deepEqual([extensions, extraKernelArgs], [[{ image: "iscsi-tools" }], ["quiet"]]);
  assert.match((await home.run(["render", "--folder", "demo"])).stderr, /schematicId is a Talos/);
});

Deno.test("gen cluster --import reads the documents of Talos 1.14", async () => {
  await using home = await Home.make();
  const text = fileOf114("controlplane", INPUT);
  await imported(home, { "cp.yaml": text, "w.yaml": fileOf114("worker", INPUT) });
  assert.deepEqual(secretsOf(await rendered(home, "cp")), secretsOf(parseConfig(text).config!));
  assert.deepEqual(await filesWith("LS0tLS1CRUdJTi"), ["demo/secrets.yaml"]);
});

Deno.test("gen cluster --import keeps encryption keys, and a missing persist means true", async () => {
  await using home = await Home.make();
  const older = { name: "older", secret: btoa("o".repeat(32)) };
  const keys = [{ name: "key1", secret: INPUT.secrets.secretboxEncryptionSecret }, older];
  const header = { apiVersion: "v1alpha1", kind: "KubeEtcdEncryptionConfig" };
  const encryption = JSON.stringify({ ...header, ...encryptedBy({ secretbox: { keys } }) });
  const main = controlPlane().replace("persist: true\n", "");
  await imported(home, { "cp.yaml": `${main}---\n${encryption}\n` });
  const { cluster, persist } = await rendered(home, "cp");
  assert.deepEqual(encryptionKeys(cluster), keys.map((key) => ({ provider: "secretbox", ...key })));
  assert.match((await filesWith(older.secret)).join(), /^[^,]*secret[^,]*$/);
  assert.equal(persist, true);
});

Deno.test("gen cluster --import warns if the endpoint is a node, outside the list", async () => {
  await using home = await Home.make();
  const files = { "cp.yaml": controlPlane() };
  const stderr = await imported(home, files, "--control-planes", "cp=192.0.2.10");
  assert.match(stderr, /^warning: cp is the cluster endpoint.*Replace the endpoint's node/m);
});

Deno.test("gen cluster --import accepts null values, which a patch cannot set", async () => {
  await using home = await Home.make();
  const policy = { apiVersion: "audit.k8s.io/v1", kind: "Policy", rules: [{ level: "None" }] };
  const value = { ...policy, metadata: { creationTimestamp: null } };
  const patch = JSON.stringify([{ op: "add", path: "/cluster/apiServer/auditPolicy", value }]);
  await imported(home, { "cp.yaml": controlPlane(patch) });
  const { auditPolicy } = (await rendered(home, "cp")).cluster.apiServer!;
  assert.deepEqual(auditPolicy, { ...policy, metadata: {} });
});

const UNMARKED_SECRETS = [
  "machine: {registries: {mirrors: {quay.io: {endpoints: ['https://me:hush@mirror.example']}}}}",
  "machine: {install: {extraKernelArgs: [agent.token=hush]}}",
  "machine: {kubelet: {credentialProviderConfig: {providers: [{env: [{value: hush}]}]}}}",
  document("DiscoveryIdentityConfig", "clusterID: a, clusterSecret: hush"),
  document("RegistryAuthConfig", "name: quay.io, auth: aHVzaDpodXNo, username: hush"),
];

const WITH_SECRETS = withMarkers(controlPlane(...UNMARKED_SECRETS));

function assertNoSecret(text: string): void {
  assert.deepEqual(["hush", ...markersIn(WITH_SECRETS)].filter((one) => text.includes(one)), []);
}

Deno.test("gen cluster --import writes secrets only to files that git ignores", async () => {
  await using home = await Home.make();
  const stderr = await imported(home, { "cp.yaml": WITH_SECRETS });
  await output("git", ["init", "-q", "demo"]);
  const tracked = await output("git", ["-C", "demo", "ls-files", "-o", "--exclude-standard"]);
  const texts = tracked.trim().split("\n").map((name) => Deno.readTextFileSync(`demo/${name}`));
  assertNoSecret(texts.join("\n") + stderr);
  assert.equal((await Deno.stat("demo/all/secrets.yaml")).mode! & 0o777, 0o600);

  await Deno.remove("demo/all/secrets.yaml");
  const clone = await home.run(["render", "--folder", "demo"]);
  assert.match(clone.stderr, /Cannot find "demo\/all\/secrets.yaml": restore it/);
});

testUnless(
  await installCondaTools(),
  "gen cluster --import --age encrypts every secret",
  async () => {
    await using home = await Home.make();
    await output(condaProgram("age-keygen"), ["-o", "age.key"]);
    const age = (await output(condaProgram("age-keygen"), ["-y", "age.key"])).trim();
    await write({ ".sops.yaml": "creation_rules: [{encrypted_regex: ^(data|stringData)$}]" });
    await imported(home, { "cp.yaml": WITH_SECRETS }, "--age", age);
    assertNoSecret(await output("grep", ["-rh", "", "demo"]));
    const { machine } = await rendered(home, "cp");
    const original = parseConfig(WITH_SECRETS).config!.machine;
    assert.deepEqual([machine.files, machine.registries], [original.files, original.registries]);
  },
);

const otherCluster = { ...INPUT, secrets: await createSecrets({ now: new Date() }) };
const KMS = "{provider: luks2, keys: [{slot: 0, kms: {endpoint: 'grpc://kms.example'}}]}";
const named = "machine: {network: {hostname: one}}";

const REFUSED: [reason: string, files: Record<string, string>, message: RegExp][] = [
  [
    "a worker of another cluster",
    { "w.yaml": encodeConfig(generateConfig("join", otherCluster), {}) },
    /"cp.yaml" and "w.yaml" together: machine.ca.crt differs/,
  ],
  [
    "another cluster with the same secrets",
    { "b.yaml": controlPlane("cluster: {clusterName: other}") },
    /cluster.clusterName differs/,
  ],
  ["files without a control plane", { "cp.yaml": worker() }, /Cannot import worker files alone/],
  ["two files for one machine", { "a.yaml": worker(named), "b.yaml": worker(named) }, /both/],
  ["a patch", { "patch.yaml": named }, /"patch.yaml": it is not a complete machine configuration/],
  [
    "a Kubernetes version that this release lacks",
    { "w.yaml": worker("machine: {kubelet: {image: 'ghcr.io/siderolabs/kubelet:v1.33.5'}}") },
    /Kubernetes 1.33.5 images, .* upgrade Kubernetes with Talos first.* live configuration/,
  ],
  [
    "disk encryption that would be lost",
    { "w.yaml": worker(document("VolumeConfig", `name: EPHEMERAL, encryption: ${KMS}`)) },
    /Cannot import "w.yaml"[^]*kms": not supported/,
  ],
  [
    "a value that patches cannot reproduce",
    {
      "cp.yaml": `${controlPlane()}x-notes: [{$patch: delete}]\n`,
    },
    /patches cannot reproduce x-notes/,
  ],
];

for (const [reason, files, message] of REFUSED) {
  Deno.test(`gen cluster --import refuses ${reason}, and writes nothing`, async () => {
    await using home = await Home.make();
    const { code, stderr } = await tryImport(home, { "cp.yaml": controlPlane(), ...files });
    assert.notEqual(code, 0);
    assert.match(stderr, message);
    assert.ok(!exists("demo"));
  });
}

for (const name of ["topf.yaml", "secrets.yaml", "worker/own.yaml"]) {
  Deno.test(`gen cluster --import leaves a directory alone that has ${name}`, async () => {
    await using home = await Home.make();
    await write({ [`demo/${name}`]: "mine" });
    const { stderr } = await tryImport(home, { "cp.yaml": controlPlane() });
    assert.match(stderr, /it already exists; choose another --folder/);
    assert.deepEqual(await filesWith(""), [`demo/${name}`]);
    assert.deepEqual(await filesWith("mine"), [`demo/${name}`]);
  });
}
