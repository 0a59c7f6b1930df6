/** Tests that every command gives the same refusals and warnings for the same change. */
// @size ci
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { kubernetesImages } from "$lib/config/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { SimulatedCluster, type SimulatedNode } from "./preflight_cluster.ts";
import type { Run } from "./spec.ts";

shortenSleeps(100);

type Host = "cp" | "w1" | "w2";

interface Row {
  readonly title: string;
  /** A patch that the nodes already have. Default: none. */
  readonly base?: Partial<Record<Host, string>>;
  readonly patch: string;
  /** The groups of nodes that get the patch. Default: one worker, and both. */
  readonly targets?: readonly (readonly Host[])[];
  /** Default: none. */
  readonly flags?: readonly string[];
  /** The answer has one line for each pattern, and no others. `refused:` marks a refusal. */
  readonly answer: readonly RegExp[];
}

const document = (kind: string, fields: string) =>
  `---\n{apiVersion: v1alpha1, kind: ${kind}, ${fields}}\n`;
const file = (path: string) =>
  `machine: {files: [{path: ${path}, op: create, content: "[debug]\\nlevel = 'info'"}]}`;
const eth0 = (fields: string) => `machine: {network: {interfaces: [{interface: eth0, ${fields}}]}}`;
const linkConfig = (address: string) =>
  document("LinkConfig", `name: eth0, addresses: [{address: ${address}}]`);

const TAINT = "machine: {nodeTaints: {dedicated: 'storage:NoExecute'}}";
const EVICTS = /^warning: this change will evict 1 pod from w1, .*: Deployment shop\/web$/;
const STRANDS =
  /^refused: .* no node could run the pods for Deployment shop\/web; .*--skip-workload/;
const CONTAINERD = /^warning: the new containerd settings on w1(, w2)? only /;
const LOSES_PORT = /^warning: all hosts will lose access to TCP node port 30080 .* on w1(, w2)?$/;
const RENAMED = /^warning: w1 will register as a new Node named \w+, /;
const TAKES_ADDRESS =
  /^refused: w1 would get the address 192\.0\.2\.7, which w2 already uses; .* add --force$/;
const LOW_LIMIT = "machine: {sysctls: {fs.file-max: '100'}}";

const ROWS: readonly Row[] = [
  { title: "a label", patch: "machine: {nodeLabels: {rack: a}}", answer: [] },
  { title: "a taint that strands a Deployment", patch: TAINT, answer: [EVICTS, STRANDS] },
  {
    title: "that taint with --skip-workload-check",
    patch: TAINT,
    flags: ["--skip-workload-check"],
    answer: [EVICTS, /^warning: .* no node could run the pods for Deployment shop\/web$/],
  },
  {
    title: "a taint that strands a Deployment only if both workers get it",
    patch: "machine: {nodeTaints: {dedicated: 'storage:NoSchedule'}}",
    targets: [["w1", "w2"]],
    answer: [/^refused: .* no node could run the pods for Deployment shop\/api; /],
  },
  ...["allowSchedulingOnMasters", "allowSchedulingOnControlPlanes"].map((field): Row => ({
    title: `${field}: false`,
    base: { cp: `cluster: {${field}: true}` },
    patch: `cluster: {${field}: false}`,
    targets: [["cp"]],
    answer: [/^refused: .* no node could run the pods for Deployment shop\/db; /],
  })),
  { title: "containerd settings", patch: file("/var/cri/conf.d/my.toml"), answer: [CONTAINERD] },
  {
    title: "containerd settings at the path of Talos 1.x",
    patch: file("/etc/cri/conf.d/20-customization.part"),
    answer: [CONTAINERD],
  },
  {
    title: "a firewall from a NetworkDefaultActionConfig",
    patch: document("NetworkDefaultActionConfig", "ingress: block") + document(
      "NetworkRuleConfig",
      "name: cluster, ingress: [{subnet: 0.0.0.0/0}], " +
        "portSelector: {protocol: tcp, ports: [1-29999, 50000-50001]}",
    ),
    answer: [LOSES_PORT],
  },
  ...[
    ["hostname", (name: string) => `machine: {network: {hostname: ${name}}}`] as const,
    ["HostnameConfig", (name: string) => document("HostnameConfig", `hostname: ${name}`)] as const,
  ].flatMap(([spelling, named]): Row[] => [
    { title: `a new ${spelling}`, patch: named("new"), targets: [["w1"]], answer: [RENAMED] },
    {
      title: `another node's ${spelling}`,
      patch: named("w2"),
      targets: [["w1"]],
      answer: [
        RENAMED,
        /^refused: w1 would get the name w2, which w2 already uses; .* add --force$/,
      ],
    },
  ]),
  {
    title: "another node's host name with --force",
    patch: "machine: {network: {hostname: w2}}",
    targets: [["w1"]],
    flags: ["--force"],
    answer: [RENAMED, /^warning: w1 would get the name w2, which w2 already uses$/],
  },
  ...[
    ["interfaces", (address: string) => eth0(`addresses: [${address}]`)] as const,
    ["LinkConfig", linkConfig] as const,
  ].map(([spelling, withAddress]): Row => ({
    title: `another node's second address in ${spelling}`,
    base: { w2: withAddress("192.0.2.7/24") },
    patch: withAddress("192.0.2.7/24"),
    targets: [["w1"]],
    answer: [TAKES_ADDRESS],
  })),
  {
    title: "a new virtual IP in a Layer2VIPConfig",
    base: { cp: document("Layer2VIPConfig", "name: 192.0.2.50, link: eth0") },
    patch: document("Layer2VIPConfig", "name: 192.0.2.50, $patch: delete"),
    targets: [["cp"]],
    answer: [/^warning: this change removes the address 192\.0\.2\.50 from cp; /],
  },
  {
    title: "a value with a validation warning",
    patch: "machine: {registries: {mirrors: {docker.io: {endpoints: ['192.0.2.9:5000']}}}}",
    answer: [/^warning: machine\.registries\.mirrors.*: no scheme given, /],
  },
  {
    title: "a sysctl that the node refuses",
    patch: LOW_LIMIT,
    answer: [/^refused: .*it would be rolled back; use --skip-trial to apply it anyway$/],
  },
  {
    title: "a field about which the node warns",
    patch: "cluster: {proxy: {disabled: true}}",
    targets: [["cp"]],
    // The simulated nodes have no Kubernetes to ask about the add-on's owner.
    answer: [
      /^warning: cluster\.proxy\.disabled: the add-on's existing pods keep /,
      /^warning: cannot tell whether/,
    ],
  },
];

/** The messages of all checks in the table. Each pattern ends where the message does. */
const MESSAGE = new RegExp(
  "(this change will evict|with the new labels|the new containerd|all hosts|" +
    "\\S+ will register as|" +
    "\\S+ would (get|share)|this change removes|cannot (tell|check)|" +
    "machine\\.registries\\S+ no|cluster\\.proxy\\S+ the|Cannot apply).*",
);

/** Returns the distinct warnings and refusals of a command, with host names for addresses. */
function answerOf(cluster: SimulatedCluster, { stdout, stderr }: Run): string[] {
  const named = cluster.nodes
    .reduce((text, { address, name }) => text.replaceAll(address, name), stdout + stderr);
  const messages = named.split("\n").flatMap((line) => MESSAGE.exec(line)?.[0] ?? []);
  const isRefusal = (message: string) => /; if that is intended|use --skip-trial/.test(message);
  return [...new Set(messages)].map((one) => `${isRefusal(one) ? "refused" : "warning"}: ${one}`);
}

/** Returns the arguments of each command that can make a change to these nodes. */
function commandsFor(nodes: readonly SimulatedNode[], patch: string): string[][] {
  const selection = ["-n", nodes.map(({ address }) => address).join()];
  const direct = [
    ["patch", "mc", "-p", patch],
    ["apply-config", "-f", "wanted.yaml"],
    ["edit", "mc"],
    ...nodes.length === 1 ? [["config-history", "restore", "1"]] : [],
  ].map((args) => [...args, ...selection]);
  return [["plan"], ["sync", "--yes"], ...direct, ...direct.map((args) => [...args, "--dry-run"])];
}

/** Puts a change into the folder. The result runs a command, each time on reset nodes. */
async function prepare(
  cluster: SimulatedCluster,
  row: Omit<Row, "title" | "answer">,
  hosts: readonly Host[],
) {
  const nodes = hosts.map((host) => cluster[host]);
  await cluster.render("2-change.yaml", "", []);
  const [[host = "cp", base = ""] = []] = Object.entries(row.base ?? {});
  const before = await cluster.render("1-base.yaml", base, [cluster[host as Host]]);
  const after = await cluster.render("2-change.yaml", row.patch, nodes);
  const wanted = after.get(nodes[0]!)!;
  await Deno.writeTextFile("wanted.yaml", wanted);
  for (const node of nodes) node.earlierText = wanted;
  return async (args: readonly string[]) => {
    for (const [node, text] of before) node.reset(text);
    const run = await cluster.run([...args, ...row.flags ?? []], () => wanted);
    const changed = nodes.filter((node) => node.text !== before.get(node));
    return { ...run, changed, answer: answerOf(cluster, run) };
  };
}

Deno.test("all commands give the same answer for a change", async (t) => {
  await using cluster = await SimulatedCluster.start();
  for (const row of ROWS) {
    for (const hosts of row.targets ?? [["w1"], ["w1", "w2"]] as const) {
      await t.step(`${row.title}, on ${hosts.join(" and ")}`, async () => {
        const run = await prepare(cluster, row, hosts);
        const isRefused = row.answer.some(({ source }) => source.startsWith("^refused"));
        for (const args of commandsFor(hosts.map((host) => cluster[host]), row.patch)) {
          const { code, stdout, stderr, changed, answer } = await run(args);
          const context = `${args.join(" ")}\n${stdout}${stderr}`;
          // `edit` takes one node at a time, so its messages name one node each.
          const isStepwise = args[0] === "edit" && hosts.length > 1;
          const lines = answer.map((line) => isStepwise ? line.replace(" on w2", " on w1") : line);
          const matching = row.answer.map((pattern) => lines.filter((line) => pattern.test(line)));
          assert.ok(matching.every((found) => found.length > 0), context);
          assert.deepEqual(lines.filter((line) => !matching.flat().includes(line)), [], context);
          const acceptedCode = args[0] === "plan" ? 2 : 0;
          assert.equal(code, isRefused ? 1 : acceptedCode, context);
          const applies = !isRefused && args[0] !== "plan" && !args.includes("--dry-run");
          if (!isStepwise || applies) {
            assert.equal(changed.length, applies ? hosts.length : 0, context);
          }
        }
      });
    }
  }
});

function patchArgs(patch: string, ...nodes: SimulatedNode[]): string[] {
  return ["patch", "mc", "-p", patch, "-n", nodes.map(({ address }) => address).join()];
}

Deno.test("patch only warns with --skip-trial, --try and --on-reboot", async () => {
  await using cluster = await SimulatedCluster.start();
  for (const patch of [TAINT, LOW_LIMIT, "machine: {network: {hostname: w2}}"]) {
    const run = await prepare(cluster, { patch }, ["w1"]);
    for (const flags of ["--skip-trial", "--skip-trial --dry-run", "--try", "--on-reboot"]) {
      const { code, stderr } = await run([...patchArgs(patch, cluster.w1), ...flags.split(" ")]);
      assert.equal(code, 0, `${flags}: ${stderr}`);
      assert.match(
        stderr,
        /no node could run the pods|only 100 open files|would get the name/,
        flags,
      );
    }
  }
});

Deno.test("patch gives several nodes one name or address only with --force", async () => {
  await using cluster = await SimulatedCluster.start();
  for (const patch of ["machine: {network: {hostname: x}}", linkConfig("192.0.2.7/24")]) {
    const run = await prepare(cluster, { patch }, ["w1", "w2"]);
    const args = patchArgs(patch, cluster.w1, cluster.w2);
    for (const flags of [[], ["--dry-run"], ["--on-reboot"], ["--skip-trial"], ["--parallel"]]) {
      const { code, stderr, changed } = await run([...args, ...flags]);
      assert.match(stderr, /would share the (name x|address 192\.0\.2\.7); .* add --force/);
      assert.deepEqual([code, changed], [1, []]);
    }
    assert.equal((await run([...args, "--force"])).changed.length, 2);
  }
});

Deno.test("patch upgrades a kubelet past the API server only with --force", async () => {
  await using cluster = await SimulatedCluster.start();
  const { kubelet, apiServer } = kubernetesImages("1.36.8");
  await cluster.render("0-old.yaml", `machine: {kubelet: {image: '${kubelet}'}}`, cluster.nodes);
  const base = { cp: `cluster: {apiServer: {image: '${apiServer}'}}` };
  const patch = `machine: {kubelet: {image: '${kubernetesImages("1.37.3").kubelet}'}}`;
  const run = await prepare(cluster, { base, patch }, ["w1"]);
  const args = patchArgs(patch, cluster.w1);
  const { code, stderr, changed } = await run(args);
  assert.match(stderr, /Kubernetes 1\.37 is newer than the API server \(1\.36\).* add --force/);
  assert.deepEqual([code, changed], [1, []]);
  assert.deepEqual((await run([...args, "--force"])).changed, [cluster.w1]);
});

Deno.test("patch changes no node if the last one would refuse", async () => {
  await using cluster = await SimulatedCluster.start();
  const base = { w1: "machine: {sysctls: {fs.file-max: '200'}}" };
  const run = await prepare(cluster, { base, patch: LOW_LIMIT }, ["w1", "w2"]);
  const { stderr, changed } = await run(patchArgs(LOW_LIMIT, cluster.w1, cluster.w2));
  assert.match(stderr, /would be rolled back[^]*Stopped: nothing was changed/);
  assert.deepEqual(changed, []);
});

Deno.test("patch warns and continues if the caller may not read what a check needs", async () => {
  await using cluster = await SimulatedCluster.start();
  const run = await prepare(cluster, { patch: TAINT }, ["w1"]);
  for (const denied of ["Problems", "Placement"]) {
    cluster.beforeAnswer = (method) => {
      if (method === denied) throw new ConnectError("not authorized", Code.PermissionDenied);
    };
    const { code, stderr, changed } = await run(patchArgs(TAINT, cluster.w1));
    assert.match(stderr, /^warning: cannot check how the labels and taints would affect pods: /);
    assert.deepEqual([code, changed], [0, [cluster.w1]]);
  }
});

/** Accepts connections and never responds, which looks like dropped packets to a TLS client. */
function listenSilently(hostname: string): Disposable {
  const listener = Deno.listen({ hostname, port: APID_PORT });
  const accepted: Deno.Conn[] = [];
  (async () => {
    for await (const connection of listener) accepted.push(connection);
  })();
  return { [Symbol.dispose]: () => [listener, ...accepted].forEach((one) => one.close()) };
}

const OUTAGES: Readonly<Record<string, (cluster: SimulatedCluster) => void | Promise<void>>> = {
  "refuses connections": (cluster) => cluster.switchOff(cluster.cp),
  async "is silent"(cluster) {
    await cluster.switchOff(cluster.cp);
    cluster.use(listenSilently(cluster.cp.address));
  },
  "accepts calls but never responds"(cluster) {
    cluster.beforeAnswer = (_, signal) =>
      new Promise((resolve) => signal.addEventListener("abort", () => resolve()));
  },
};

for (const [title, begin] of Object.entries(OUTAGES)) {
  Deno.test(`patch changes a worker within 15 s if the only control plane ${title}`, async () => {
    await using cluster = await SimulatedCluster.start();
    const { cp, w1 } = cluster;
    // Each part needs the cluster for another check.
    const patch = "machine: {nodeTaints: {a: NoExecute}, network: {hostname: new}}";
    const run = await prepare(cluster, { patch }, ["w1"]);
    await begin(cluster);
    for (const endpoints of [w1.address, `${cp.address},${w1.address}`]) {
      const startMs = performance.now();
      const { code, stderr, changed } = await run([...patchArgs(patch, w1), "-e", endpoints]);
      assert.deepEqual([code, changed], [0, [w1]], stderr);
      assert.match(
        stderr,
        /^warning: cannot check how the labels .*: none of the endpoints is a reachable/m,
      );
      assert.ok(performance.now() - startMs < 15_000, endpoints);
    }
  });
}
