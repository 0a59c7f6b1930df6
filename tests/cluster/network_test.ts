/** Tests the firewall, bridges and selectors. Each node has its own case, so that they overlap. */
// @size ci, long
import assert from "node:assert/strict";
import { isOver, type Pod } from "$lib/kube/mod.ts";
import { parseSockets } from "$lib/procfs/mod.ts";
import { DNS_PODS, untilDnsIsSpread } from "./_dns.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { BLOCK, type Document, documents, open } from "./documents.ts";
import { neighbor, pod, type Sender } from "./paths.ts";

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const THIRD = "10.0.2.17";
const CLIENT = "10.0.2.2/32";
const NODES = "10.0.2.0/27";
const NEIGHBOR = "10.0.2.66";
const TCP_LISTEN = 10;
const LIMIT_MS = 60_000;

/** Applies the first configuration of a node with further documents, and waits for the verdict. */
async function apply(
  cluster: ContainerCluster,
  node: string,
  more: Document[],
  via = node,
  flags: string[] = [],
) {
  const first = await Deno.readTextFile(cluster.configFile(node));
  const file = await cluster.user.file(node, first + documents(...more));
  const args = ["-e", via, "-n", node, "apply-config", "-f", file, ...flags];
  const { code, stderr } = await cluster.inNetwork(...cluster.user.commandLine(args));
  const lines = (await cluster.console(node)).split("\n");
  return { code, output: [stderr, ...lines.slice(-40)].join("\n"), stderr };
}

async function assertKept(...args: Parameters<typeof apply>) {
  const { code, output } = await apply(...args);
  assert.equal(code, 0, output);
}

async function assertRolledBack(cause: RegExp, ...args: Parameters<typeof apply>) {
  const { code, stderr, output } = await apply(...args);
  assert.equal(code, 1, output);
  assert.match(/the change was rolled back: .*/.exec(stderr)?.[0] ?? output, cause);
}

/** Returns those of the ports of a node to which another node can connect. */
async function openPorts(cluster: ContainerCluster, from: string, to: string, ports: number[]) {
  const script = `
    const open = await Promise.all(${JSON.stringify(ports)}.map((port) => Promise.race([
      Deno.connect({ hostname: "${to}", port }).then(() => [port]),
      new Promise((resolve) => setTimeout(resolve, 1500, [])),
    ])));
    console.log(JSON.stringify(open.flat()));
    Deno.exit(0);`;
  return JSON.parse(await cluster.evaluate(from, script));
}

async function closesPort(cluster: ContainerCluster) {
  const ports = [50000, 50001];
  await assertKept(cluster, FIRST, [BLOCK, open([50000], NODES), open([50001], CLIENT)]);
  assert.deepEqual(await openPorts(cluster, SECOND, FIRST, ports), [50000]);
  await assertKept(cluster, FIRST, []);
  assert.deepEqual(await openPorts(cluster, SECOND, FIRST, ports), ports);
}

async function undoesLockOut(cluster: ContainerCluster) {
  const cause =
    /blocks the host that sent the change \(10\.0\.2\.2\) from reaching the API on TCP port 50000/;
  await assertRolledBack(cause, cluster, SECOND, [BLOCK, open([50000], "192.0.2.0/24")]);
  assert.match(await cluster.talosctl(SECOND, "get", "problems"), /config\.rolledBack/);
}

async function movesToBridge(cluster: ContainerCluster) {
  const alias = (name: string, match: string): Document => [
    "LinkAliasConfig",
    { name, selector: { match } },
  ];
  await assertKept(cluster, THIRD, [
    alias("uplink", 'link.driver in ["veth", "igb"]'),
    alias("storage", 'link.driver == "mlx5_core"'),
    ["LinkConfig", { name: "storage", mtu: 9000 }],
    ["BridgeConfig", {
      name: "br0",
      links: ["uplink"],
      addresses: [{ address: `${THIRD}/24` }],
      routes: [{ gateway: "10.0.2.2" }],
    }],
  ]);
  const addresses = () => cluster.talosctl(THIRD, "get", "addresses");
  assert.deepEqual((await addresses()).match(/\w+(?=\/10\.0\.2\.17)/g), ["br0"]);
  await eventually(async () => {
    const { address } = cluster.node(THIRD);
    const { stdout } = await cluster.user.run(["-e", address, "-n", address, "why"]);
    assert.match(stdout, /storage {link\.driver == "mlx5_core"}/);
  }, LIMIT_MS);
  await assertKept(cluster, THIRD, []);
  assert.deepEqual((await addresses()).match(/\w+(?=\/10\.0\.2\.17)/g), ["eth0"]);
}

containerTest("nodes close a port, undo a lock-out, and move to a bridge and back", async () => {
  await using cluster = await ContainerCluster.create({ masters: 3, kubernetes: false });
  const cases = [closesPort, undoesLockOut, movesToBridge].map((run) => run(cluster));
  const failed = (await Promise.allSettled(cases)).filter((one) => one.status === "rejected");
  assert.equal(failed.length, 0, failed.map(({ reason }) => reason.stack).join("\n\n"));
  for (const node of [FIRST, SECOND, THIRD]) assert.equal(await cluster.boots(node), 1);
}, { kubernetes: false, size: "every" });

/** The rules that the guide recommends. */
const ON_WORKERS = [BLOCK, open([10250, 50000], NODES), open([4789], NODES, "udp")];
const ON_CONTROL_PLANES = [
  ...ON_WORKERS,
  open([6443, 50001], NODES),
  open(["2379-2380"], `${FIRST}/32`),
];

let kubernetes: ContainerCluster;

const stack = new AsyncDisposableStack();
/** A pod on the worker, and a host that no rule admits and whose routes lead through the worker. */
let senders: Record<"pod" | "neighbor", Sender>;
/** What they reach without a firewall. */
let targets: Record<keyof typeof senders, string[]>;

Deno.test.afterAll(() => stack.disposeAsync());

/** Returns each listening port of a node with each of its IPv4 addresses. */
async function listeningPorts(node: string): Promise<string[]> {
  const read = (name: string) => kubernetes.talosctl(node, "read", `/proc/net/${name}`);
  const sockets = [...parseSockets(await read("tcp") + await read("tcp6"))];
  const ports = sockets.filter(({ state }) => state === TCP_LISTEN).map((one) => one.localport);
  const addresses = (await kubernetes.talosctl(node, "get", "addresses")).match(/10(\.\d+){3}/g);
  return [...new Set(addresses!.flatMap((address) => ports.map((port) => `${address}:${port}`)))];
}

containerTest(
  "without a firewall, a pod reaches the ports of nodes, but not 127.0.0.1",
  async () => {
    kubernetes = stack.use(await ContainerCluster.create({ workers: 1 }));
    senders = {
      pod: await pod(kubernetes, "test-worker-1"),
      neighbor: await neighbor(kubernetes, { address: NEIGHBOR, router: SECOND }, stack),
    };
    const { kubectl } = kubernetes;
    const system = (line: string) => kubectl.print(["-n", "kube-system", ...line.split(" ")]);
    await system("expose deployment coredns --name=published --type=NodePort --port=9153");
    const nodePort = await system("get service published -o jsonpath={.spec.ports[0].nodePort}");
    await untilDnsIsSpread(kubernetes);
    // The pod that moved to the worker keeps responding at its old address for a few seconds.
    const { items }: { items: Pod[] } = await kubectl.get(...DNS_PODS);
    const inCluster = ["10.96.0.1:443", "10.96.0.10:53", `${SECOND}:${nodePort.trim()}`]
      .concat(items.filter((one) => !isOver(one)).map(({ status }) => `${status?.podIP}:53`));
    for (const sender of Object.values(senders)) {
      await eventually(
        async () => assert.deepEqual(await sender.reached(inCluster), inCluster),
        LIMIT_MS,
      );
    }
    const ports = [...await listeningPorts(FIRST), ...await listeningPorts(SECOND)];
    targets = {
      pod: await senders.pod.reached([...inCluster, ...ports]),
      neighbor: await senders.neighbor.reached([...inCluster, ...ports]),
    };
    for (const found of Object.values(targets)) {
      assert.ok(found.filter((target) => /^10\.244\..*:50000/.test(target)).length > 1, `${found}`);
    }
    // The host port has set this. The pod then gets a route to the 127.0.0.1 of its node.
    const sysctl = "/proc/sys/net/ipv4/conf/cni0/route_localnet";
    assert.equal(await kubernetes.talosctl(SECOND, "read", sysctl), "1\n");
    await senders.pod.run(
      "sh",
      "-ec",
      `ip addr flush lo; echo 1 > ${sysctl.replace("cni0", "eth0")}`,
    );
    const loopback = ["127.0.0.1:7445", "127.0.0.1:10249", "127.0.0.1:50000"];
    assert.deepEqual(await senders.pod.reached(loopback), []);
  },
  { size: "long", startsMachine: true },
);

containerTest("the firewall closes etcd for a worker", async () => {
  assert.deepEqual(await openPorts(kubernetes, SECOND, FIRST, [2379, 6443]), [2379, 6443]);
  // These rules also close the node port and the host port, which the next tests rely on.
  const flags = ["--skip-workload-check"];
  await assertKept(kubernetes, FIRST, ON_CONTROL_PLANES, FIRST, flags);
  await assertKept(kubernetes, SECOND, ON_WORKERS, FIRST, flags);
  assert.deepEqual(await openPorts(kubernetes, SECOND, FIRST, [2379, 6443]), [6443]);
}, { size: "long" });

containerTest("a blocked neighbor with routes through a worker reaches nothing", async () => {
  assert.deepEqual(await senders.neighbor.reached(targets.neighbor), []);
}, { size: "long" });

containerTest("a pod reaches pods, Services, and only the ports that admit its node", async () => {
  const admitted = /^10\.0\.2\.\d+:(6443|10250|50000|50001)$|:(53|443)$/;
  const expected = targets.pod.filter((target) => admitted.test(target));
  assert.deepEqual(await senders.pod.reached(targets.pod), expected);
}, { size: "long" });

containerTest("behind the firewall, new pods start and answer through their service", async () => {
  const kubectl = (...args: string[]) => kubernetes.kubectl.print(["-n", "kube-system", ...args]);
  await kubectl("delete", "pods", "-l", "k8s-app=kube-dns", "--wait=false");
  await kubectl("rollout", "restart", "deployment/coredns");
  await kubectl("rollout", "status", "deployment/coredns", "--timeout=120s");
  const query = 'await Deno.resolveDns("kubernetes.default.svc.cluster.local.", "A", ' +
    '{ nameServer: { ipAddr: "10.96.0.10" } })';
  for (const node of [FIRST, SECOND]) {
    await eventually(async () => {
      await kubernetes.evaluate(node, query);
    }, LIMIT_MS);
  }
  assert.match(await kubectl("logs", "deployment/coredns"), /CoreDNS/);
  await kubernetes.talosctl(FIRST, "health", "--wait-timeout", "1m");
}, { size: "long" });

containerTest("nodes undo rules that lock out each other, and name the port", async () => {
  const forwarder = /\(10\.0\.2\.15\) from reaching the API on TCP port 50000.*kubelet.*flannel/;
  await assertRolledBack(forwarder, kubernetes, SECOND, [BLOCK, open([50000], CLIENT)], FIRST);
  const worker = /\(10\.0\.2\.16\) from reaching trustd on TCP port 50001/;
  await assertRolledBack(worker, kubernetes, FIRST, [...ON_WORKERS, open([6443], NODES)]);
}, { size: "long" });
