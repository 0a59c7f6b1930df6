/** Tests that `etcd recover` restores the cluster after all control planes change address. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { encodeConfig, parseConfig } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";
import { withValues } from "./live_changes.ts";

const MOVES = { "10.0.2.15": "10.0.2.25", "10.0.2.16": "10.0.2.26" };

containerTest(
  "etcd recover keeps the data when all control planes have new addresses",
  async () => {
    await using cluster = await ContainerCluster.create({ name: "moved", masters: 2, vip: true });
    const uid = await cluster.writeMarker("before the move");
    for (const old of Object.keys(MOVES)) await cluster.kill(old);
    for (const [old, next] of Object.entries(MOVES)) {
      const path = join(cluster.path(old, "state"), "config.yaml");
      const config = parseConfig(await Deno.readTextFile(path)).config!;
      const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }];
      const [card] = config.machine.network!.interfaces!;
      const interfaces = [{ ...card, dhcp: false, cidr: `${next}/24`, routes }];
      const moved = withValues(config, { "machine.network.interfaces": interfaces });
      await Deno.writeTextFile(path, encodeConfig(moved));
      await cluster.start(old);
    }
    const addresses = Object.values(MOVES);
    // This computer forwards ports only to the old addresses.
    const talosctl = async (status: number, ...args: string[]) => {
      const command = cluster.user.commandLine([
        "-e",
        addresses[0]!,
        "-n",
        addresses.join(),
        ...args,
      ]);
      const { code, stdout, stderr } = await cluster.inNetwork(...command);
      say(`talosctl ${args.join(" ")}\n${stderr}${stdout}`);
      assert.equal(code, status);
      return stdout;
    };
    await eventually(async () => assert.match(await talosctl(2, "why"), /etcd recover"/), 240_000);

    assert.match(
      await talosctl(0, "etcd", "recover", "--yes", "--timeout=5m"),
      /cluster was restored/,
    );
    const { program, kubeconfig } = cluster.kubectl;
    const kubectl = [program, "--kubeconfig", kubeconfig, "--server", `https://${VIP}:6443`];
    await eventually(async () => {
      const read = ["get", "configmap", "note", "-o", "jsonpath={.metadata.uid}"];
      const { stdout, stderr } = await cluster.inNetwork([...kubectl, ...read]);
      assert.equal(stdout, uid, stderr);
    }, 60_000);
    await eventually(() => talosctl(0, "why"), 180_000);
  },
  { size: "long" },
);
