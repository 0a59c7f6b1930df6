/** Records a node's disk writes in QEMU, from the first boot to the end of an upgrade. */
import { join } from "node:path";
import { parseDocument } from "yaml";
import { renamedInstaller } from "../support/altered_releases.ts";
import { freshFirmware, makeDisk } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { mirrorInstallers, NEXT_TAG, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";
import { copyDisk } from "./volumes.ts";
import type { Recording } from "./run.ts";

const DISK_BYTES = 3 * 2 ** 30;

/** Returns the paths of a recording in a directory. */
export function recordingIn(directory: string): Recording {
  return { disk: join(directory, "disk.raw"), log: join(directory, "disk.log") };
}

/**
 * Records the disk of a node. At the first boot the node creates and formats its partitions and
 * waits for a configuration. It saves the configuration, is upgraded, boots from the other slot and
 * makes the upgrade permanent.
 */
export async function recordInstallAndUpgrade(directory: string): Promise<Recording> {
  const recording = recordingIn(directory);
  const { disk, log } = recording;
  await makeDisk(directory, DISK_BYTES);
  const written = join(directory, "written.raw");
  await copyDisk(disk, written);
  await Deno.writeFile(log, new Uint8Array());
  await using registry = serveInstallers({
    [NEXT_TAG]: await renamedInstaller(NEXT_TAG, join(directory, "installer")),
  });
  let config = "";
  await using node = await startNode({
    firmware: await freshFirmware(directory),
    memoryMib: 2048,
    args: [
      ...fileNode("written", written),
      ...fileNode("log", log),
      ...["-blockdev", "driver=blklogwrites,node-name=logged,file=written,log=log"],
      ...["-device", "virtio-blk-pci,drive=logged,bootindex=0"],
    ],
    config(yaml) {
      const document = parseDocument(yaml);
      mirrorInstallers(document, registry);
      return config = document.toString();
    },
  });
  const { address, vm } = node;
  await using user = await Talosctl.administrator(node);
  await vm.until(/maintenance mode/, BOOT_MS);
  const file = await user.file("config.yaml", config);
  const insecure = ["--insecure", "--nodes", address];
  // The console shows maintenance mode before apid has started.
  await until(async () => void await user.print(["disks", ...insecure]), EVENT_MS, vm);
  await user.print(["apply-config", ...insecure, "--file", file]);
  await vm.until(BOOTED, BOOT_MS);
  await node.ready();
  const { length } = await vm.console();
  await user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`]);
  await vm.until(/slot B is healthy and now permanent/, BOOT_MS, length);
  await node.ready();
  await user.print(["shutdown", "--wait=false"]);
  await vm.off(BOOT_MS);
  await Deno.remove(written);
  return recording;
}

/**
 * Returns QEMU's block node for a file of the host. It ignores flushes, because only those in the
 * log matter.
 */
function fileNode(name: string, file: string): string[] {
  return ["-blockdev", `driver=file,node-name=${name},filename=${file},cache.no-flush=on`];
}
