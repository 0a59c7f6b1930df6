/** Tests that a new release stays on trial until its pods work, on a virtual machine. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { NEXT_TAG, REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, UPGRADE_MS } from "../support/node.ts";
import { MASTER, untilRecovered } from "./_cases.ts";
import { dropPackets, set } from "./_why.ts";
import { ContainerCluster, containerTest } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

containerTest("a release becomes permanent only when its pods reach another node", async () => {
  const installers: Record<string, BuiltImage> = {};
  await using registry = serveInstallers(installers);
  await using cluster = await ContainerCluster.create({
    // Otherwise the endpoint of a single node is a loopback address.
    vip: true,
    patch: [set(`/machine/registries/mirrors/${REGISTRY}`, { endpoints: [registry.endpoint] })],
  });
  const { user, kubectl } = cluster;
  await using vm = await joinMachine(cluster, user.home, [
    set("/machine/network/nameservers", ["10.0.2.3"]),
  ]);
  installers[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(vm.directory, NEXT_TAG));
  for (const state of ["create", "condition=Ready"]) {
    await kubectl.print(["wait", `--for=${state}`, "node", MACHINE.name, `--timeout=${BOOT_MS}ms`]);
  }
  await untilRecovered(cluster, /^node\./);

  const image = `${REPOSITORY}:${NEXT_TAG}`;
  await user.print([
    "--nodes",
    MACHINE.ip,
    "upgrade",
    "--wait=false",
    "--preserve",
    "--image",
    image,
  ]);
  const [required] = await vm.until(/must pass these probes: .*\r?\n/, BOOT_MS);
  assert.match(required, /podStart, podNetwork, service, dns/);
  {
    await using _rule = await dropPackets(cluster, MASTER, "udp dport 4789");
    const [line] = await vm.until(/not healthy yet: .*pods\.noNetwork|now permanent/, UPGRADE_MS);
    assert.match(line, /cannot reach the pod network on 10\.0\.2\.15/);
  }
  await vm.until(/passed these probes: podStart, podNetwork[^]*now permanent/, BOOT_MS);
}, { size: "long", unless: await diskSkipReason(), startsMachine: true });
