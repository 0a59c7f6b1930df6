/** A block device of this host whose writes are logged by QEMU. */
import { attachLoop } from "$ffi/block_device.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";

/**
 * Returns why this host cannot create such a device, as a suffix for test titles. Empty if it can.
 */
export async function loggingSkipReason(
  filesystem: string,
  ...programs: readonly string[]
): Promise<string> {
  const because = (reason: string) => ` (skipped: ${reason})`;
  if (Deno.build.os !== "linux" || Deno.uid() !== 0) return because("it takes root");
  const known = await Deno.readTextFile("/proc/filesystems");
  if (!known.split(/\s/).includes(filesystem)) return because(`this kernel has no ${filesystem}`);
  for (const path of ["/dev/fuse", "/dev/loop-control"]) {
    if (!await Deno.stat(path).catch(() => undefined)) return because(`${path} is missing`);
  }
  for (const program of ["qemu-storage-daemon", ...programs]) {
    if (!await isOnPath(program)) return because(`${program} is not installed`);
  }
  return "";
}

/** Attaches a file as a block device while `work` runs. Each write is recorded in `log`. */
export async function whileLogged<T>(
  file: string,
  log: string,
  work: (device: string) => Promise<T>,
): Promise<T> {
  const exported = `${file}.shown`;
  await Deno.writeFile(exported, new Uint8Array());
  await Deno.writeFile(log, new Uint8Array());
  const daemon = new Deno.Command("qemu-storage-daemon", {
    args: [
      ...["--blockdev", `driver=file,node-name=disk,filename=${file}`],
      ...["--blockdev", `driver=file,node-name=log,filename=${log}`],
      ...["--blockdev", "driver=blklogwrites,node-name=logged,file=disk,log=log"],
      ...["--export", `type=fuse,id=shown,node-name=logged,mountpoint=${exported},writable=on`],
      ...["--pidfile", `${file}.pid`],
    ],
    stderr: "piped",
  }).spawn();
  try {
    // QEMU writes the PID file when the device is ready.
    while (!await Deno.stat(`${file}.pid`).catch(() => undefined)) {
      const ended = await Promise.race([
        daemon.status,
        new Promise((done) => setTimeout(done, 50)),
      ]);
      if (ended) throw new Error(await new Response(daemon.stderr).text());
    }
    using loop = attachLoop(exported, { autoclear: true });
    return await work(loop.path);
  } finally {
    await run("umount", [exported]).catch(() => {});
    try {
      daemon.kill("SIGTERM");
    } catch {
      // The process has already exited.
    }
    await daemon.status;
    await daemon.stderr.cancel().catch(() => {});
  }
}
