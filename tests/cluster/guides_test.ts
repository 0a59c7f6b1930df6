/**
 * Runs the commands whose output the guides show, and compares it with the pages. Each test
 * continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import { installCondaTools } from "../../mkimage/conda.ts";
import { toolsImage } from "../addons/images.ts";
import { assertDocumented, tutorialFile } from "../support/doc_examples.ts";
import { ageKey, Minio } from "../support/minio.ts";
import { Shop, webServer, workload } from "./_shop.ts";
import { unlist } from "./_three_control_planes.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const LONG = { size: "long" } as const;
const OLD_KUBERNETES = KUBERNETES_VERSION.replace(/\d+$/, "0");
const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";

/** Needs IPv6, and only runs on the node that a rollout changes last. */
const AGENT = workload("agent", {
  kind: "DaemonSet",
  script: webServer("[::1]:8082"),
  probe: 'timeout 2 wget -qO- "http://[::1]:8082/"',
  pod: { hostNetwork: true, nodeSelector: { "kubernetes.io/hostname": "demo-worker-2" } },
});

const all = new AsyncDisposableStack();
let shop: Shop;
let agentIsRequired: Promise<void>;

Deno.test.afterAll(() => all.disposeAsync());

/** Runs talosctl in the cluster folder. The examples name that /home/me/demo. */
async function example(name: string, status: number, ...args: string[]): Promise<void> {
  const { folder, user } = shop.cluster;
  const { code, verbatim } = await shop.operator.run(args);
  assert.equal(code, status, verbatim);
  const output = verbatim.replaceAll(folder, "/home/me/demo").replaceAll(user.home, "/home/me");
  assertDocumented(name, ["talosctl", ...args].map(shellWord).join(" "), output);
}

const sysctls = (values: Record<string, string>) => ({ machine: { sysctls: values } });

containerTest("the guides show how sync creates a cluster", async () => {
  const { path } = all.use(await tempDir());
  const cluster = await ContainerCluster.create({
    name: "demo",
    blank: true,
    workers: 2,
    built: [await toolsImage(path)],
    flags: ["--kubernetes-version", OLD_KUBERNETES],
    alias: (name) => name.replace(`:v${KUBERNETES_VERSION}`, `:v${OLD_KUBERNETES}`),
  });
  shop = all.use(new Shop(cluster));
  await example("sync-new", 0, "sync", "--yes", "--new", cluster.names.join());
  await cluster.fetchKubeconfig();
  await shop.open();
  await shop.apply([AGENT]);
  await shop.untilReady([AGENT]);
  agentIsRequired = shop.untilRequired();
}, { ...LONG, startsMachine: true });

containerTest("the guides show the commands that inspect a cluster", async () => {
  await example("cluster-show", 0, "cluster", "show", "--name", "demo");
  await example("status", 0, "status");
  await example("addresses", 0, "-n", WORKER, "get", "addresses");
  await example("support", 0, "support");
  await example("rotate-ca", 0, "rotate-ca");
  await example("upgrade-k8s", 0, "upgrade-k8s", "--to", KUBERNETES_VERSION, "--dry-run");
  await example("reader", 0, "-n", CONTROL_PLANE, "config", "new", "reader", "--roles=os:reader");
}, LONG);

containerTest("the guides show how why explains a failing Deployment", async () => {
  await eventually(() => shop.operator.expect(0, "why"));
  const secretKeyRef = { name: "database", key: "password" };
  const env = [{ name: "PASSWORD", valueFrom: { secretKeyRef } }];
  const checkout = workload("checkout", { container: { env } });
  const deployment = await shop.apply([checkout]);
  const why = () => shop.operator.run(["why"]);
  await eventually(async () => assert.match((await why()).text, /checkout[^]*database/), 180_000);
  await example("why", 0, "why");
  await deployment[Symbol.asyncDispose]();
  await shop.untilGone([checkout]);
}, LONG);

containerTest("the guides show a patch that is kept and one that is rolled back", async () => {
  const { operator } = shop;
  const patch = ["-n", WORKER, "patch", "machineconfig", "--patch"];
  using _label = operator.write("label.yaml", { machine: { nodeLabels: { rack: "r12" } } });
  await example("patch", 0, ...patch, "@label.yaml");
  await example("drift", 2, "plan");
  await operator.sync();

  const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.99" }];
  const value = [{ interface: "eth0", cidr: `${WORKER}/24`, routes }];
  const path = "/machine/network/interfaces";
  using _gateway = operator.write("gateway.yaml", [{ op: "add", path, value }]);
  await example("patch-rolled-back", 1, ...patch, "@gateway.yaml");
}, LONG);

containerTest("the guides show a rollout that succeeds and two that are undone", async () => {
  const { operator } = shop;
  operator.write("worker/keepalive.yaml", sysctls({ "net.ipv4.tcp_keepalive_time": "600" }));
  await example("plan", 2, "plan");
  await example("sync", 0, "sync", "--yes");
  {
    using _ = operator.write("worker/hardening.yaml", tutorialFile("worker/hardening.yaml"));
    await example("sync-rolled-back", 1, "sync", "--yes");
  }

  await agentIsRequired;
  using _ = operator.write("all/ipv6.yaml", sysctls({ "net.ipv6.conf.all.disable_ipv6": "1" }));
  await example("sync-undone", 1, "sync", "--yes");
  await shop.untilReady([AGENT]);
}, LONG);

containerTest("the tutorial shows a failure that only why finds, and sync repairs it", async () => {
  const { operator, cluster } = shop;
  using _ = operator.write("firewall.yaml", tutorialFile("firewall.yaml"));
  const patch = ["--nodes", WORKER, "--patch", "@firewall.yaml", "--skip-trial"];
  await operator.expect(0, "patch", "machineconfig", ...patch);
  assert.doesNotMatch(await cluster.kubectl.print(["get", "nodes"]), /NotReady/);
  await example("why-network", 2, "why");
  await operator.sync();
  await eventually(() => operator.expect(0, "why"));
}, LONG);

containerTest("the tutorial shows how to replace a node", async () => {
  const { name } = await shop.cluster.add("worker");
  await example("sync-replace", 0, "sync", "--yes", "--new", name, "--remove", "demo-worker-1");
  unlist(shop.operator, "demo-worker-1");
}, LONG);

containerTest("the guides show a backup", async () => {
  await using work = await tempDir();
  await using minio = await new Minio(work.path).start();
  const recipients = [await ageKey(join(work.path, "backup.key"))];
  const s3 = { ...minio.s3, endpoint: `http://10.0.2.2:${minio.port}` };
  shop.operator.write("control-plane/backup.yaml", { cluster: { backup: { recipients, s3 } } });
  await shop.operator.sync();
  await example("backup", 0, "backup", "now", "--folder", ".");
}, { ...LONG, unless: await installCondaTools() });
