import { join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { cpioArchive } from "../../mkimage/initramfs.ts";
import { run } from "../../mkimage/tools.ts";

/** Console output of the minimal init. */
export const BUSYBOX_UP = /busybox runs/;

const INIT = `#!/bin/busybox sh
echo busybox runs
exec /bin/busybox sleep 1000000
`;

/** Downloads a package from Debian's archive to `directory`. Returns the path of its files. */
export async function unpackDebian(name: string, directory: string): Promise<string> {
  await run("apt-get", ["-o", "APT::Sandbox::User=root", "download", name], { cwd: directory });
  const files = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name);
  const archive = files.find((file) => file.endsWith(".deb"));
  if (!archive) throw new Error(`Cannot fetch ${name}: apt-get left no file`);
  await run("dpkg-deb", ["-x", join(directory, archive), join(directory, name)]);
  return join(directory, name);
}

/** Downloads a static busybox to `directory`. Returns its path. */
export async function fetchBusybox(directory: string): Promise<string> {
  return join(await unpackDebian("busybox-static", directory), "bin", "busybox");
}

/** Creates a minimal initramfs with busybox and an init. Returns its path. */
export async function busyboxInitramfs(directory: string): Promise<string> {
  const busybox = await Deno.readFile(await fetchBusybox(directory));
  const output = join(directory, "busybox.cpio");
  const entries = cpioArchive([
    { type: "directory", path: "/dev", mode: 0o755 },
    { type: "directory", path: "/bin", mode: 0o755 },
    { type: "device", path: "/dev/console", mode: 0o600, device: { major: 5, minor: 1 } },
    { type: "file", path: "/bin/busybox", mode: 0o755, content: busybox },
    { type: "file", path: "/init", mode: 0o755, content: new TextEncoder().encode(INIT) },
  ], 0);
  await Deno.writeFile(output, concatBytes([...entries]));
  return output;
}
