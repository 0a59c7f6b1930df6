import assert from "node:assert/strict";
import { parse } from "yaml";
import {
  createSecrets,
  generateConfigs,
  type MachineConfig,
  nodeName,
  parseConfig,
} from "$lib/config/mod.ts";
import { ociSpec } from "$lib/containerd/mod.ts";
import { testConfig } from "../../testing.ts";
import { METAL } from "../../process/platform.ts";
import { kubeletPlan, nodeIp } from "./plan.ts";

const secrets = await createSecrets({ now: new Date() });
const generated = generateConfigs({
  clusterName: "test",
  endpoint: "https://10.5.0.2:6443",
  secrets,
  installDisk: "/dev/vda",
});

function config(more: Partial<MachineConfig["machine"]["kubelet"]> = {}): MachineConfig {
  const { config } = parseConfig(generated.join);
  assert.ok(config);
  const { machine } = config;
  return {
    ...config,
    machine: { ...machine, kubelet: { ...machine.kubelet, ...more } },
  } as MachineConfig;
}

function file(path: string, of = config()): { text: string; mode: number } {
  const found = kubeletPlan(of, "node-a").files.find((entry) => entry.path === path);
  assert.ok(found, path);
  return found;
}

Deno.test("kubeletPlan() writes the CA and the bootstrap token", () => {
  assert.match(file("/etc/kubernetes/pki/ca.crt").text, /^-----BEGIN CERTIFICATE-----\n/);
  const { text, mode } = file("/etc/kubernetes/bootstrap-kubeconfig");
  assert.equal(mode, 0o600);
  const kubeconfig = parse(text);
  assert.equal(kubeconfig.clusters[0].cluster.server, "https://127.0.0.1:7445");
  assert.equal(kubeconfig.users[0].user.token, config().cluster.token);
  const ca = new TextDecoder().decode(
    Uint8Array.fromBase64(kubeconfig.clusters[0].cluster["certificate-authority-data"]),
  );
  assert.equal(ca, config().cluster.ca?.crt);
});

Deno.test("kubeletPlan() uses the endpoint if KubePrism is disabled", () => {
  const { machine, ...rest } = config();
  const off = { ...rest, machine: { ...machine, features: { kubePrism: { enabled: false } } } };
  const { clusters } = parse(file("/etc/kubernetes/bootstrap-kubeconfig", off).text);
  assert.equal(clusters[0].cluster.server, "https://10.5.0.2:6443");
});

Deno.test("kubeletPlan() disables anonymous access", () => {
  const { text, mode } = file("/etc/kubernetes/kubelet.yaml");
  assert.equal(mode, 0o600);
  const kubelet = parse(text);
  assert.equal(kubelet.authentication.anonymous.enabled, false);
  assert.equal(kubelet.authorization.mode, "Webhook");
  assert.deepEqual(kubelet.clusterDNS, ["10.96.0.10"]);
  assert.equal(kubelet.clusterDomain, "cluster.local");
});

Deno.test("kubeletPlan() disables protectKernelDefaults", () => {
  const { text } = file("/etc/kubernetes/kubelet.yaml");
  assert.equal(parse(text).protectKernelDefaults, false);
});

Deno.test("kubeletPlan() reserves process IDs, and processor time for the static CPU manager", () => {
  const reserved = (extraArgs: Record<string, string>) =>
    parse(file("/etc/kubernetes/kubelet.yaml", config({ extraArgs })).text).systemReserved;
  const policy = { "cpu-manager-policy": "static" };
  const pid = "1500";
  assert.deepEqual(reserved(policy), { pid, cpu: "50m" });
  assert.deepEqual(reserved({ ...policy, "kube-reserved": "memory=1Gi" }), { pid, cpu: "50m" });
  assert.deepEqual(reserved({ ...policy, "kube-reserved": "memory=1Gi,cpu=1" }), { pid });
  assert.deepEqual(reserved({}), { pid });
});

Deno.test("kubeletPlan() omits maxParallelImagePulls if serialize-image-pulls is set", () => {
  const settings = (extraArgs: Record<string, string>) =>
    file("/etc/kubernetes/kubelet.yaml", config({ extraArgs })).text;
  assert.match(settings({}), /^maxParallelImagePulls: 5$/m);
  assert.doesNotMatch(settings({ "serialize-image-pulls": "true" }), /maxParallelImagePulls/);
});

Deno.test("kubeletPlan() adds extra arguments", () => {
  const extraArgs = { "v": "4", "node-labels": "a=b" };
  const { args } = kubeletPlan(config({ extraArgs }), "node-a").spec;
  assert.equal(args[0], "kubelet");
  assert.deepEqual(args.slice(-3), ["--hostname-override=node-a", "--v=4", "--node-labels=a=b"]);
});

Deno.test("nodeIp() chooses the family of the service network if /etc/hosts has the other one", () => {
  const { config } = parseConfig(generated.controlplane);
  assert.ok(config);
  const network = { dnsDomain: "", podSubnets: ["fd10::/56"], serviceSubnets: ["fd20::/112"] };
  const ipv6: MachineConfig = { ...config, cluster: { ...config.cluster, network } };
  const addresses = ["10.0.0.5", "fd00::5"];
  const ipOf = (of: MachineConfig, own: string) =>
    nodeIp(of, "node-a", { hosts: `127.0.0.1 localhost\n${own} node-a.lan node-a\n`, addresses });
  assert.equal(ipOf(ipv6, "10.0.0.5"), "fd00::5");
  assert.equal(ipOf(config, "fd00::5"), "10.0.0.5");
  assert.deepEqual([ipOf(ipv6, "fd00::5"), ipOf(config, "10.0.0.5")], [undefined, undefined]);
  const { args } = kubeletPlan(ipv6, "node-a", "fd00::5").spec;
  assert.equal(args.at(-1), "--node-ip=fd00::5");
});

Deno.test("kubeletPlan() lets the kubelet request a certificate for its API, unless the user has one", () => {
  const requests = (extraArgs: Record<string, string>) =>
    parse(file("/etc/kubernetes/kubelet.yaml", config({ extraArgs })).text).serverTLSBootstrap;
  assert.deepEqual([requests({}), requests({ "tls-cert-file": "/a.crt" })], [true, false]);
});

Deno.test("kubeletPlan() passes --rotate-server-certificates only on workers", () => {
  const flag = "--rotate-server-certificates=true";
  const worker = config({ extraArgs: { "rotate-server-certificates": "true" } });
  const controlPlane = { ...worker, machine: { ...worker.machine, type: "controlplane" } };
  const has = (of: MachineConfig) => kubeletPlan(of, "node-a").spec.args.includes(flag);
  assert.deepEqual([has(worker), has(controlPlane)], [true, false]);
});

Deno.test("kubeletPlan() uses the certificate that a control plane signs for its kubelet", () => {
  const controlPlane = parseConfig(generated.controlplane).config;
  assert.ok(controlPlane);
  const kubelet = parse(file("/etc/kubernetes/kubelet.yaml", controlPlane).text);
  assert.equal(kubelet.serverTLSBootstrap, undefined);
  assert.equal(kubelet.tlsCertFile, "/var/lib/kubelet/pki/kubelet-server.crt");
  assert.equal(kubelet.tlsPrivateKeyFile, "/var/lib/kubelet/pki/kubelet-server.key");
});

Deno.test("kubeletPlan() adds extra mounts and creates their directories", () => {
  const extraMounts = [
    {
      destination: "/data",
      source: "/var/data",
      type: "bind",
      options: ["rbind", "rshared", "rw"],
    },
    { destination: "/scratch", source: "tmpfs", type: "tmpfs", options: [] },
  ];
  const plan = kubeletPlan(config({ extraMounts }), "node-a");
  assert.deepEqual(plan.spec.mounts?.slice(-2), [
    extraMounts[0],
    { destination: "/scratch", source: "tmpfs", type: "tmpfs" },
  ]);
  assert.deepEqual(plan.directories, ["/etc/kubernetes/manifests", "/var/data"]);
});

/** Returns the mount through which the kubelet sees `path`. */
function mountAt(path: string, kubelet = {}) {
  return kubeletPlan(config(kubelet), "node-a").spec.mounts
    ?.findLast(({ destination }) => `${path}/`.startsWith(`${destination}/`));
}

Deno.test("kubeletPlan() shares each directory in which pods can keep data with the host", () => {
  for (const path of ["/var/mnt/data/pvc-2", "/var/lib/db", "/var/x", "/opt/local", "/tmp/x"]) {
    const { source, destination, options } = mountAt(path) ?? {};
    assert.deepEqual(options, ["rbind", "rshared", "rw"], path);
    assert.equal(source, destination);
  }
  assert.deepEqual(mountAt("/mnt/data")?.options, ["rbind", "ro"]);
});

Deno.test("kubeletPlan() has a read-only root, so that no subPath ends in the container", () => {
  const { root } = ociSpec(kubeletPlan(config(), "node-a").spec, { env: [], cwd: "/" });
  assert.deepEqual(root, { path: "rootfs", readonly: true });
});

Deno.test("kubeletPlan() does not let an extra mount in /var propagate to the host", () => {
  const extraMounts = [{ destination: "/var/lib/a", source: "/var/b", type: "bind", options: [] }];
  assert.deepEqual(mountAt("/var/lib", { extraMounts })?.options, ["rbind", "rw", "rslave"]);
  assert.equal(mountAt("/var/lib/kubelet/pods", { extraMounts })?.options?.[1], "rshared");
});

Deno.test("kubeletPlan() puts no mount inside one that propagates to the host", () => {
  for (const path of ["/x", "/run/x", "/dev/x", "/var/lib", "/var/lib/kubelet/x", "/sys/fs/bpf"]) {
    const extraMounts = [path, `${path}/y`]
      .map((source) => ({ source, destination: source, type: "bind", options: ["rshared"] }));
    const { mounts = [] } = kubeletPlan(config({ extraMounts }), "node-a").spec;
    for (const [index, { destination }] of mounts.entries()) {
      const parent = mounts.slice(0, index)
        .findLast((mount) => `${destination}/`.startsWith(`${mount.destination}/`));
      assert.ok(parent?.options?.includes("rslave") ?? true, `${destination} with ${path}`);
    }
    assert.ok(mountAt("/var/lib/kubelet/pods", { extraMounts })?.options?.includes("rshared"));
  }
});

const NAMES: readonly [hostname: string, fqdn: boolean, want: string][] = [
  ["Node-A", false, "node-a"],
  ["node-a.example.org", false, "node-a"],
  ["node-a.example.org", true, "node-a.example.org"],
];
for (const [hostname, registerWithFQDN, want] of NAMES) {
  Deno.test(`nodeName() of ${hostname} is ${want}, FQDN ${registerWithFQDN}`, () => {
    assert.equal(nodeName(config({ registerWithFQDN }), hostname), want);
  });
}

Deno.test("kubeletPlan() adds the option rbind to bind mounts that have neither bind nor rbind", () => {
  const place = { source: "/var/lib/blocks", destination: "/var/lib/blocks" };
  const optionsOf = (type: string, options: string[]) =>
    kubeletPlan(config({ extraMounts: [{ ...place, type, options }] }), "node-a").spec.mounts
      ?.at(-1)?.options;
  assert.deepEqual(optionsOf("bind", ["rshared", "rw"]), ["rbind", "rshared", "rw"]);
  assert.deepEqual(optionsOf("", []), ["rbind"]);
  for (const type of ["Bind", "rbind", "none"]) assert.deepEqual(optionsOf(type, []), ["rbind"]);
  assert.deepEqual(optionsOf("bind", ["bind", "ro"]), ["bind", "ro"]);
  assert.deepEqual(optionsOf("bind", ["rw,rshared"]), ["rbind", "rw", "rshared"]);
  assert.deepEqual(optionsOf("tmpfs", ["size=1m"]), ["size=1m"]);
});

Deno.test("kubeletPlan() adds the mounts of extensions, in a container not of /sys", async () => {
  const { config } = await testConfig("join");
  const additions = [{ programs: ["iscsiadm"], writes: ["/sys/devices"] }];
  const added = (kernel: boolean) => {
    const platform = { ...METAL, has: { ...METAL.has, kernel } };
    const { mounts = [] } =
      kubeletPlan(config, "a", undefined, platform, undefined, additions).spec;
    return mounts.map(({ destination }) => destination).filter((to) => /iscsiadm|devices/.test(to));
  };
  assert.deepEqual(added(true), ["/usr/local/sbin/iscsiadm", "/sys/devices"]);
  assert.deepEqual(added(false), ["/usr/local/sbin/iscsiadm"]);
});
