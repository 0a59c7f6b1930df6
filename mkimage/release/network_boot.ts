/** The files of a release from which machines boot over the network. */
import { join } from "node:path";
import { type Arch, ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { IPXE_FILES } from "$lib/release/mod.ts";
import { fetchDebian } from "../archives.ts";
import { bootArguments, pxeScript } from "../assets/release.ts";
import { readLock } from "../lock.ts";
import { CACHE, imageNames } from "../paths.ts";

/** Writes kernel, initramfs and script of a built image. Debian has iPXE only for amd64. */
export async function writeNetworkBoot(image: string, arch: Arch, output: string): Promise<void> {
  const { vmlinuz, initramfs } = imageNames(arch);
  for (const name of [vmlinuz, initramfs]) {
    await Deno.copyFile(join(image, name), join(output, name));
  }
  const script = pxeScript(arch, bootArguments(arch));
  await Deno.writeTextFile(join(output, `boot-${arch.name}.ipxe`), script);
  if (arch !== ARCHS.amd64) return;
  await using work = await tempDir("mkimage-ipxe-");
  const [ipxe] = await fetchDebian(["ipxe"], await readLock(arch), CACHE, work.path, () => {});
  const { directory, version } = ipxe!;
  const { bios, uefi, licence } = IPXE_FILES;
  for (const name of [bios, uefi]) {
    await Deno.copyFile(join(directory, "usr/lib/ipxe", name), join(output, name));
  }
  const texts = [
    `${bios} and ${uefi} are unchanged files of Debian's package ipxe ${version}.`,
    `Their source: https://snapshot.debian.org/package/ipxe/${encodeURIComponent(version)}/\n`,
    await Deno.readTextFile(join(directory, "usr/share/doc/ipxe/copyright")),
    await Deno.readTextFile("/usr/share/common-licenses/GPL-2"),
  ];
  await Deno.writeTextFile(join(output, licence), texts.join("\n"));
}
