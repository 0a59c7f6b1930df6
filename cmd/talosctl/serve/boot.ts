/** The steps of a network boot: firmware loads iPXE by TFTP, and iPXE the kernel by HTTP. */
import { type CheckedRelease, fileResponse, IPXE_FILES } from "$lib/release/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Machines } from "./machines.ts";
import type { PxeClient } from "./proxy_dhcp.ts";

/**
 * Matches the path of a boot file, which contains the hardware address of the machine. The URLs in
 * the iPXE script are relative, so every later request has that address, too.
 */
const PATH = /^\/boot\/((?:[0-9a-f]{2}-){5}[0-9a-f]{2})\/((boot|vmlinuz|initramfs)-[\w.]+)$/;

export interface BootServer {
  readonly release: CheckedRelease;
  readonly machines: Machines;
  readonly url: string;
  readonly warn: (error: unknown) => void;
}

/**
 * Returns the name of the file that a PXE client loads next.
 *
 * @throws {Error} if the release cannot boot this client
 */
export function nextFile(
  release: CheckedRelease,
  { firmware, runsScripts }: Omit<PxeClient, "uuid">,
): string {
  if (!firmware) throw new Error("unsupported firmware; switch the machine to BIOS or 64-bit UEFI");
  const arch = firmware === "arm64" ? "arm64" : "amd64";
  const [script] = [`boot-${arch}.ipxe`, `vmlinuz-${arch}`, `initramfs-${arch}.xz`].map((name) =>
    release.file(name)
  );
  if (runsScripts) return script!.name;
  if (firmware !== "arm64") return release.file(IPXE_FILES[firmware]).name;
  throw new Error("releases do not include iPXE for arm64; boot the machine from talos-arm64.iso");
}

/** Returns the boot file to offer to a machine, or undefined if it must get no answer. */
export function offer(
  { release, machines, url }: BootServer,
  mac: string,
  client: PxeClient,
): string | undefined {
  if (!machines.admits(mac)) return undefined;
  try {
    const file = nextFile(release, client);
    machines.show(mac, "offered", file);
    return client.runsScripts ? `${url}/boot/${mac.replaceAll(":", "-")}/${file}` : file;
  } catch (error) {
    machines.show(mac, "ignored", messageOf(error));
  }
}

export async function bootResponse(
  { release, machines, warn }: BootServer,
  request: Request,
  peer: string,
): Promise<Response> {
  const [, dashed = "", name = "", kind] = PATH.exec(new URL(request.url).pathname) ?? [];
  const mac = dashed.replaceAll("-", ":");
  const file = release.files.get(name);
  if (!["GET", "HEAD"].includes(request.method)) return new Response(null, { status: 405 });
  if (!file || !machines.admits(mac)) return new Response("not found\n", { status: 404 });
  machines.locate(mac, peer);
  machines.show(mac, kind === "initramfs" ? "booting" : "loading");
  return await fileResponse(request, file, warn);
}
