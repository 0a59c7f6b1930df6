/** Tests that nodes keep valid changes, on a busy host and with another pod network. */
// @size long
import assert from "node:assert/strict";
import { createCluster, MASTER } from "./_cases.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { keepCoresBusy, runValidChange, VALID_CHANGES } from "./valid_changes.ts";

const LONG = { size: "long" } as const;
const BRIDGE_NETWORK = {
  cniVersion: "1.0.0",
  name: "own",
  plugins: [{
    type: "bridge",
    bridge: "own0",
    isDefaultGateway: true,
    hairpinMode: true,
    ipam: { type: "host-local", subnet: "10.244.0.0/24" },
  }],
};

let cluster: ContainerCluster | undefined;

async function destroy(): Promise<void> {
  await cluster?.[Symbol.asyncDispose]();
  cluster = undefined;
}

Deno.test.afterAll(destroy);

containerTest("a control plane and a worker run a pod", async () => {
  cluster = await createCluster();
}, { ...LONG, startsMachine: true });

for (const change of VALID_CHANGES) {
  containerTest(`the node keeps ${change.title} while two cores are busy`, async () => {
    await using _load = keepCoresBusy();
    await runValidChange(cluster!, change);
  }, LONG);
}

containerTest("a node with cni: none keeps changes, without and with a pod network", async () => {
  await destroy();
  await using own = await ContainerCluster.create({
    patch: [set("/cluster/network/cni", { name: "none" })],
    // The cluster is not healthy without a pod network.
    flags: ["--wait=false"],
  });
  const untilRunning = (program: RegExp) =>
    eventually(async () => assert.match(await own.talosctl(MASTER, "processes"), program), 180_000);
  const change = (title: string, pods: string) => (
    { title, node: MASTER, field: "machine.kubelet.extraArgs", value: { "max-pods": pods } }
  );
  await untilRunning(/kube-proxy/);
  await runValidChange(own, change("a limit without a pod network", "150"), { isHealthy: false });
  await own.evaluate(
    MASTER,
    `Deno.mkdirSync("/etc/cni/net.d", { recursive: true });
    Deno.writeTextFileSync("/etc/cni/net.d/10-own.conflist", '${JSON.stringify(BRIDGE_NETWORK)}');`,
  );
  await untilRunning(/coredns/);
  await runValidChange(own, change("a limit with another pod network", "200"));
}, LONG);
