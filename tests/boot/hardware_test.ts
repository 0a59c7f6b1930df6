/** Tests drivers and their kernel arguments on a machine with unusual devices. */
// @size long
import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import { bootTest, lacksModules } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, type Node, startNode, textOf, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const ARGUMENTS = [
  // For a driver of the initramfs, one of the root filesystem, and one that the kernel requests.
  ...["nvme-core.default_ps_max_latency_us=0", "e1000e.copybreak=128", "dummy.numdummies=2"],
  "virtio_blk.queue_depth=many",
  // Leaves only the watchdog of the chipset, as on a real machine.
  "modprobe.blacklist=i6300esb",
];
/** The driver of the first card is a late one, and needs firmware. */
const CARDS = ["i82551", "e1000e"].flatMap((model, i) => [
  ...["-netdev", `hubport,id=card${i},hubid=${1 + i}`],
  ...["-device", `${model},netdev=card${i},romfile=`],
]);
const MACHINE = [
  ...CARDS,
  // A controller for parallel SCSI, whose driver is left out.
  ...["-device", "dc390,addr=0x12"],
  ...["-m", "1024,slots=1,maxmem=2G"],
];
const long = { size: "long", unless: lacksModules() } as const;

let node: Node;

Deno.test.afterAll(async () => await node?.[Symbol.asyncDispose]());

async function read(path: string): Promise<string> {
  return (await textOf(node.machine.read({ path }, { timeoutMs: EVENT_MS }))).trim();
}

bootTest("a node boots although a module rejects its kernel argument", async () => {
  const network = { interfaces: [{ interface: "extra", dummy: true, cidr: "10.9.0.1/32" }] };
  node = await startNode({
    arguments: ARGUMENTS,
    args: MACHINE,
    config: (yaml) => applyPatch(yaml, [{ op: "add", path: "/machine/network", value: network }]),
  });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  assert.match(await node.vm.console(), /module virtio_blk rejected its kernel arguments/);
  assert.equal(await read("/sys/module/virtio_blk/initstate"), "live");
}, { ...long, startsMachine: true });

bootTest("kernel arguments reach the modules of all three loaders", async () => {
  assert.equal(await read("/sys/module/nvme_core/parameters/default_ps_max_latency_us"), "0");
  assert.equal(await read("/sys/module/e1000e/parameters/copybreak"), "128");
  assert.match(await read("/proc/net/dev"), /dummy1:/);
}, long);

bootTest("a NIC whose driver loads late is named last and gets its firmware", async () => {
  for (const [i, driver] of ["virtio_net", "e1000e", "e100"].entries()) {
    assert.match(await read(`/sys/class/net/eth${i}/device/uevent`), RegExp(`^DRIVER=${driver}\n`));
  }
  // Without its firmware, the driver refuses to set the flag IFF_UP.
  assert.equal(Number(await read("/sys/class/net/eth2/flags")) & 1, 1);
}, long);

bootTest("why names the one device that has no driver", async () => {
  await node.vm.until(/problem hardware\.noDriver\/1022:2020: .* at 0000:00:12\.0/, 30_000);
  await using user = await Talosctl.administrator(node);
  const { stdout } = await user.run(["why", "--all"]);
  assert.match(stdout, /has no driver \(.*\) \[hardware\.noDriver\]\n +What: .* 1022:2020 /);
  const problems = await user.print(["get", "problems"]);
  assert.deepEqual(problems.match(/hardware\.\S+/g), ["hardware.noDriver/1022:2020"]);
}, long);

bootTest("the chipset's watchdog runs before the image is opened", async () => {
  assert.match(await node.vm.console(), /iTCO_wdt watchdog is active during boot[^]*root hash/);
  assert.equal(await read("/sys/class/watchdog/watchdog0/identity"), "iTCO_wdt");
  assert.equal(await read("/sys/class/watchdog/watchdog0/state"), "active");
  assert.equal(await read("/sys/class/watchdog/watchdog0/timeout"), "300");
}, long);

bootTest("the node uses memory that is added while it runs", async () => {
  const totalKib = async () => Number(/MemTotal: +(\d+)/.exec(await read("/proc/meminfo"))![1]);
  const before = await totalKib();
  const size = 256 << 20;
  await node.vm.monitor("object-add", { "qom-type": "memory-backend-ram", id: "added", size });
  await node.vm.monitor("device_add", { driver: "pc-dimm", memdev: "added" });
  await until(async () => assert.equal(await totalKib() - before, size / 1024), 60_000, node.vm);
}, long);
