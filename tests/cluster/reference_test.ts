/**
 * Maintains a cluster with Spegel, MetalLB, NetworkPolicies, local volumes and PostgreSQL. The
 * database runs on a virtual machine, because only that has our kernel. Each test continues with
 * the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Explanation } from "$lib/diagnosis/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { addBusybox, localPathImage, packImage, toolsImage } from "../addons/images.ts";
import { LOCAL_PATH_OBJECTS } from "../addons/local_path.ts";
import {
  addressPool,
  MEMBERLIST_PORT,
  METALLB_OBJECTS,
  metallbDefinitions,
  metallbImages,
} from "../addons/metallb.ts";
import {
  admitOnly,
  intruder,
  POSTGRES_PORT,
  postgresImage,
  postgresObjects,
} from "../addons/postgres.ts";
import { SPEGEL_FILE, SPEGEL_OBJECTS, spegelImage } from "../addons/spegel.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { NEXT_TAG, REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { allow, describe } from "./_cases.ts";
import { Ledger } from "./_ledger.ts";
import { logNodeReadiness } from "./_node_readiness.ts";
import { workerFirewall } from "./_published.ts";
import { Operator } from "./_sync.ts";
import { HOST, set, why } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { addMachineToFolder, MACHINE } from "./joined_machine.ts";

const NEEDS = { size: "long", unless: await diskSkipReason() } as const;
const WORKER = "test-worker-1";
const BALANCER = "10.0.2.80";
/** Only the worker in a container pulls it from the registry. */
const SHARED_IMAGE = "peers.test/shared:1";
const SYNC = ["sync", "--yes", "--timeout", "15m"];

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let cluster: ContainerCluster;
let operator: Operator;
let ledger: Ledger;

Deno.test.afterAll(() => all.disposeAsync());

async function createCluster(directory: string, postgres: BuiltImage): Promise<ContainerCluster> {
  const { endpoint } = all.use(serveInstallers(installers));
  const settings = { entrypoint: ["/bin/sleep", "86400"] };
  return await ContainerCluster.create({
    blank: true,
    workers: 1,
    built: [
      postgres,
      await spegelImage(directory),
      await localPathImage(directory),
      await toolsImage(directory),
      await packImage(directory, SHARED_IMAGE, settings, addBusybox),
      ...await metallbImages(directory),
    ],
    patch: [set(`/machine/registries/mirrors/${REGISTRY}`, { endpoints: [endpoint] })],
  });
}

async function untilRolledOut(...namespaces: string[]): Promise<void> {
  const status = ["rollout", "status", "deployments,daemonsets,statefulsets", "--timeout=10m"];
  for (const namespace of namespaces) await cluster.kubectl.print([...status, "-n", namespace]);
}

/** Runs a command that has to end as done. Then checks the rows, the policy and `why`. */
async function maintain(...words: string[]): Promise<void> {
  await using _readiness = await logNodeReadiness(cluster);
  assert.match(await operator.expect(0, ...words), /^Done: /m);
  await assertAllIsWell();
}

async function assertAllIsWell(): Promise<void> {
  await ledger.check();
  assert.deepEqual(await ledger.query("select * from intrusions"), []);
  const { causes } = await why(cluster);
  assert.deepEqual(causes.filter((cause) => !isLimitOfHost(cause)).map(describe), []);
}

/** Whether a cause says only that this host is busy, or that its kernel lacks nft_queue. */
function isLimitOfHost({ code, minor, nodes }: Explanation): boolean {
  if (code === "node.starved") return minor;
  const containers = cluster.nodes.flatMap(({ name, ip, address }) => [name, ip, address]);
  return code === "pods.policiesNotEnforced" && nodes.every((node) => containers.includes(node));
}

containerTest("a client commits rows through the address of the load balancer", async () => {
  const { path } = all.use(await tempDir());
  const postgres = await postgresImage(path);
  cluster = all.use(await createCluster(path, postgres.image));
  operator = new Operator(cluster);
  const cni = { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: true } };
  operator.write("all/addons.yaml", {
    machine: { files: [SPEGEL_FILE] },
    cluster: { network: { cni } },
  });
  await operator.sync(["--new", cluster.names.join()]);
  await cluster.fetchKubeconfig();
  const { kubectl } = cluster;
  await kubectl.print(["apply", "-k", await metallbDefinitions()]);
  await kubectl.apply(...METALLB_OBJECTS, ...SPEGEL_OBJECTS, ...LOCAL_PATH_OBJECTS);

  all.use(await addMachineToFolder(cluster));
  await operator.expect(0, ...SYNC, "--new", MACHINE.name);
  await eventually(() => kubectl.apply(...addressPool(BALANCER)));
  await kubectl.apply(...postgresObjects(MACHINE.name), intruder(WORKER));
  await untilRolledOut("kube-system", "metallb-system", "spegel", "bank");
  ledger = all.use(new Ledger(cluster, postgres.psql, BALANCER));
  await ledger.start();
  await ledger.check();
}, { ...NEEDS, startsMachine: true });

containerTest("a policy blocks another client, which could write before", async () => {
  const intrusions = () => ledger.query("select * from intrusions");
  await ledger.query("create table intrusions (moment timestamp)");
  await eventually(async () => assert.notDeepEqual(await intrusions(), []), 60_000);
  await cluster.kubectl.apply(...admitOnly(HOST));
  await eventually(async () => {
    await ledger.query("delete from intrusions");
    await sleep(10_000);
    assert.deepEqual(await intrusions(), []);
  }, 60_000);
  await assertAllIsWell();
}, NEEDS);

const RULES = {
  membersTcp: allow("tcp", [`${MEMBERLIST_PORT}`]),
  membersUdp: allow("udp", [`${MEMBERLIST_PORT}`]),
  balancer: allow("tcp", [`${POSTGRES_PORT}`]),
  nodePorts: allow("tcp", ["30000-32767"]),
};

function writeFirewall(without?: keyof typeof RULES): Disposable {
  const rules = Object.entries(RULES).filter(([name]) => name !== without).map(([, rule]) => rule);
  return operator.write("worker/firewall.yaml", workerFirewall(...rules));
}

containerTest("sync refuses a firewall that blocks the speakers of MetalLB", async () => {
  using _firewall = writeFirewall("membersTcp");
  const refusal = /DaemonSet metallb-system\/speaker would no longer be reachable at \S+:7946/;
  assert.match(await operator.expect(1, ...SYNC), refusal);
}, NEEDS);

containerTest("sync refuses a firewall that blocks the node port of Spegel", async () => {
  using _firewall = writeFirewall("nodePorts");
  assert.match(
    await operator.expect(1, ...SYNC),
    /Service spegel\/registry would no longer be reachable/,
  );
}, NEEDS);

containerTest("plan warns about a firewall that blocks UDP between the speakers", async () => {
  using _firewall = writeFirewall("membersUdp");
  assert.match(
    await operator.expect(2, "plan"),
    /all hosts will lose access to UDP host port 7946/,
  );
}, NEEDS);

containerTest("plan warns about a firewall that blocks the load balancer", async () => {
  using _firewall = writeFirewall("balancer");
  assert.match(
    await operator.expect(2, "plan"),
    /all hosts will lose access to .*5432.* bank\/postgres/,
  );
}, NEEDS);

containerTest("sync changes the kubelets, and adds a firewall with all ports", async () => {
  operator.write("all/kubelet.yaml", { machine: { kubelet: { extraConfig: { maxPods: 99 } } } });
  writeFirewall();
  await maintain(...SYNC);
  assert.equal((await cluster.kubectl.get("node", MACHINE.name)).status.capacity.pods, "99");
}, NEEDS);

containerTest("each node reboots", async () => {
  const nodes = [...cluster.masters, MACHINE.ip, ...cluster.workers];
  await maintain("reboot", "--nodes", nodes.join(), "--timeout", "15m");
}, NEEDS);

containerTest("the machine is upgraded, and gets an extension", async () => {
  const install = { extensions: [{ image: "iscsi-tools" }] };
  const onMachine = (...words: string[]) => operator.expect(0, "--nodes", MACHINE.ip, ...words);
  // With this change first, one upgrade does both.
  await onMachine("patch", "mc", "--patch", JSON.stringify({ machine: { install } }));
  installers[NEXT_TAG] = await installerWithLayers(NEXT_TAG, join(cluster.user.home, NEXT_TAG));
  const image = `${REPOSITORY}:${NEXT_TAG}`;
  operator.write(`node/${MACHINE.name}/release.yaml`, {
    machine: { install: { ...install, image } },
  });
  await maintain(...SYNC);
  assert.match(await onMachine("get", "upgradestatus"), new RegExp(`${NEXT_TAG} +B +permanent`));
  assert.match(await onMachine("services"), /ext-iscsid +Running +OK/);
}, NEEDS);

containerTest("rotate-ca replaces the CAs", async () => {
  const secrets = join(cluster.user.home, "new-secrets.yaml");
  await maintain(
    "rotate-ca",
    "--dry-run=false",
    "--with-secrets",
    secrets,
    "--wait-timeout",
    "15m",
  );
  await cluster.fetchKubeconfig();
  await Deno.rename(secrets, join(cluster.folder, "secrets.yaml"));
  await operator.expect(0, "plan");
  // The add-ons have to follow this through the API server, with their new tokens.
  await cluster.kubectl.print(["-n", "bank", "delete", "pod", "postgres-0"]);
  await untilRolledOut("bank");
  await assertAllIsWell();
}, NEEDS);

containerTest("with the registry stopped, the machine gets an image from its peer", async () => {
  const { kubectl } = cluster;
  const runOn = async (nodeName: string) => {
    const overrides = JSON.stringify({ spec: { nodeName } });
    await kubectl.print(["run", nodeName, "--image", SHARED_IMAGE, "--overrides", overrides]);
    await kubectl.print(["wait", `pod/${nodeName}`, "--for=condition=Ready", "--timeout=3m"]);
  };
  await runOn(WORKER);
  // The node's own mirror would win.
  const patch = JSON.stringify([{ op: "remove", path: "/machine/registries/mirrors/peers.test" }]);
  await operator.expect(0, "--nodes", MACHINE.ip, "patch", "mc", "--patch", patch, "--skip-trial");
  await cluster.served?.[Symbol.asyncDispose]();
  await runOn(MACHINE.name);
}, NEEDS);
