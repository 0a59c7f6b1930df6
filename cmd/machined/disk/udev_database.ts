/** The database of udev in /run/udev/data, for storage add-ons such as Rook. */
import { type DeviceFacts, idName, mapperProperties, udevEntry } from "$lib/disk/mod.ts";
import { entriesIn, replaceFiles } from "../init/files.ts";
import { fact } from "./block_devices.ts";

const CLASS = "/sys/class/block";

/**
 * Writes a file for each block device. Those that are not in `devices`, such as logical volumes and
 * network volumes, only get properties from /sys, because reading them can hang.
 *
 * There is no socket /run/udev/control, so LVM and cryptsetup in pods do not wait for udev.
 */
export async function writeUdevDatabase(
  devices: readonly DeviceFacts[],
  directory = "/run/udev/data",
): Promise<void> {
  const files: Record<string, string> = {};
  for (const { name } of await entriesIn(CLASS)) {
    const read = (file: string) => fact(`${CLASS}/${name}/${file}`);
    const number = await read("dev");
    // The device was removed meanwhile, or is a hidden path of an NVMe drive.
    if (number === "") continue;
    const facts = devices.find((one) => one.name === name) ?? { name, ids: [], paths: [] };
    const disk = facts.partition === undefined ? "device" : "../device";
    const more = name.startsWith("dm-")
      ? mapperProperties(await read("dm/name"), await read("dm/uuid"))
      : /^(sd|sr|nvme)/.test(name)
      ? {
        ID_TYPE: name.startsWith("sr") ? "cd" : "disk",
        ID_VENDOR: idName(await read(`${disk}/vendor`)),
        ID_MODEL: idName(await read(`${disk}/model`)),
        ID_SERIAL_SHORT: idName(await read(`${disk}/serial`)),
      }
      : {};
    files[`b${number}`] = udevEntry(facts, more);
  }
  await replaceFiles({ directory, fileMode: 0o644, owns: (name) => /^b\d/.test(name) }, files);
}
