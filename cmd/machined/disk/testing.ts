/** Loop devices as the disks of a machine, for tests. */
import { attachLoop } from "$ffi/block_device.ts";
import { output } from "$ffi/testing.ts";
import type { SelectableDisk } from "./disk_specs.ts";

/** A loop device that a disk selector can find by its serial number. */
export interface LoopDisk extends AsyncDisposable {
  readonly file: string;
  readonly spec: SelectableDisk;
}

/** Returns a blank disk. Its file is in `directory`, and has the serial number as its name. */
export async function loopDisk(directory: string, serial: string, mib: number): Promise<LoopDisk> {
  const file = `${directory}/${serial}`;
  await Deno.writeTextFile(file, "");
  await Deno.truncate(file, mib * 2 ** 20);
  return await attachImage(file, serial);
}

/** Attaches an existing image. The kernel does not read its partition table by itself. */
export async function attachImage(file: string, serial: string): Promise<LoopDisk> {
  const { size } = await Deno.stat(file);
  using loop = attachLoop(file);
  const { path } = loop;
  const spec = { id: path.slice("/dev/".length), dev_path: path, size, serial };
  return {
    file,
    spec: spec as SelectableDisk,
    async [Symbol.asyncDispose]() {
      // A concurrent test can keep a mount in its namespace. The next user must find no partitions.
      for (let retries = 600; (await partitionsOf(spec.id)).length > 0 && retries > 0; retries--) {
        await output("partx", ["--delete", path])
          .catch(() => new Promise((resolve) => setTimeout(resolve, 500)));
      }
      await output("losetup", ["--detach", path]);
    },
  };
}

/** Returns the names of the partitions that the kernel knows on a disk. */
export async function partitionsOf(disk: string): Promise<string[]> {
  const names = await Array.fromAsync(Deno.readDir(`/sys/block/${disk}`), ({ name }) => name);
  return names.filter((name) => name.startsWith(disk)).sort();
}
