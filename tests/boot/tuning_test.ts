/** Tests NIC offloads, ring buffer sizes and filesystem trimming on one machine. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk, makeStateDisk } from "../support/disks.ts";
import { BOOT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

/** Unlike virtio, this card has offloads and rings that can be changed. It lacks wake on LAN. */
const CARD = ["-device", "e1000e,netdev=net0,romfile="];
const ETHERNET = `
apiVersion: v1alpha1
kind: EthernetConfig
name: eth0
features: { tx-tcp-segmentation: false, rx-gro: false }
rings: { rx: 4096 }
`;
const TOO_LARGE = "{apiVersion: v1alpha1, kind: EthernetConfig, name: eth0, rings: {tx: 9000}}";
const REMOVAL = "{apiVersion: v1alpha1, kind: EthernetConfig, name: eth0, $patch: delete}";
const TRIM = "{apiVersion: v1alpha1, kind: FilesystemTrimConfig, interval: 10s}";

const MIB = 2 ** 20;
const DISK_BYTES = 512 * MIB;
/** Near the end of the disk, behind the log of XFS and all that the node has written. */
const OLD_DATA = { atBytes: 464 * MIB, bytes: 32 * MIB };

/** Writes to blocks of a disk that its filesystem does not use, as a deleted file leaves them. */
async function writeOldData(disk: string): Promise<void> {
  using file = await Deno.open(disk, { write: true });
  await file.seek(OLD_DATA.atBytes, Deno.SeekMode.Start);
  const data = new Uint8Array(OLD_DATA.bytes).fill(1);
  for (let done = 0; done < data.length;) done += await file.write(data.subarray(done));
}

async function usedBytes(disk: string): Promise<number> {
  return ((await Deno.stat(disk)).blocks ?? NaN) * 512;
}

bootTest("a node applies and reverts NIC settings, and trims /var", async () => {
  await using directory = await tempDir();
  const state = join(directory.path, "state.img");
  const data = join(directory.path, "var.img");
  await makeStateDisk(state);
  await blankDisk(data, DISK_BYTES);
  await using node = await startNode({
    disks: [{ path: state, serial: "STATE" }, { path: data, discards: true }],
    adapters: CARD,
  });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  await using user = await Talosctl.administrator(node);
  const patch = (text: string, ...flags: string[]) =>
    user.print(["patch", "machineconfig", "--immediate", "--patch", text, ...flags]);
  const shows = (command: readonly string[], ...lines: RegExp[]) =>
    until(
      async () => {
        const text = await user.print(command);
        for (const line of lines) assert.match(text, line);
      },
      90_000,
      node.vm,
    );
  const LOG = ["logs", "machined"];

  await patch(ETHERNET);
  await shows(
    LOG,
    /eth0: changed features.tx-tcp-segmentation from on to off/,
    /eth0: changed features.rx-gro from on to off/,
    /eth0: changed rings.rx from 256 to 4096/,
  );
  await patch(TOO_LARGE, "--skip-trial");
  await shows(
    ["get", "problems", "-o", "json"],
    /tx is set to 9000, but the NIC supports at most 4096/,
  );
  await patch(REMOVAL, "--skip-trial");
  await shows(
    LOG,
    /eth0: changed features.rx-gro from off to on/,
    /eth0: changed rings.rx from 4096 to 256/,
  );

  await writeOldData(data);
  const before = await usedBytes(data);
  await patch(TRIM, "--skip-trial");
  await shows(LOG, /trimmed \/var/);
  const freed = before - await usedBytes(data);
  assert.ok(freed > OLD_DATA.bytes / 2, `${freed} bytes were freed`);
}, { size: "long", unless: lacksProgram("mkfs.xfs") });
