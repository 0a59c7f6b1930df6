import assert from "node:assert/strict";
import { createCa } from "$lib/pki/mod.ts";
import { encodeConfig } from "./encode.ts";
import { formatFinding, formatPath, multierror } from "./finding.ts";
import { isControlPlane, machineType } from "./schema/document.ts";
import { parseConfig } from "./parse.ts";
import { currentConfig } from "./compatibility.ts";
import { effectiveInstaller } from "./image_names.ts";
import { validateConfig } from "./validate/validate.ts";
import { IMAGES, kubernetesImages } from "./generate/images.ts";

const TAIL = "cluster: {controlPlane: {endpoint: 'https://10.0.0.1'}}\n";

Deno.test("parseConfig() adds fields that are always present and omits other absent ones", () => {
  const { config } = parseConfig(`machine: {type: join, install: {}}\n${TAIL}`);
  assert.deepEqual(config, {
    version: "",
    debug: false,
    persist: true,
    machine: { type: "join", token: "", certSANs: [], install: { wipe: false } },
    cluster: { controlPlane: { endpoint: "https://10.0.0.1" }, aescbcEncryptionSecret: "" },
  });
});

Deno.test("parseConfig() reads mappings that are merged into a merged mapping", () => {
  const { config, errors } = parseConfig(`
x-lacp: &lacp { mode: 802.3ad, lacpRate: slow }
x-fast: &fast
  lacpRate: fast
  <<: *lacp
x-hash: &hash { xmitHashPolicy: layer3+4, lacpRate: slow }
machine:
  network:
    interfaces:
      - interface: bond0
        bond: { <<: [*fast, *hash], interfaces: [eth0, eth1] }
${TAIL}`);
  assert.deepEqual(errors, []);
  assert.deepEqual(config?.machine.network?.interfaces?.[0]?.bond, {
    interfaces: ["eth0", "eth1"],
    mode: "802.3ad",
    lacpRate: "fast",
    xmitHashPolicy: "layer3+4",
  });
});

Deno.test("parseConfig() reports mappings and lists that merge themselves", () => {
  for (const merged of ["&a { <<: *a }", "{ <<: &a [*a, *a] }"]) {
    const { errors } = parseConfig(`machine:\n  sysctls: ${merged}\n${TAIL}`);
    assert.deepEqual(errors.map(({ message }) => message), [
      "the document uses too many YAML aliases",
    ]);
  }
});

Deno.test("parseConfig() accepts unusual keys in mappings with free keys", () => {
  const { config } = parseConfig(`machine: {env: {__proto__: a, constructor: b}}\n${TAIL}`);
  assert.deepEqual(Object.entries(config?.machine.env ?? {}), [["__proto__", "a"], [
    "constructor",
    "b",
  ]]);
  assert.equal(Object.getPrototypeOf(config?.machine.env), Object.prototype);
});

Deno.test("parseConfig() never repeats a secret in a message", () => {
  const text =
    `machine: {token: [hunter2], ca: {key: "hunter2!"}}\ncluster: {token: {hunter2: 1}}\n`;
  const { errors } = parseConfig(text);
  assert.equal(errors.length, 3);
  assert.ok(!JSON.stringify(errors.map(({ message }) => message)).includes("hunter2"));
});

Deno.test("parseConfig() reads the result of encodeConfig() for a list of 9,000 items", () => {
  const sans = Array.from({ length: 9_000 }, () => "a").join(",");
  const { config, errors } = parseConfig(`machine: {certSANs: [${sans}]}\n${TAIL}`);
  assert.deepEqual(errors, []);
  assert.ok(config);
  const again = parseConfig(encodeConfig(config), { own: true });
  assert.deepEqual(again.config, config);
});

for (
  const [what, blanks] of [["spaces", " ".repeat(200_000)], ["line ends", "\n".repeat(90_000)]]
) {
  Deno.test(`encodeConfig() needs little time for a text with many ${what}`, () => {
    const { config } = parseConfig(`machine: {}\n${TAIL}`);
    assert.ok(config);
    const token = `a\n${blanks}x`;
    const started = performance.now();
    const text = encodeConfig({ ...config, machine: { ...config.machine, token } });
    // In quadratic time, this takes minutes.
    assert.ok(performance.now() - started < 5_000);
    assert.equal(parseConfig(text, { own: true }).config?.machine.token, token);
  });
}

Deno.test("machineType() returns init and controlplane unchanged, and join for worker", () => {
  for (
    const [type, want] of [["init", "init"], ["controlplane", "controlplane"], ["worker", "join"]]
  ) {
    const { config } = parseConfig(`machine: {type: ${type}}\n${TAIL}`);
    assert.ok(config);
    assert.equal(machineType(config), want);
    assert.equal(isControlPlane(config), want !== "join");
  }
});

Deno.test("effectiveInstaller() replaces the installer of Talos 0.9 with that of this release", () => {
  assert.equal(effectiveInstaller("ghcr.io/talos-systems/installer:v0.9.3"), IMAGES.installer);
  assert.equal(effectiveInstaller(undefined), IMAGES.installer);
  assert.equal(effectiveInstaller("example.org/installer:v1"), "example.org/installer:v1");
});

Deno.test("parseConfig() says how to write a list with one item, and the size of a whole disk", () => {
  const { errors } = parseConfig(`
machine: { certSANs: a.example, disks: [{ device: /dev/sdb, partitions: [{ size: 100% }] }] }
cluster: {}
`);
  const remedies = errors.map(({ message }) => /; (.*)/.exec(message)?.[1]);
  assert.deepEqual(remedies, [
    "put it in square brackets",
    "omit the size to use the rest of the disk",
  ]);
});

Deno.test("currentConfig() treats an empty image name like a missing one", () => {
  const { config } = parseConfig(
    "machine: {type: join, kubelet: {image: ''}}\n" +
      "cluster: {controlPlane: {endpoint: 'https://10.0.0.1'}, etcd: {image: ''}}\n",
  );
  assert.ok(config);
  const { machine, cluster } = currentConfig(config).config;
  assert.equal(machine.kubelet?.image ?? IMAGES.kubelet, IMAGES.kubelet);
  assert.equal(cluster.etcd?.image ?? IMAGES.etcd, IMAGES.etcd);
});

Deno.test("currentConfig() treats 0 like a missing port and a missing lifetime", () => {
  const { config } = parseConfig(`machine: {}
cluster: { adminKubeconfig: { certLifetime: 0s }, controlPlane: { localAPIServerPort: 0 } }
`);
  assert.deepEqual(config && currentConfig(config).config.cluster, {
    adminKubeconfig: {},
    controlPlane: { endpoint: "" },
    aescbcEncryptionSecret: "",
  });
});

Deno.test("currentConfig() leaves out certificates that containerd cannot read", async () => {
  const request = { subject: { organization: ["lab"] }, now: new Date() };
  const ca = await createCa({ ...request, kind: "ecdsa-p256" });
  const other = await createCa({ ...request, kind: "ecdsa-p256" });
  const text = (pem: string) => JSON.stringify(btoa(pem));
  const { config } = parseConfig(`machine:
  registries:
    config:
      indented: { tls: { ca: ${text(`Lab CA\n${ca.crt.replaceAll(/^/gm, "  ")}`)} } }
      none: { tls: { ca: ${text("CERTIFICATE")} } }
      pair: { tls: { clientIdentity: { crt: ${text(ca.crt)}, key: ${text(ca.key)} } } }
      other: { tls: { clientIdentity: { crt: ${text(ca.crt)}, key: ${text(other.key)} } } }
${TAIL}`);
  assert.ok(config);
  const { config: { machine }, notes } = currentConfig(config);
  assert.deepEqual(machine.registries?.config, {
    indented: { tls: { ca: ca.crt } },
    none: { tls: {} },
    pair: { tls: { clientIdentity: ca } },
    other: { tls: {} },
  });
  assert.deepEqual(notes.map(({ path }) => path[3]), ["other"]);
});

Deno.test("currentConfig() replaces the default images of older releases", () => {
  const { config } = parseConfig(
    "machine: {type: join, kubelet: {image: 'docker.io/autonomy/kubelet:v1.19.3'}}\n" +
      "cluster: {controlPlane: {endpoint: 'https://10.0.0.1'}, etcd: {image: 'quay.io/coreos/etcd:v3.4.15'}}\n",
  );
  assert.ok(config);
  const { machine, cluster } = currentConfig(config).config;
  assert.equal(machine.kubelet?.image, kubernetesImages("1.35.4").kubelet);
  assert.equal(cluster.etcd?.image, "registry.k8s.io/etcd:3.6.14-0");
});

Deno.test("currentConfig() leaves out sizes of node subnets that kube-controller-manager refuses", () => {
  const sizes = { "node-cidr-mask-size-ipv4": "25", "node-cidr-mask-size-ipv6": "112" };
  const keptWith = (podSubnets: string[], more: Record<string, string> = {}) => {
    const controllerManager = { extraArgs: { ...sizes, ...more } };
    const cluster = { controlPlane: {}, network: { podSubnets }, controllerManager };
    const { config } = parseConfig(JSON.stringify({ version: "v1alpha1", machine: {}, cluster }));
    assert.ok(config);
    return Object.keys(currentConfig(config).config.cluster.controllerManager?.extraArgs ?? {});
  };
  const [ipv4, ipv6] = Object.keys(sizes);
  assert.deepEqual(keptWith([]), [ipv4]);
  assert.deepEqual(keptWith(["fd00::/56"]), [ipv6]);
  assert.deepEqual(keptWith(["10.8.0.0/16", "fd00::/104"]), [ipv4, ipv6]);
  const common = "node-cidr-mask-size";
  assert.deepEqual(keptWith(["10.8.0.0/16"], { [common]: "25" }), [common]);
});

Deno.test("currentConfig() leaves out servers that a template left empty", () => {
  const servers = "['10.0.0.1', '']";
  const parsed = parseConfig(
    `version: v1alpha1\nmachine: {type: join, network: {nameservers: ${servers}}, time: {servers: ${servers}}}\n` +
      TAIL,
  );
  assert.deepEqual(validateConfig(parsed, { mode: "container" }).errors, []);
  assert.ok(parsed.config);
  const { network, time } = currentConfig(parsed.config).config.machine;
  assert.deepEqual([network?.nameservers, time?.servers], [["10.0.0.1"], ["10.0.0.1"]]);
});

Deno.test("parseConfig() reads quoted booleans and !!binary strings like Talos 0.9", () => {
  const { config, errors } = parseConfig(
    "machine: {install: {disk: /dev/vda, wipe: 'yes', bootloader: \"off\"}, token: !!binary w6R6}\n" +
      TAIL,
  );
  assert.deepEqual(errors, []);
  assert.equal(config?.machine.token, "äz");
  assert.deepEqual(config?.machine.install, { disk: "/dev/vda", wipe: true, bootloader: false });
});

Deno.test("multierror() counts several errors like go-multierror, and leaves one as it is", () => {
  const one = { path: ["a", 0, "b c"], message: "x", line: 3, column: 7 };
  assert.equal(multierror([one]), "x");
  assert.equal(multierror([one, one]), "2 errors occurred:\n\t* x\n\t* x\n\n");
  assert.equal(formatPath(one.path), 'a[0]["b c"]');
  assert.equal(formatFinding(one, "config.yaml"), "config.yaml:3:7: x");
  assert.equal(formatFinding({ path: [], message: "x" }, "config.yaml"), "config.yaml: x");
});

Deno.test("currentConfig() renames lo0 to lo, but not if it is a dummy interface", () => {
  const { config } = parseConfig(
    "machine: { network: { interfaces: [{ interface: lo0 }, { interface: lo0, dummy: true }] } }\n" +
      "cluster: {}\n",
  );
  const { network } = config ? currentConfig(config).config.machine : {};
  assert.deepEqual(network?.interfaces?.map((one) => one.interface), ["lo", "lo0"]);
});

Deno.test("parseConfig() suggests a single string when node-labels is a mapping", () => {
  const { errors } = parseConfig(`
machine: { kubelet: { extraArgs: { node-labels: { example.org/pool: a } } } }
cluster: {}
`);
  assert.match(
    errors[0]?.message ?? "",
    /node-labels: expected string, got a mapping; use a single string/,
  );
});
