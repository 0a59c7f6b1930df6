/**
 * Tests the folder of a cluster: `gen cluster`, `render` and `gen talosconfig`, with the real SOPS.
 */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { output } from "$ffi/testing.ts";
import { exists, testUnless } from "$ffi/testing/skip.ts";
import {
  configDiff,
  configuredImages,
  createSecrets,
  encodeSecrets,
  IMAGES,
  kubernetesImages,
} from "$lib/config/mod.ts";
import { namedExtensions } from "$lib/image/mod.ts";
import { openFolder, type RenderOptions } from "../../cmd/talosctl/folder/mod.ts";
import { sops } from "../../cmd/talosctl/folder/sops.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { CONDA_BIN, condaProgram, installCondaTools } from "../../mkimage/conda.ts";
import { Home } from "./spec.ts";

const GEN = "gen cluster demo https://192.0.2.1:6443 -o . --workers w=192.0.2.2".split(" ");
const ENV = { PATH: CONDA_BIN, SOPS_AGE_KEY_FILE: "age.key" };
const HOST = denoHost(ENV, { out() {}, err() {} });
const withoutSops = await installCondaTools();

async function write(files: Record<string, string>): Promise<void> {
  for (const [path, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(path), { recursive: true });
    await Deno.writeTextFile(path, text);
  }
}

async function folderWith(files: Record<string, string> = {}): Promise<Home> {
  const home = await Home.make();
  const { code, stderr } = await home.run(GEN);
  assert.equal(code, 0, stderr);
  await write(files);
  return home;
}

async function render(index = 0, options: RenderOptions = {}) {
  const folder = await openFolder(HOST, ".");
  return folder.render(folder.nodes[index]!, options);
}

function documents(kinds: Record<string, string>): string {
  return Object.entries(kinds).map(([kind, rest]) =>
    `---\n{apiVersion: v1alpha1, kind: ${kind}Config, ${rest}}\n`
  ).join("");
}

Deno.test("gen cluster and render keep secrets out of git, and never replace them", async () => {
  await using home = await folderWith();
  const stdout = "wrote output/control-plane-1.yaml\nwrote output/w.yaml\n";
  assert.deepEqual(await home.run(["render"]), { code: 0, stdout, stderr: "" });
  assert.equal((await Deno.stat("output/w.yaml")).mode! & 0o777, 0o600);
  assert.match((await home.run(GEN)).stderr, /"topf.yaml": it already exists/);
  await home.run(["render", "-o", "other"]);
  assert.equal(await Deno.readTextFile("other/w.yaml"), await Deno.readTextFile("output/w.yaml"));
  const strays = ["admin", "cp1.yaml", "etcd.db", "var.tar.gz", "secrets.yaml~", "copy/a.yaml"];
  await write(Object.fromEntries([...strays, "all/secrets.yaml~"].map((name) => [name, ""])));
  await output("git", ["init", "-q"]);
  assert.deepEqual(
    (await output("git", ["ls-files", "--others", "--exclude-standard"])).trim().split("\n"),
    [
      ".gitignore",
      "all/00-hostname.yaml.tpl",
      "all/00-install.yaml",
      "control-plane/00-etcd.yaml",
      "topf.yaml",
    ],
  );
  await Deno.remove("secrets.yaml");
  assert.match((await home.run(["render"])).stderr, /Cannot find "secrets.yaml": restore it/);
});

/** New secrets take long, so the tests with many folders share these. */
const SECRETS = encodeSecrets(await createSecrets({ now: new Date() }));
const GEN_WITH_SECRETS = "gen cluster demo --with-secrets given.yaml";
const THREE = "--control-planes a=192.0.2.1,b=192.0.2.2,c=192.0.2.3";

Deno.test("gen cluster writes nothing that render or serve would refuse", async () => {
  await using home = await Home.make();
  await write({ "given.yaml": SECRETS });
  for (
    const [flags, message] of [
      ["--install-disk sda", /nothing was written: .*all\/00-install.yaml: .*sda/s],
      [`${THREE} --vip 192.0.2`, /nothing was written: .*00-vip.yaml/s],
      [`${THREE} --vip 192.0.2.2`, /is already assigned to b/],
      ["--vip 192.0.2.1", /list the machines with --control-planes/],
      ["--workers w=192.0.2.2=52:54", /"52:54" in data.macAddr for w/],
    ] as const
  ) {
    const { code, stderr } = await home.run(
      `${GEN_WITH_SECRETS} https://192.0.2.1:6443 ${flags}`.split(" "),
    );
    assert.match(stderr, message);
    assert.deepEqual([code, exists("demo")], [1, false]);
  }
});

Deno.test("gen cluster and render warn about the folder as a whole", async () => {
  for (
    const [words, warning] of [
      [`https://192.0.2.1:6443 ${THREE}`, /points to control plane node a, so .* one machine/],
      [`https://B:6443 ${THREE}`, /points to control plane node b/],
      [`https://192.0.2.9:6443 ${THREE} --workers w=192.0.2.9`, /points to worker w/],
      [
        "https://k8s.example:6443 --control-planes a=10.96.0.5",
        /a: 10.96.0.5 is inside .* 10.96.0.0\/12/,
      ],
      [
        "https://k8s.example:6443 --control-planes a=192.0.2.1,b=192.0.2.2",
        /2 control plane nodes/,
      ],
      ["https://192.0.2.1", /uses port 443, but the API server listens on port 6443/],
      [`https://192.0.2.9:8443 ${THREE} --vip 192.0.2.9`, /uses port 8443, but/],
      ["https://192.0.2.1:6443 --install-disk /dev/sda1", /00-install.yaml: .* is a partition/],
      [
        "https://192.0.2.1:6443 --workers w=10.244.1.1",
        /w: 10.244.1.1 is inside .* 10.244.0.0\/16/,
      ],
    ] as const
  ) {
    await using home = await Home.make();
    const scheduling = "cluster: { allowSchedulingOnControlPlanes: true }";
    await write({ "given.yaml": SECRETS, "control-plane/pods.yaml": scheduling });
    for (const line of [`${GEN_WITH_SECRETS} -o . ${words}`, "render -o /dev/null"]) {
      const { code, stderr } = await home.run(line.split(" "));
      assert.match(stderr, warning);
      assert.deepEqual([code, stderr.match(/^warning/gm)?.length], [0, 1], stderr);
    }
  }
});

Deno.test("gen cluster warns about an endpoint without a port before it writes a file", async () => {
  await using home = await Home.make();
  await write({ "given.yaml": SECRETS, "demo/topf.yaml": "" });
  const generate = async (words: string) =>
    (await home.run(`${GEN_WITH_SECRETS} ${THREE} ${words}`.split(" "))).stderr;
  assert.match(await generate("https://k8s.example"), /has no port.*it already exists/s);
  assert.doesNotMatch(await generate("https://k8s.example:443 -o other"), /warning/);
});

Deno.test("render names the patch with an ignored or a deleted document", async () => {
  await using home = await folderWith({
    "all/a.yaml": documents({ OOM: "triggerExpression: a" }),
    "worker/b.yaml": documents({ TCPProbe: "name: b" }),
    "worker/c.yaml": documents({ TCPProbe: "name: c" }),
    "control-plane/d.yaml": documents({ KubeProxy: "$patch: delete" }),
  });
  const { stderr } = await home.run(["render"]);
  assert.deepEqual(stderr.match(/^warning: \S+ \w+ "?\w+/gm)?.sort(), [
    'warning: all/a.yaml: document "OOMConfig',
    "warning: control-plane/d.yaml: deleting KubeProxyConfig",
    'warning: worker/b.yaml: document "TCPProbeConfig',
    'warning: worker/c.yaml: document "TCPProbeConfig',
  ]);
});

Deno.test("render gives each patch from a real cluster the right result", async () => {
  const bond = "name: bond0, links: [enp1s0, enp2s0], bondMode: active-backup, " +
    "primaryReselect: always, addresses: [{address: 192.0.2.11/24}]";
  const hub = "https://mirror.example.com/repository/hub";
  const mirror = (more: string) =>
    `machine: {registries: {mirrors: {docker.io: {endpoints: [${hub}], ${more}}}}}`;
  const mirrorDocument = (more: string) =>
    documents({ RegistryMirror: `name: docker.io, endpoints: [{url: "${hub}", ${more}}]` });
  const rule = 'SUBSYSTEM=="net", ACTION=="add", ATTR{address}=="52:54:00:00:00:07", NAME="eth1"';
  const gates = (list: string) => `cluster: {apiServer: {extraArgs: {feature-gates: ${list}}}}`;
  const service = (name: string) => documents({ ExtensionService: `name: ${name}` });
  const selecting = (...names: string[]) =>
    `machine: {install: {extensions: [${names.map((name) => `{image: ${name}}`)}]}}\n`;
  const disk = (path: string) => `machine: {install: {disk: ${path}}}`;
  const silent = /^$/;
  await using home = await folderWith();
  for (
    const [patch, code, message] of [
      [documents({ Bond: `${bond}, primary: enp2s0` }), 0, silent],
      [
        documents({ Bond: `${bond}, primary: enp3s0` }),
        1,
        /primary: "enp3s0" is not listed in links/,
      ],
      [mirror(""), 0, /use https:\/\/mirror.example.com\/repository\/hub\/v2,/],
      [mirror("overridePath: false"), 0, /hub\/v2,/],
      [mirror("overridePath: true"), 0, silent],
      [mirrorDocument(""), 0, silent],
      [mirrorDocument("overridePath: true"), 0, silent],
      [`machine: {udev: {rules: ['${rule}']}}`, 1, /LinkAliasConfig or a deviceSelector/],
      [gates("WatchListClient=true"), 0, silent],
      [gates("InOrderInformers=false"), 0, /InOrderInformers is locked to true/],
      [selecting("siderolabs/nut-client") + service("nut-client"), 0, silent],
      [selecting("iscsi-tools") + service("iscsid"), 0, silent],
      [service("qemu-guest-agent"), 0, silent],
      [service("iscsid"), 0, /add iscsi-tools to machine.install.extensions/],
      [
        selecting("nfsd") + service("nfsd"),
        0,
        /has no effect unless an extension in the image provides/,
      ],
      [selecting("amdgpu", "i915", "xe", "iscsi-tools"), 0, /a.yaml: .* need about [\d.]+ MB/],
      [disk("/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-scsi0"), 0, silent],
      [disk("/dev/nvme0n1"), 0, silent],
      [disk("/dev/mmcblk0"), 0, silent],
      [disk("/dev/nvme0n1p2"), 0, /is a partition/],
      [disk("/dev/disk/by-id/wwn-0x5000-part1"), 0, /is a partition/],
    ] as const
  ) {
    await write({ "control-plane/a.yaml": patch });
    const result = await home.run(["render", "--nodes-filter", "control", "-o", "/dev/null"]);
    assert.match(result.stderr, message, `${patch}\n${result.stderr}`);
    assert.equal(result.code, code, patch);
  }
});

Deno.test("render warns about a name or an address that two nodes get", async () => {
  await using home = await folderWith({
    "all/a.yaml":
      "machine: {network: {hostname: one, interfaces: [{interface: eth0, cidr: 192.0.2.1/24}]}}",
    "control-plane/a.yaml":
      "machine: {network: {interfaces: [{interface: eth0, vip: {ip: 192.0.2.2}}]}}",
  });
  const { stderr } = await home.run(["render"]);
  assert.match(stderr, /control-plane-1 and w would share the hostname one/);
  assert.match(stderr, /control-plane-1 and w would share the address 192.0.2.1/);
  assert.match(stderr, /virtual IP 192.0.2.2 is already assigned to w/);
});

Deno.test("gen cluster --vip gives only the control planes a virtual IP", async () => {
  await using home = await Home.make();
  const line =
    `gen cluster demo https://192.0.2.10:6443 -o . --vip 192.0.2.10 ${THREE} --workers w`;
  const { stderr } = await home.run(line.split(" "));
  assert.doesNotMatch(stderr, /warning/);
  assert.match(stderr, /talos.invalid images yet; run "talosctl serve RELEASE_DIR" to add one/);
  const interfaces = async (index: number) =>
    (await render(index)).config.machine.network?.interfaces;
  assert.equal((await interfaces(2))?.[0]?.vip?.ip, "192.0.2.10");
  assert.equal(await interfaces(3), undefined);
});

Deno.test("gen cluster allows pods on the control planes only in a new cluster without workers", async () => {
  for (
    const [flags, isAllowed] of [
      [THREE, true],
      [`${THREE} --workers w=192.0.2.4`, false],
      [`${THREE} --with-secrets given.yaml`, false],
    ] as const
  ) {
    await using home = await Home.make();
    await write({ "given.yaml": SECRETS });
    const line = `gen cluster demo https://k8s.example:6443 -o . ${flags}`;
    const { stderr } = await home.run(line.split(" "));
    assert.equal(
      /no workers, so \S+ allows pods on the control plane nodes/.test(stderr),
      isAllowed,
    );
    assert.equal(
      (await render(2)).text.includes("allowSchedulingOnControlPlanes: true"),
      isAllowed,
    );
  }
});

Deno.test("gen cluster names the newest etcd, and a folder without that patch names none", async () => {
  await using _ = await folderWith();
  assert.equal((await render()).config.cluster.etcd?.image, IMAGES.etcd);
  await Deno.remove("control-plane/00-etcd.yaml");
  assert.equal((await render()).config.cluster.etcd?.image, undefined);
});

Deno.test("gen cluster --with-secrets names no etcd, because the cluster may exist", async () => {
  await using home = await Home.make();
  await home.run(["gen", "secrets", "-o", "given.yaml"]);
  await home.run([...GEN, "--with-secrets", "given.yaml"]);
  assert.equal((await render()).config.cluster.etcd?.image, undefined);
});

Deno.test("render applies patches in order, skips empty ones and reports unused ones", async () => {
  const names = [
    "all/a.yaml",
    "all/b.yml",
    "worker/0.yaml",
    "node/w/0.yaml",
    "node/x/0.yaml",
    "all/c.txt",
  ];
  await using home = await folderWith({
    ...Object.fromEntries(names.map((name, i) => [name, `machine: {certSANs: [n${i}]}`])),
    "all/empty.yaml": "# nothing\n---\n{}\n---\n[]\n---\nnull\n",
    "all/none.yaml.tpl": "{{ if false }}x{{ end }}",
  });
  assert.deepEqual((await render(0)).config.machine.certSANs, ["n0", "n1"]);
  assert.deepEqual((await render(1)).config.machine.certSANs, ["n0", "n1", "n2", "n3"]);
  assert.match(
    (await home.run(["render"])).stderr,
    /all\/c.txt is ignored.*\n.*node\/x is ignored/,
  );
});

Deno.test("render names the file and the field of an error, and writes nothing", async () => {
  await using home = await folderWith({ "worker/a.yaml": "" });
  const topf = await Deno.readTextFile("topf.yaml");
  for (
    const [file, text, message] of [
      ["topf.yaml", `${topf}secretsProvider: x`, /secretsProvider is not supported/],
      ["topf.yaml", `${topf}patchDir: x`, /unknown key patchDir.*patchesDir/s],
      ["topf.yaml", `${topf}patchesDir: x`, /Cannot find patchesDir "x"/],
      ["topf.yaml", `${topf}data: {a: "ref+vault://a"}`, /data.a is a vals reference \(ref\+\)/],
      [
        "topf.yaml",
        topf.replace("2.2", "2.1"),
        /nodes\[1\].ip is "192.0.2.1": already used by nodes\[0\]/,
      ],
      ["topf.yaml", topf.replace("host: w", "host: ../w"), /expected a hostname/],
      ["worker/a.yaml", "machine: {sysctl: {a: b}}", /w: worker\/a.yaml: .*sysctl/],
      ["worker/a.yaml", "machine: {kubelet: {clusterDNS: [x]}}", /a.yaml: .*clusterDNS/],
      ["worker/a.yaml", documents({ Kubelet: "clusterDNS: [x]" }), /a.yaml: .*clusterDNS/],
      ["worker/a.yaml", documents({ Kubelet: "x: 1" }), /a.yaml: .*KubeletConfig/],
      ["worker/a.yaml", "[{op: remove, path: /x}]", /a.yaml: remove \/x/],
      ["worker/a.yaml", "machin: {}", /a.yaml: expected a machine/],
      ["all/a.yaml.tpl", "\n{{ .Data.x }}", /a.yaml.tpl: line 2: .Data.x/],
    ] as const
  ) {
    await write({ "topf.yaml": topf, [file]: text });
    const { code, stderr } = await home.run(["render"]);
    assert.match(stderr, message);
    assert.deepEqual([code, exists("output")], [1, false]);
  }
});

Deno.test("render lets documents of Talos 1.14 replace generated settings", async () => {
  await using _home = await folderWith({
    "all/00-install.yaml": documents({
      UnattendedInstall: "provisioning: {diskSelector: {match: disk.size > 1u}}",
      KubeNetwork: "podSubnets: [10.42.0.0/16]",
      KubeNode: "labels: {a: b}",
      KubeAPIServer: "certExtraSANs: [k8s.example], image: a.example/api:v1.37.0",
      KubeAdmissionControl: "name: PodSecurity, configuration: {exemptions: {namespaces: [a]}}",
    }),
  });
  const { machine, cluster } = (await render()).config;
  assert.deepEqual([machine.install?.disk, cluster.network?.podSubnets], [undefined, [
    "10.42.0.0/16",
  ]]);
  assert.ok(!cluster.allowSchedulingOnControlPlanes && cluster.network?.cni?.name === "flannel");
  assert.match(JSON.stringify(cluster.apiServer?.admissionControl), /baseline.*"kube-system","a"/);
  const images = kubernetesImages("1.36.8");
  assert.deepEqual(configuredImages((await render(0, { images })).config), images);
  await write({
    "control-plane/off.yaml": documents({
      KubeFlannelCNI: "$patch: delete",
      KubeAdmissionControl: "name: PodSecurity, $patch: delete",
      KubeNode: "taints: {node-role.kubernetes.io/control-plane: {$patch: delete}}",
    }),
  });
  const { allowSchedulingOnControlPlanes: allows, network, apiServer } =
    (await render()).config.cluster;
  assert.deepEqual([allows, network?.cni?.name, apiServer?.admissionControl], [
    true,
    "none",
    undefined,
  ]);
});

Deno.test("render takes the release from a patch or talosVersion, but never one of Talos", async () => {
  await using home = await folderWith({
    "worker/a.yaml": "machine: {install: {image: a.example/i:v2}}",
  });
  assert.equal((await render(0)).installer, IMAGES.installer);
  assert.equal((await render(1)).installer, "a.example/i:v2");
  const topf = await Deno.readTextFile("topf.yaml");
  for (const other of ["talosVersion: 1.12.7", "$&\nschematicId: abc"]) {
    await write({ "topf.yaml": topf.replace(/talosVersion.*/, other) });
    assert.equal((await render(0)).installer, undefined);
    assert.match((await home.run(["render"])).stderr, /^warning: .*keep their current release\n$/);
  }
});

Deno.test("render warns that machines with Secure Boot don't boot our images", async () => {
  await using home = await folderWith({});
  const topf = await Deno.readTextFile("topf.yaml");
  await write({ "topf.yaml": `${topf}\nsecureboot: true\n` });
  assert.match(
    (await home.run(["render"])).stderr,
    /release images are not signed for Secure Boot/,
  );
});

Deno.test("gen talosconfig renews its context, and keeps that of another cluster", async () => {
  await using home = await folderWith();
  const context = async () => (await home.run(["gen", "talosconfig"])).stdout.split('"')[1];
  assert.deepEqual([await context(), await context()], ["demo", "demo"]);
  await home.run(["gen", "secrets", "--force"]);
  assert.equal(await context(), "demo-1");
});

testUnless(withoutSops, "render decrypts with SOPS, and hides old and new values", async () => {
  await using home = await Home.make();
  assert.match((await home.run([...GEN, "--age", "wrong"], ENV)).stderr, /sops failed/);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(".")), []);
  await output(condaProgram("age-keygen"), ["-o", "age.key"]);
  const age = (await output(condaProgram("age-keygen"), ["-y", "age.key"])).trim();
  await home.run([...GEN, "--age", age], ENV);
  assert.match(await Deno.readTextFile("secrets.sops.yaml"), /token: ENC\[/);
  assert.match((await home.run(["render"], { PATH: "/none" })).stderr, /sops is not in PATH/);
  assert.match((await home.run(["render"], { PATH: CONDA_BIN })).stderr, /Cannot decrypt/);
  const encrypt = async (text: string) =>
    write({ "all/a.yaml": await sops(HOST, ["encrypt", "--age", age], "a.yaml", text) });
  await encrypt(`machine: {nodeAnnotations: {a: hush-1, b: "hush: 2\\nhush 3", c: hush-4}}`);
  const before = (await render()).config;
  assert.equal(before.machine.nodeAnnotations?.a, "hush-1");
  await encrypt(documents({ KubeNode: `annotations: {a: "hush'\\"5: ", b: "hush 6\\nhush 7"}` }));
  const diff = (await openFolder(HOST, ".")).redactDiff(
    configDiff(before, (await render()).config),
  );
  assert.match(diff, /^- +a: \*+$/m);
  assert.doesNotMatch(diff, /hush/);
  const file = "{path: /var/a.conf, op: create, permissions: 0o640, content: hush-8}";
  await encrypt(`machine: {files: [${file}], kubelet: {extraArgs: {root-dir: /var/hush-9}}}`);
  const withFile = (await render()).config;
  await encrypt("machine: {files: [{path: /var/hush-1, op: create, content: hush-2}]}");
  const removal = (await openFolder(HOST, "."))
    .redactDiff(configDiff(withFile, (await render()).config), withFile.machine.files);
  assert.match(removal, /^- +permissions: 0o640\n- +path: \/var\/a\.conf$[^]*^ +op: create$/m);
  assert.doesNotMatch(removal, /hush/);
  const long = (await openFolder(HOST, ".")).redactDiff(` ${"x".repeat(200)}\n+${"x".repeat(200)}`);
  assert.match(long, /^ x{90}\.{3}\n\+x{200}$/);
  for (const field of ["clusterDNS: [hush-hush-hush]", "registerWithFQDN: hush-hush-hush"]) {
    await encrypt(`machine: {kubelet: {${field}}}`);
    const { stderr } = await home.run(["render"], ENV);
    assert.match(stderr, /a.yaml: .*\*{6}/);
    assert.doesNotMatch(stderr, /hush/);
  }
});

const CIPHERTEXT = "ENC[AES256_GCM,data:AAAA,iv:AAAA,tag:AAAA,type:str]";
const SOPS_METADATA = `sops: {mac: "${CIPHERTEXT}", version: 3.9.0}\n`;

/** Runs the command without a secrets file, and with a `sops` that leaves a trace. */
async function renderWithoutSecrets(files: Record<string, string>, moreOfCluster = "") {
  await using home = await folderWith({ ...files, "bin/sops": "#!/bin/sh\n: > sops-ran\n" });
  await Deno.chmod("bin/sops", 0o755);
  await Deno.remove("secrets.yaml");
  await Deno.writeTextFile("topf.yaml", moreOfCluster, { append: true });
  const before = await output("find", ["."]);
  const result = await home.run(["render", "--without-secrets"], { PATH: `${Deno.cwd()}/bin` });
  assert.equal(await output("find", ["."]), before);
  return result;
}

Deno.test("render --without-secrets lists the files that it skips, and validates the rest", async () => {
  const { code, stdout, stderr } = await renderWithoutSecrets(
    {
      "all/login.yaml": `machine: {env: {A: "${CIPHERTEXT}"}}\n${SOPS_METADATA}`,
      "schematic.yaml": `customization: {extraKernelArgs: ["${CIPHERTEXT}"]}\n${SOPS_METADATA}`,
      "worker/dns.yaml.tpl": "machine: {kubelet: {clusterDNS: [{{ .Data.dns }}]}}",
      "worker/site.yaml.tpl": "machine: {nodeLabels: {site: {{ .Data.site }}}}",
    },
    `data: {site: a, dns: "${CIPHERTEXT}"}\nschematicId: "@schematic.yaml"\n` +
      `requiredPatches: [all/secrets.yaml]\n${SOPS_METADATA}`,
  );
  assert.deepEqual([code, stderr], [0, ""]);
  assert.deepEqual(stdout.trimEnd().split("\n"), [
    "skipped all/secrets.yaml: it is listed in requiredPatches but does not exist",
    "skipped all/login.yaml: it is encrypted",
    "skipped schematic.yaml: it is encrypted",
    "skipped worker/dns.yaml.tpl: it uses encrypted data",
    "control-plane-1 is valid",
    "w is valid",
  ]);
});

Deno.test("render --without-secrets fails only for errors that no skipped patch can fix", async () => {
  const s3 = { endpoint: "https://s3.example", region: "a", bucket: "backups" };
  const backup = { recipients: [`age1${"q".repeat(58)}`], s3 };
  const login = { accessKeyId: CIPHERTEXT, secretAccessKey: CIPHERTEXT };
  const files = {
    "control-plane/backup.yaml": JSON.stringify({ cluster: { backup } }),
    "control-plane/login.yaml": `cluster: {backup: {s3: ${
      JSON.stringify(login)
    }}}\n${SOPS_METADATA}`,
  };
  const incomplete = await renderWithoutSecrets(files);
  assert.equal(incomplete.code, 0, incomplete.stderr);
  assert.match(incomplete.stderr, /cannot fully validate control-plane-1 [^]*accessKeyId/);
  assert.doesNotMatch(incomplete.stdout, /control-plane-1 is valid/);
  for (const typo of ["machine: {kubelet: {clusterDNS: [a]}}", "machine: {kubelt: {}}"]) {
    const invalid = await renderWithoutSecrets({ ...files, "control-plane/typo.yaml": typo });
    assert.equal(invalid.code, 1);
    assert.match(invalid.stderr, /typo\.yaml/);
    assert.match(invalid.stdout, /skipped control-plane\/login\.yaml/);
  }
});

Deno.test("render --without-secrets refuses --output, and encrypted cluster settings", async () => {
  const { stderr } = await renderWithoutSecrets({}, `pause: ${CIPHERTEXT}\n${SOPS_METADATA}`);
  assert.match(stderr, /pause is encrypted; encrypt only the values in data/);
  await using home = await folderWith();
  assert.match(
    (await home.run("render --without-secrets -o -".split(" "))).stderr,
    /writes no files/,
  );
});

Deno.test("render and gen config warn about a module that no release can have", async () => {
  await using home = await folderWith({
    "all/a.yaml": "machine: {kernel: {modules: [{name: drbd}]}}",
  });
  for (const line of ["render", "gen config a https://a:6443 --config-patch @all/a.yaml"]) {
    assert.match(
      (await home.run(line.split(" "))).stderr,
      /"drbd"; Debian does not provide a signed build/,
    );
  }
});

function schematic(...names: string[]): string {
  const officialExtensions = names.map((name) => `siderolabs/${name}`);
  return JSON.stringify({ customization: { systemExtensions: { officialExtensions } } });
}

async function useSchematic(name: string): Promise<void> {
  await Deno.writeTextFile("topf.yaml", `schematicId: "@${name}"\n`, { append: true });
}

async function extensionsOf(index: number): Promise<string[]> {
  return namedExtensions((await render(index)).config.machine.install);
}

Deno.test("render gives two nodes different extensions from one template", async () => {
  await using home = await folderWith({
    "s.yaml.tpl": `customization:
  extraKernelArgs: ["host={{ .Node.Host }}"]
  systemExtensions:
    officialExtensions:
      - siderolabs/iscsi-tools
      {{- if eq .Node.Role "worker" }}
      - siderolabs/i915
      - siderolabs/drbd
      {{- end }}`,
    "all/a.yaml": "machine: {install: {extraKernelArgs: [quiet]}}",
  });
  await useSchematic("s.yaml.tpl");
  assert.deepEqual(await extensionsOf(0), ["iscsi-tools"]);
  assert.deepEqual(await extensionsOf(1), ["i915", "iscsi-tools"]);
  const { config, installer } = await render(1);
  assert.deepEqual(config.machine.install?.extraKernelArgs, ["host=w", "quiet"]);
  assert.equal(installer, IMAGES.installer);
  const { stderr } = await home.run(["render"]);
  assert.deepEqual(stderr.match(/^.* is (?:not )?\w+/gm), [
    "s.yaml.tpl: the iscsi-tools extension is available",
    "s.yaml.tpl: the i915 extension is available",
    "warning: s.yaml.tpl: the drbd extension is not supported",
  ]);
});

Deno.test("render takes a node's own schematic, and lets a patch remove an extension", async () => {
  await using _home = await folderWith({
    "schematic.yaml": schematic("i915", "nfsd"),
    "w.yaml": schematic("xe"),
    "control-plane/a.yaml": "machine: {install: {extensions: [{image: i915, $patch: delete}]}}",
  });
  const topf = await Deno.readTextFile("topf.yaml");
  await write({ "topf.yaml": topf.replace(/^( *)role: worker$/m, '$&\n$1schematicId: "@w.yaml"') });
  await useSchematic("schematic.yaml");
  assert.deepEqual([await extensionsOf(0), await extensionsOf(1)], [["nfsd"], ["xe"]]);
});

Deno.test("render refuses a missing schematic, and a kernel argument that a patch may not have", async () => {
  await using home = await folderWith();
  await useSchematic("s.yaml");
  assert.match(
    (await home.run(["render"])).stderr,
    /Cannot find "s.yaml": check the path in schematicId/,
  );
  assert.equal((await home.run(["gen", "talosconfig"])).code, 0);
  await write({ "s.yaml": "customization: {extraKernelArgs: [pti=off]}" });
  const { code, stderr } = await home.run(["render"]);
  assert.match(stderr, /s\.yaml: machine\.install\.extraKernelArgs\[0\].*only boots with pti=on/);
  assert.equal(code, 1);
});

Deno.test("render says how to use a schematic.yaml that no node names", async () => {
  await using home = await folderWith({ "schematic.yaml": schematic("i915") });
  assert.deepEqual(await extensionsOf(0), []);
  assert.match((await home.run(["render"])).stderr, /ignored: .* schematicId: "@schematic.yaml"/);
});

Deno.test("render warns about an installer of Talos in the user's own registry", async () => {
  await using _home = await folderWith({
    "control-plane/a.yaml": "machine: {install: {image: a.example/os:v1.13.9}}",
    "worker/a.yaml": `machine: {install: {image: a.example/metal-installer/${"0".repeat(64)}:a}}`,
  });
  for (const index of [0, 1]) {
    assert.match((await render(index)).warnings.join(), /looks like a Talos installer/);
  }
  assert.equal((await render(1)).installer, undefined);
});

Deno.test("talosctl render warns if no node accepts ordinary pods", async () => {
  await using home = await Home.make();
  await home.run(["gen", "cluster", "demo", "https://10.0.0.5:6443"]);
  const render = async () => (await home.run(["render", "--folder", "demo"])).stderr;
  assert.doesNotMatch(await render(), /ordinary pods/);
  await Deno.remove("demo/control-plane/00-scheduling.yaml");
  assert.match(await render(), /warning: .* no control plane node accepts ordinary pods/);
});
