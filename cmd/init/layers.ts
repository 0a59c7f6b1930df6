/**
 * Mounts the layers of extensions below the root filesystem. A layer that cannot be verified is
 * left out, and the boot continues: `machined` reports it, or ends the trial of a new release.
 */
import { attachLoop } from "$ffi/block_device.ts";
import { mount, unmount } from "$ffi/mount.ts";
import {
  DELIVERED_LAYERS,
  type Layer,
  LAYER_REPORT,
  layerFile,
  type LayerReport,
  type Manifest,
  type ProvidedExtension,
} from "$lib/image/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { log } from "./kernel.ts";
import { ChangedBlockError, mountVerified, READ_ONLY } from "./verity.ts";

const LAYERS = "/layers";
const OVERLAY = "/overlay";

/** Returns the directory that becomes the root. Without a layer, that is `rootfs` itself. */
export async function mountLayers(
  { provided = [] }: Manifest,
  rootfs: string,
): Promise<{ readonly root: string; readonly report: LayerReport }> {
  const mounted: string[] = [];
  const refused: Record<string, string> = {};
  for (const extension of provided) {
    const { name, layer } = extension;
    if (!layer) continue;
    try {
      const file = await findLayer(extension);
      if (file === undefined) continue;
      await mountLayer(name, layer, file);
      mounted.push(name);
    } catch (error) {
      const isChanged = error instanceof ChangedBlockError;
      refused[name] = isChanged ? "its file does not match the signed release" : messageOf(error);
      log(`skipping extension ${name}: ${refused[name]}`);
    }
  }
  if (mounted.length === 0) return { root: rootfs, report: { mounted, refused } };
  // The root filesystem is on top, so that no layer changes its links or the modes of directories.
  const directories = [rootfs, ...mounted.map((name) => `${LAYERS}/${name}`)];
  await Deno.mkdir(OVERLAY);
  const data = `lowerdir=${directories.join(":")}`;
  mount({ source: "overlay", target: OVERLAY, type: "overlay", flags: READ_ONLY, data });
  // The overlay has its own references to them.
  for (const directory of directories) unmount(directory);
  log(`extensions: ${mounted.join(", ")}`);
  return { root: OVERLAY, report: { mounted, refused } };
}

/** Leaves the report for `machined`. The root must have been switched. */
export function saveReport(report: LayerReport): void {
  Deno.writeTextFileSync(LAYER_REPORT, JSON.stringify(report));
}

/** Returns the file of a layer, unless this machine does not have it or has no use for it. */
async function findLayer(extension: ProvidedExtension): Promise<string | undefined> {
  const { name, isBuiltIn } = extension;
  if (isBuiltIn) {
    const isUseless = needsVirtioPort(extension) && !await hasVirtioSerial();
    return isUseless ? undefined : `/${layerFile(name)}`;
  }
  const file = `${DELIVERED_LAYERS}/${name}.raw`;
  return await Deno.lstat(file).then(() => file, () => undefined);
}

function needsVirtioPort({ services }: ProvidedExtension): boolean {
  const isPort = (device: string) => device.startsWith("/dev/virtio-ports/");
  return services.length > 0 && services.every(({ devices }) => devices.some(isPort));
}

const VIRTIO_DEVICES = "/sys/bus/virtio/devices";
/** The type of the virtio device that has ports. Its driver is loaded later. */
const VIRTIO_SERIAL = 3;

async function hasVirtioSerial(): Promise<boolean> {
  for (const { name } of await Array.fromAsync(Deno.readDir(VIRTIO_DEVICES)).catch(() => [])) {
    const type = await Deno.readTextFile(`${VIRTIO_DEVICES}/${name}/device`);
    if (Number(type) === VIRTIO_SERIAL) return true;
  }
  return false;
}

async function mountLayer(name: string, { sizeBytes, verity }: Layer, file: string): Promise<void> {
  const { size } = await Deno.stat(file);
  if (size !== sizeBytes) throw new Error(`its file is ${size} bytes, expected ${sizeBytes}`);
  using loop = attachLoop(file, { readOnly: true, autoclear: true });
  const target = `${LAYERS}/${name}`;
  const options = { name: `ext-${name}`, title: "layer", target, checksAll: true };
  await mountVerified({ ...verity, device: loop.path }, options);
}
