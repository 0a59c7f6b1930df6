/** Tests `sync`, trials and `why` with a user-installed pod network and proxy. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { parseConfig } from "$lib/config/mod.ts";
import { EtcdClient, listMembers } from "$lib/etcd/mod.ts";
import { inspectCertificate } from "$lib/pki/mod.ts";
import { keepDeploying } from "./_busy.ts";
import {
  allow,
  describe,
  listCauses,
  MASTER,
  savedConfig,
  tryChange,
  untilRecovered,
  WORKER,
} from "./_cases.ts";
import { OWN_NETWORK } from "./_own_network.ts";
import { Shop, workload } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";
import { clientOf, urlOf } from "./credentials.ts";
import * as cause from "./failures/causes.ts";
import { runFailure } from "./failures/run.ts";

const LONG = { size: "long" } as const;
const SECOND_WORKER = "10.0.2.17";
/** The address that the pod network gives the control plane while a pod runs there. */
const POD_GATEWAY = "10.32.15.1";
const KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-server.crt";
const BETWEEN_PODS = "iifname eth0 ip saddr 10.32.0.0/16 ip daddr 10.32.0.0/16";

let shop: Shop;

/** `why` also lists the workloads whose pods have just stopped being ready. */
async function causesExceptNewPods() {
  return (await listCauses(shop.cluster))
    .filter(({ code, confirmed }) => confirmed || code !== "workload.failing");
}

Deno.test.afterAll(() => shop?.[Symbol.asyncDispose]());

containerTest("sync creates a cluster with the user's pod network and proxy", async () => {
  shop = await Shop.start({ blank: true, workers: 2 }, OWN_NETWORK);
  await shop.works();
  assert.equal(await cause.system(shop.cluster, "get", "daemonsets", "-o", "name"), "");
  await eventually(async () => {
    assert.match(
      await shop.operator.expect(0, "why"),
      /^Not checked: Ingresses; traffic to node ports, host ports and load balancers\.$/m,
    );
  }, 60_000);
}, { ...LONG, startsMachine: true });

containerTest("etcd keeps its address after the pod network adds one to the node", async () => {
  const { cluster } = shop;
  await shop.apply([workload("resident", { pod: { nodeName: cluster.node(MASTER).name } })]);
  // The node checks this certificate once a minute, and then restarts the kubelet.
  await eventually(async () => {
    const { sans } = inspectCertificate(
      await cluster.talosctl(MASTER, "read", KUBELET_CERTIFICATE),
    );
    assert.ok(sans.ips.includes(POD_GATEWAY));
  }, 120_000);
  await cluster.talosctl(MASTER, "service", "etcd", "restart");
  await untilRecovered(cluster);
  const { ca } = parseConfig(await savedConfig(cluster, MASTER)).config!.cluster.etcd!;
  const endpoints = [urlOf(cluster, MASTER, 2379)];
  using etcd = new EtcdClient({ endpoints, ca: ca.crt, client: await clientOf(ca) });
  const [member] = await listMembers(etcd, {});
  assert.deepEqual(member?.peerUrls, [`https://${MASTER}:2380`]);
  assert.deepEqual(member.clientUrls, [`https://${MASTER}:2379`]);
}, LONG);

containerTest(
  "why confirms no problem in twenty calls while Jobs and rolling updates run",
  async () => {
    await using _load = await keepDeploying(shop, 7_000);
    for (let call = 0; call < 20; call++) {
      await systemClock.sleep(2_000);
      assert.deepEqual((await causesExceptNewPods()).map(describe), []);
    }
  },
  LONG,
);

containerTest(
  "why says that it has not checked a path that a new NetworkPolicy blocks",
  async () => {
    const { cluster, operator } = shop;
    await using undo = new AsyncDisposableStack();
    for (const namespace of ["kube-system", "shop"]) {
      const policy = {
        apiVersion: "networking.k8s.io/v1",
        kind: "NetworkPolicy",
        metadata: { name: "deny-all", namespace },
        spec: { podSelector: {}, policyTypes: ["Ingress"] },
      };
      undo.use(await shop.apply([policy]));
    }
    for (const { ip } of cluster.nodes) {
      await cause.drop(ip, "forward", "ip saddr 10.32.0.0/16 ip daddr 10.32.0.0/16")(cluster, undo);
    }
    const text = await operator.expect(0, "why");
    assert.deepEqual((await causesExceptNewPods()).map(describe), []);
    assert.match(text, /^Not checked: .*DNS in pods on [^;]*10\.0\.2\.16[^;]*NetworkPolicy/m);
    assert.match(text, /^Not checked: .*traffic between nodes on [^;]*NetworkPolicy/m);
  },
  LONG,
);

containerTest(
  "why finds a proxy that hangs, and its command repairs it",
  () =>
    runFailure(shop.cluster, {
      title: "the proxy hangs",
      cause: cause.hang(WORKER, "kube-proxy"),
      code: "pods.staleServices",
      says: /fabric\/balancer-/,
      node: WORKER,
      repair: "command",
    }),
  LONG,
);

containerTest(
  "why finds blocked traffic on a path that has worked in an earlier boot",
  () =>
    runFailure(shop.cluster, {
      title: "a firewall blocks the packets of pods",
      async cause(cluster, undo) {
        await cluster.kill(WORKER);
        for (const node of [MASTER, SECOND_WORKER]) {
          await cause.drop(node, "prerouting", BETWEEN_PODS)(cluster, undo);
        }
        await cluster.start(WORKER);
      },
      code: "pods.noNetwork",
      says: /firewalls between the nodes/,
      node: WORKER,
      asksNode: "directly",
      repair: "outside",
    }),
  LONG,
);

containerTest("a node rolls back a firewall rule that keeps pods from other nodes", async () => {
  await untilRecovered(shop.cluster);
  const { result, reason } = await tryChange(shop.cluster, {
    title: "",
    node: WORKER,
    field: "machine.network.firewall",
    value: { ingress: "block", rules: [allow("tcp", ["10250", "50000"])] },
  });
  assert.equal(result, "rolled back", reason);
  assert.match(reason, /pods\.noNetwork/);
  await eventually(() => shop.works(), 60_000);
}, LONG);
