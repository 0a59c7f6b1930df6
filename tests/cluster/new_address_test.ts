/** One of three control planes gets a new address while clients write to Kubernetes. */
// @size long
import assert from "node:assert/strict";
import { encodeConfig, parseConfig } from "$lib/config/mod.ts";
import { EtcdClient, listMembers } from "$lib/etcd/mod.ts";
import { say } from "../support/served_images.ts";
import { startWriters } from "../faults/run.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { clientOf, urlOf } from "./credentials.ts";
import { withValues } from "./live_changes.ts";

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const OLD = "10.0.2.17";
const NEW = "10.0.2.27";
const FOLLOW_MS = 4 * 60_000;

containerTest(
  "a control plane follows a new address and a rollback, and no write is lost",
  async () => {
    await using cluster = await ContainerCluster.create({ name: "moving", masters: 3 });
    await using writers = await startWriters(cluster);
    const { name } = cluster.node(OLD);
    const base = parseConfig(await Deno.readTextFile(cluster.configFile(OLD))).config!;
    const etcdCa = base.cluster.etcd!.ca;
    const endpoints = [urlOf(cluster, FIRST, 2379)];
    using etcd = new EtcdClient({ endpoints, ca: etcdCa.crt, client: await clientOf(etcdCa) });
    const member = async () => (await listMembers(etcd, {})).find((one) => one.name === name)!;
    const { id } = await member();
    const call = (ip: string, ...args: string[]) =>
      cluster.user.print(["-e", cluster.node(FIRST).address, "-n", ip, ...args]);

    const move = async (from: string, to: string, ...flags: string[]) => {
      const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }];
      const interfaces = [{ interface: "eth0", cidr: `${to}/24`, mtu: 0, routes }];
      const next = withValues(base, { "machine.network.interfaces": interfaces });
      await call(
        from,
        "apply-config",
        "-f",
        await cluster.user.file("next", encodeConfig(next)),
        ...flags,
      );
    };
    const untilAt = (ip: string) =>
      eventually(async () => {
        const now = await member();
        assert.deepEqual([now.id, now.peerUrls, now.clientUrls], [id, [`https://${ip}:2380`], [
          `https://${ip}:2379`,
        ]]);
        const node = await cluster.kubectl.get("node", name);
        assert.equal(node.status.addresses[0].address, ip);
        assert.equal(node.metadata.annotations["flannel.alpha.coreos.com/public-ip"], ip);
        const slice = await cluster.kubectl.get("endpointslice", "kubernetes");
        const advertised = slice.endpoints.flatMap((one: { addresses: string[] }) => one.addresses);
        assert.deepEqual(advertised.toSorted(), [FIRST, SECOND, ip]);
        // These verify the certificates of the kubelet and of the machine API for the address.
        await cluster.kubectl.print(["get", "--raw", `/api/v1/nodes/${name}/proxy/healthz`]);
        assert.match(await call(ip, "services"), /etcd +Running +OK/);
        assert.deepEqual(await cluster.readyNodes(), cluster.names);
      }, FOLLOW_MS);

    try {
      await move(OLD, NEW, "--try", "--timeout", "10m");
      await untilAt(NEW);
      // Joins the trial, and ends it soon.
      await move(NEW, NEW, "--try", "--timeout", "2s");
      await untilAt(OLD);
      const count = writers.acknowledged.length;
      await eventually(async () => assert.deepEqual(writers.silentSince(count), []), FOLLOW_MS);
      await writers.checkStored();

      await move(OLD, NEW);
      await untilAt(NEW);
      // Without the second control plane, each write needs the vote of the moved one.
      await cluster.kill(SECOND);
      const later = writers.acknowledged.length + 5;
      await eventually(async () => assert.ok(writers.acknowledged.length > later), FOLLOW_MS);
      writers.checkOrder();
      await writers.checkStored(0, [cluster.node(FIRST).name]);
      assert.equal(await cluster.boots(OLD), 1);
    } catch (error) {
      say((await cluster.console(OLD)).split("\n").slice(-200).join("\n"));
      throw error;
    }
  },
  { size: "long" },
);
