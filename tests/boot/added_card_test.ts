/** Tests that a static address stays on its NIC when another NIC is added in an earlier slot. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { applyPatch } from "$lib/config/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk, makeStateDisk } from "../support/disks.ts";
import { BOOT_MS, EVENT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const ADDRESS = "52:54:00:00:00:21";
const CARD = ["-device", `virtio-net-pci,netdev=net0,mac=${ADDRESS},addr=0x11`];
/** A card in an earlier slot, in a network without other machines. */
const ADDED = [
  ...["-netdev", "hubport,id=net1,hubid=1"],
  ...["-device", "virtio-net-pci,netdev=net1,mac=52:54:00:00:00:99,addr=0x10"],
];
const INTERFACES = [
  {
    interface: "eth0",
    cidr: "10.0.2.15/24",
    routes: [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }],
  },
  { deviceSelector: { driver: "virtio_net", busPath: "*:10.0" }, cidr: "10.9.0.2/24" },
];

bootTest("a NIC keeps its name and address when one is added in an earlier slot", async () => {
  await using cleanUp = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "added-card-test-" });
  cleanUp.defer(() => Deno.remove(directory, { recursive: true }));
  const state = join(directory, "state.img");
  const ephemeral = join(directory, "var.img");
  await makeStateDisk(state);
  await blankDisk(ephemeral, 512 << 20);
  const disks = [{ path: state, serial: "STATE" }, ephemeral];
  const network = { hostname: "cards", interfaces: INTERFACES };
  const first = await startNode({
    disks,
    adapters: CARD,
    config: (yaml) => applyPatch(yaml, [{ op: "add", path: "/machine/network", value: network }]),
  });
  try {
    await first.vm.until(BOOTED, BOOT_MS);
    await using user = await Talosctl.administrator(first);
    const record = () => user.print(["read", "/system/state/link-names"]);
    await until(async () => assert.equal(await record(), `eth0 ${ADDRESS} named\n`), EVENT_MS);
  } finally {
    await first[Symbol.asyncDispose]();
  }

  const { identity } = first;
  await using node = await startNode({ disks, adapters: [...ADDED, ...CARD], identity });
  await node.vm.until(new RegExp(`eth1 \\(${ADDRESS}\\) is now eth0`), BOOT_MS);
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  await using user = await Talosctl.administrator(node);
  const { spec } = JSON.parse(await user.print(["get", "links", "eth0", "-o", "json"]));
  assert.deepEqual([spec.permanentAddr, spec.busPath], [ADDRESS, "0000:00:11.0"]);
  const addresses = await user.print(["get", "addresses"]);
  assert.match(addresses, /eth0\/10\.0\.2\.15\/24/);
  assert.match(addresses, /eth1\/10\.9\.0\.2\/24/);
  assert.doesNotMatch(addresses, /eth1\/10\.0\.2\./);
}, { size: "long", unless: lacksProgram("mkfs.xfs") });
