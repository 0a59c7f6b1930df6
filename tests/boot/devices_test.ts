/** Tests NIC naming, sysfs settings and mounting an existing volume, all on one machine. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram, output } from "$ffi/testing.ts";
import { applyPatch, parsePatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk, makeStateDisk } from "../support/disks.ts";
import { BOOT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

/** Its slot makes it ens17 or enp0s17. */
const CARD = ["-device", "virtio-net-pci,netdev=net0,mac=52:54:00:00:00:21,addr=0x11"];
const READ_AHEAD = "/sys/block/vda/bdi/read_ahead_kb";
const PATCH = `
machine:
  network:
    interfaces: [{ interface: eth0, dhcp: true, mtu: 1480 }]
  sysctls:
    net.ipv4.conf.enx525400000021.arp_announce: "2"
  sysfs:
    class.net.eth0.tx_queue_len: "1234"
  udev:
    rules: ['SUBSYSTEM=="bdi", ACTION=="add", ATTR{read_ahead_kb}="4092"']
---
apiVersion: v1alpha1
kind: ExistingVolumeConfig
name: photos
discovery:
  volumeSelector: { match: 'volume.label == "photos" && disk.size < 100u * MB' }
`;
const MISSING_FILE = '{"machine": {"sysfs": {"kernel.missing": "1"}}}';
const REMOVAL = ["sysfs", "udev"].map((key) => ({ op: "remove", path: `/machine/${key}` }));

/** Returns the disks for STATE and /var, and one whose filesystem has the file `cat`. */
async function makeDisks(directory: string) {
  const at = (name: string) => join(directory, name);
  await makeStateDisk(at("state.img"));
  await blankDisk(at("var.img"), 512 << 20);
  await Deno.mkdir(at("files"));
  await Deno.writeTextFile(at("files/cat"), "kept");
  await output("mke2fs", ["-qt", "ext4", "-L", "photos", "-d", at("files"), at("old.img"), "32M"]);
  return [{ path: at("state.img"), serial: "STATE" }, at("var.img"), {
    path: at("old.img"),
    serial: "old",
  }];
}

bootTest("a node renames its NIC, sets values in /sys and mounts an existing volume", async () => {
  await using directory = await tempDir();
  await using node = await startNode({
    disks: await makeDisks(directory.path),
    adapters: CARD,
    arguments: ["net.ifnames=1"],
    config: (yaml) => applyPatch(yaml, parsePatch(PATCH)),
  });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  await using user = await Talosctl.administrator(node);
  const read = async (path: string) => (await user.print(["read", path])).trim();
  const eventually = (check: () => Promise<void>) => until(check, 30_000, node.vm);
  const patch = ["patch", "machineconfig", "--immediate", "--patch"];

  const links = await user.print(["get", "links"]);
  const card = /\ben(p0)?s17\b/.exec(links)?.[0];
  assert.ok(card, links);
  const queueLength = `/sys/class/net/${card}/tx_queue_len`;
  const expected = {
    [`/sys/class/net/${card}/mtu`]: "1480",
    [`/proc/sys/net/ipv4/conf/${card}/arp_announce`]: "2",
    [queueLength]: "1234",
    [READ_AHEAD]: "4092",
    "/var/mnt/photos/cat": "kept",
  };
  await eventually(async () =>
    assert.deepEqual(await Promise.all(Object.keys(expected).map(read)), Object.values(expected))
  );

  await assert.rejects(user.print([...patch, MISSING_FILE]), /the kernel has no such file/);
  await user.print([...patch, JSON.stringify(REMOVAL), "--skip-trial"]);
  await eventually(async () => {
    assert.equal(await read(queueLength), "1000");
    assert.notEqual(await read(READ_AHEAD), "4092");
  });
}, { size: "long", unless: lacksProgram("mkfs.xfs", "mke2fs") });
