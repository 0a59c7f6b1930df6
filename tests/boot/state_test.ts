/**
 * Tests the state of a node from the users' perspective: maintenance mode, all examples in
 * "Controllers and Resources" of the documentation, and configuration changes.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { credentialOptions } from "../api/credentials.ts";
import { pythonClient, pythonMissing } from "../api/python.ts";
import { blankDisk } from "../support/disks.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOT_MS, type Node, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const RESOURCE_TYPES = [
  "bootstrapstatuses.v1alpha1.talos.dev",
  "etcdsecrets.secrets.talos.dev",
  "kubernetescontrolplaneconfigs.config.talos.dev",
  "kubernetessecrets.secrets.talos.dev",
  "machineconfigs.config.talos.dev",
  "machinetypes.config.talos.dev",
  "manifests.kubernetes.talos.dev",
  "manifeststatuses.kubernetes.talos.dev",
  "namespaces.meta.cosi.dev",
  "resourcedefinitions.meta.cosi.dev",
  "rootsecrets.secrets.talos.dev",
  "secretstatuses.kubernetes.talos.dev",
  "services.v1alpha1.talos.dev",
  "staticpods.kubernetes.talos.dev",
  "staticpodstatuses.kubernetes.talos.dev",
  "timestatuses.v1alpha1.talos.dev",
];
const NAMESPACES = [
  "cluster",
  "config",
  "controlplane",
  "etcd",
  "extras",
  "hardware",
  "k8s",
  "kubespan",
  "meta",
  "network",
  "runtime",
  "secrets",
];
/** Timeout for a change to become visible. */
const VISIBLE_MS = 240_000;

let node: Node;
let user: Talosctl;
let yaml = "";
let directory = "";

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "state-test-" });
});

Deno.test.afterAll(async () => {
  await node?.[Symbol.asyncDispose]();
  await user?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns a transport without a client certificate. */
function anonymousTransport() {
  return tlsTransport({ host: node.address, port: 50000, timeoutMs: 60_000 });
}

/** Returns the cells of a table. */
function rows(table: string): string[][] {
  return table.trimEnd().split("\n").map((line) => line.trim().split(/ {2,}/));
}

function waitFor(condition: () => boolean | Promise<boolean>, what: () => string): Promise<void> {
  return until(async () => assert.ok(await condition(), what()), VISIBLE_MS, node.vm, 2_000);
}

function applyInsecure(...args: string[]): string[] {
  return ["apply-config", "--insecure", "--nodes", node.address, ...args];
}

bootTest("a machine without a configuration asks for one on its console", async () => {
  const disk = join(directory, "disk.raw");
  await blankDisk(disk, 64 << 20);
  node = await startNode({
    arguments: ["talos.config=none"],
    memoryMib: 2048,
    disks: [disk],
    config: (text) => yaml = text,
  });
  user = await Talosctl.administrator(node);
  await user.file("config.yaml", yaml);
  const [, guest] = await node.vm.until(
    /talosctl apply-config --insecure --nodes (\S+) \\\s+--cert-fingerprint '/,
    BOOT_MS,
  );
  assert.match(guest ?? "", /^10\.0\.2\.\d+$|:/);
});

bootTest(
  "maintenance mode serves GenerateConfiguration, Interfaces and Disks, but not Version or Reboot",
  async () => {
    const transport = anonymousTransport();
    const machine = createClient(MachineService, transport);
    await until(() => assert.rejects(machine.version({}), isUnimplemented), BOOT_MS, node.vm);
    await assert.rejects(machine.reboot({}), isUnimplemented);
    await assert.rejects(machine.generateConfiguration({}), /config version/);
    const links = (await createClient(NetworkService, transport).interfaces({})).messages[0];
    assert.ok(links?.interfaces.some(({ name }) => name === "lo"));
    const disks = (await createClient(StorageService, transport).disks({})).messages[0]?.disks;
    assert.deepEqual(disks?.map(({ deviceName, size }) => [deviceName, size]), [
      ["/dev/vda", 64n << 20n],
    ]);
    transport.close();
  },
);

function isUnimplemented(error: unknown): boolean {
  assert.ok(error instanceof ConnectError);
  assert.equal(Code[error.code], "Unimplemented", error.message);
  return true;
}

bootTest(
  "talosctl applies the configuration only to the machine with that fingerprint",
  async () => {
    const [, fingerprint = ""] = await node.vm.until(/--cert-fingerprint '([^']+)'/, VISIBLE_MS);
    const wrong = await user.run(
      applyInsecure("--cert-fingerprint", "AAAA", "--file", "config.yaml"),
    );
    assert.equal(wrong.code, 1);
    assert.match(wrong.stderr, /does not match any of the pinned fingerprints/);
    const nonsense = await user.file("nonsense.yaml", "machine: {type: 7}\n");
    const refused = await user.run(applyInsecure("--file", nonsense));
    assert.equal(refused.code, 1);
    assert.match(refused.stderr, /machine\.type|has no "cluster" section/);
    await user.print(applyInsecure("--cert-fingerprint", fingerprint, "--file", "config.yaml"));
    await node.ready();
    await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS);
    const transport = anonymousTransport();
    await assert.rejects(createClient(MachineService, transport).version({}));
    transport.close();
  },
);

bootTest("talosctl get lists types and namespaces", async () => {
  const types = rows(await user.print(["get", "rd"]));
  assert.deepEqual(types[0], ["NODE", "NAMESPACE", "TYPE", "ID", "VERSION"]);
  assert.deepEqual(
    types.slice(1).map((row) => row[3]).filter((id) => RESOURCE_TYPES.includes(id!)),
    RESOURCE_TYPES,
  );
  assert.ok(types.slice(1).every((row) => row[0] === node.address));
  assert.ok(types.slice(1).every((row) => row[2] === "ResourceDefinition" && row[4] === "1"));
  const namespaces = rows(await user.print(["get", "namespaces"]));
  assert.deepEqual(namespaces.slice(1).map((row) => row.slice(1)), [
    ...NAMESPACES.map((name) => ["meta", "Namespace", name, "1"]),
  ]);
  const one = rows(await user.print(["get", "ns", "config"]));
  assert.deepEqual(one.slice(1), [[node.address, "meta", "Namespace", "config", "1"]]);
});

bootTest("talosctl get prints a definition as YAML and rejects an ambiguous alias", async () => {
  const id = "resourcedefinitions.meta.cosi.dev";
  const text = await user.print(["get", "rd", id, "-o", "yaml"]);
  for (
    const part of [
      `node: ${node.address}\n`,
      "metadata:\n    namespace: meta\n    type: ResourceDefinitions.meta.cosi.dev\n",
      `    id: ${id}\n    version: 1\n    phase: running\n`,
      "spec:\n    type: ResourceDefinitions.meta.cosi.dev\n    displayType: ResourceDefinition\n",
      "        - resourcedefinitions.meta.cosi\n        - rd\n        - rds\n",
      "    printColumns: []\n    defaultNamespace: meta\n",
    ]
  ) assert.ok(text.includes(part), `${part}\nis not in\n${text}`);
  const { code, stderr } = await user.run(["get", "sps"]);
  assert.equal(code, 1);
  assert.match(
    stderr,
    /"sps" matches several resource types; use one of: .*staticpods.*staticpodstatuses/i,
  );
});

bootTest("talosctl get mc -o yaml prints the configuration with its comments", async () => {
  const text = await user.print(["get", "machineconfig", "-o", "yaml"]);
  assert.match(text, /^ {4}id: v1alpha1$/m);
  assert.equal(specOf(text), `${yaml.trimEnd()}\n`);
  assert.match(text, /# The configuration format version\./);
  const json = JSON.parse(await user.print(["get", "mc", "v1alpha1", "-o", "json"]));
  assert.equal(json.spec.version, "v1alpha1");
});

bootTest("talosctl get svc -w reports a service that restarts", async () => {
  await using watch = user.follow(["get", "svc", "-w"]);
  const row = (mark: string) => new RegExp(`^\\S+ +${mark} +runtime +Service +timed +\\d+`, "m");
  await waitFor(() => row("\\+").test(watch.text), () => watch.text);
  assert.match(
    watch.text,
    /^NODE +\* +NAMESPACE +TYPE +ID +VERSION +RUNNING +HEALTHY\n/,
  );
  const before = watch.text.length;
  await user.print(["service", "timed", "restart"]);
  const later = () => watch.text.slice(before);
  await waitFor(() => row("-").test(later()) && row("\\+").test(later()), () => watch.text);
});

bootTest("talosctl inspect dependencies prints a graph that Graphviz can render", async () => {
  for (const more of [[], ["--with-resources"]]) {
    const graph = await user.print(["inspect", "dependencies", ...more]);
    assert.match(graph, /^digraph {2}\{/);
    assert.match(graph, /config\.MachineTypeController/);
    if (more.length > 0) assert.match(graph, /kube-apiserver/);
    const dot = new Deno.Command("dot", { args: ["-Tpng"], stdin: "piped", stdout: "piped" })
      .spawn();
    const png = dot.output();
    const writer = dot.stdin.getWriter();
    await writer.write(new TextEncoder().encode(graph));
    await writer.close();
    const { success, stdout } = await png;
    assert.ok(success);
    assert.deepEqual([...stdout.subarray(1, 4)], [0x50, 0x4e, 0x47]);
  }
});

bootTest("grpcio reads resources", async () => {
  const client = await pythonClient();
  const credentials = await credentialOptions(directory, node.ca.crt, node.admin);
  const options = ["--endpoint", `${node.address}:50000`, ...credentials, "--timeout", "60"];
  const results = await client.run("state", options);
  assert.deepEqual(results.filter(({ pass }) => !pass), []);
  assert.ok(results.length >= 9, `${results.length} cases`);
}, { unless: pythonMissing() });

/** Returns the running configuration. */
async function running(): Promise<string> {
  return specOf(await user.print(["get", "mc", "-o", "yaml"]));
}

/** Returns the part of a resource's YAML below `spec`. */
function specOf(text: string): string {
  return `${text.slice(text.indexOf("spec:\n") + 6).replaceAll(/^ {4}/gm, "").trimEnd()}\n`;
}

function patchOf(path: string, value: unknown): string[] {
  return ["-p", JSON.stringify([{ op: "replace", path, value }])];
}

bootTest("a patch changes one line immediately, and the controllers react to it", async () => {
  const before = (await running()).split("\n");
  const patch = ["patch", "mc", "--immediate"];
  const output = await user.print([...patch, ...patchOf("/cluster/clusterName", "patched")]);
  assert.equal(output, `patched mc on node ${node.address}\n`);
  const changed = (await running()).split("\n").filter((line, i) => line !== before[i]);
  assert.deepEqual(changed.map((line) => line.replace(/ #.*/, "").trim()), [
    "clusterName: patched",
  ]);
  await user.print([...patch, ...patchOf("/cluster/scheduler", { extraArgs: { v: "4" } })]);
  await waitFor(
    async () => /v: "?4/.test(await user.print(["get", "kcpc", "kube-scheduler", "-o", "yaml"])),
    () => "kube-scheduler has no argument v",
  );
  const same = await user.print([...patch, ...patchOf("/cluster/clusterName", "patched")]);
  assert.equal(same, "Nothing to apply: no changes detected.\n");
});

bootTest("talosctl edit applies the edited configuration and keeps its comments", async () => {
  const editor = { TALOS_EDITOR: "sed -i 's/clusterName: patched/clusterName: edited/'" };
  await user.print(["edit", "machineconfig", "--immediate"], editor);
  const text = await running();
  assert.match(text, /clusterName: edited/);
  assert.match(text, /# The configuration format version\./);
});

bootTest(
  "a node without a STATE volume rejects changes that need a reboot, and keeps its configuration",
  async () => {
    const before = await running();
    const disks = [{ device: "/dev/sdz", partitions: [{ mountpoint: "/var/mnt/other" }] }];
    const args = ["patch", "mc", "-p", JSON.stringify({ machine: { disks } })];
    const immediate = await user.run([...args, "--immediate"]);
    assert.equal(immediate.code, 1);
    assert.match(immediate.stderr, /applied in immediate mode\ndiff: @@[^]*\/dev\/sdz/);
    for (const mode of [[], ["--on-reboot"]]) {
      const { code, stderr } = await user.run([...args, ...mode]);
      assert.equal(code, 1);
      assert.match(stderr, /this node has no STATE volume/);
    }
    const dry = await user.run([...args, "--dry-run", "--immediate"]);
    assert.equal(dry.code, 1);
    assert.match(dry.stdout, /^\+.*\/dev\/sdz$/m);
    assert.match(dry.stderr, /would be rejected: this change needs a reboot/);
    await user.print(["gen", "config", "other", "https://127.0.0.1:6443", "-o", "other"]);
    const other = await user.run(["apply-config", "--immediate", "-f", "other/controlplane.yaml"]);
    assert.match(other.stderr, /for another cluster/);
    assert.equal(await running(), before);
  },
);

bootTest("a configuration on trial is rolled back unless it is confirmed", async () => {
  const tried = patchOf("/cluster/clusterName", "tried");
  const diff = await user.print(["patch", "mc", "--dry-run", "--immediate", ...tried]);
  assert.match(diff, /^\+.*clusterName: tried$/m);
  assert.match(await running(), /clusterName: edited/);
  await user.print(["patch", "mc", "--try", "--timeout", "40s", ...tried]);
  assert.match(await running(), /clusterName: tried/);
  await waitFor(
    async () => /clusterName: edited/.test(await running()),
    () => "the configuration was not rolled back",
  );
  await user.print(["patch", "mc", "--try", "--timeout", "10m", ...tried]);
  await user.print(["apply-config", "--confirm"]);
  // No configuration is on trial any more.
  assert.match(
    (await user.run(["apply-config", "--confirm"])).stderr,
    /no configuration is on trial/,
  );
  assert.match(await running(), /clusterName: tried/);
});

bootTest(
  "apply-config accepts a configuration of 600 kB and rejects one over 4 MiB",
  async () => {
    const apply = async (bytes: number) => {
      const text = `${await running()}# ${"x".repeat(bytes)}\n`;
      return await user.run(["apply-config", "--immediate", "-f", await user.file("big", text)]);
    };
    const accepted = await apply(600_000);
    assert.equal(accepted.code, 0, accepted.stderr);
    const refused = await apply(4 << 20);
    assert.equal(refused.code, 1);
    assert.match(refused.stderr, /the file is larger than 4 MiB/);
  },
);
