/** This machine's ways to its metadata: HTTP, volumes, SMBIOS and VMware's vsock port. */
import { Buffer } from "node:buffer";
import type { Fd } from "$ffi/fd.ts";
import type { FdPoller } from "$ffi/poller.ts";
import { connectVsock } from "$ffi/vsock.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import { reasonOf } from "$lib/http/mod.ts";
import {
  decodeRpcPacket,
  documentName,
  encodeRpcPacket,
  type HttpOptions,
  type PlatformIo,
} from "$lib/platform/mod.ts";
import { findVolume, isCd, readBounded, VOLUME_MODULES, type Volumes } from "../config/sources.ts";
import type { KernelModules } from "../init/modules.ts";

const REQUEST_MS = 10_000;
const GUEST_RPC = { cid: 0, port: 976 } as const;
const SERIAL_NUMBER = "/sys/class/dmi/id/product_serial";

export interface IoDeps {
  readonly fetch: typeof fetch;
  readonly volumes: Volumes;
  readonly modules: Pick<KernelModules, "load" | "loadDrivers">;
  readonly cmdline: KernelCmdline;
  readonly poller: FdPoller;
}

/** One attempt to read metadata. */
export interface Attempt {
  readonly signal: AbortSignal;
  /** Whether to use a volume that is not a CD. Called only if the volume is such a one. */
  readonly acceptsDisk: () => boolean;
}

export function platformIo(deps: IoDeps, { signal, acceptsDisk }: Attempt): PlatformIo {
  const { volumes, modules } = deps;
  const limit = () => AbortSignal.any([signal, AbortSignal.timeout(REQUEST_MS)]);
  const loadModules = async (names: readonly string[]) => {
    await modules.load(names, signal);
    // The kernel may have found more devices since the last attempt.
    await modules.loadDrivers(signal);
  };
  const read = async (path: string, type: string, file: string) =>
    await readBounded(await volumes.open(path, type, file));
  return {
    http: (url, options) => request(deps.fetch, url, options ?? {}, limit()),
    async volume(label, names) {
      await loadModules(VOLUME_MODULES);
      const found = await findVolume(volumes, label);
      if (!found || !(isCd(found) || acceptsDisk())) return undefined;
      const files: Record<string, Uint8Array> = {};
      for (const name of names) {
        const bytes = await read(found.path, found.type, name).catch(ignoreAbsent);
        if (bytes) files[name] = bytes;
      }
      return files;
    },
    async cd(file) {
      await loadModules(["sr_mod"]);
      for (const { path } of (await volumes.list()).filter(isCd)) {
        for (const type of ["udf", "iso9660"]) {
          // The drive may be empty, or have another filesystem.
          const bytes = await read(path, type, file).catch(() => undefined);
          if (bytes) return bytes;
        }
      }
      return undefined;
    },
    async bootWords() {
      return [await serialNumber(), ...deps.cmdline.all("ds").map((value) => `ds=${value}`)];
    },
    async resolve(host) {
      // Not at the top, because few machines need it.
      const { lookup } = await import("node:dns/promises");
      return (await unlessAborted(lookup(host, { all: true }), limit())).map((one) => one.address);
    },
    async guestRpc(command) {
      await modules.load(["vmw_vsock_vmci_transport"], signal);
      try {
        using socket = connectVsock(GUEST_RPC);
        return await callGuestRpc(socket, command, deps.poller, limit());
      } catch (cause) {
        throw new Error(`Cannot access VMware guestinfo: ${reasonOf(cause)}`, { cause });
      }
    },
  };
}

async function request(
  get: typeof fetch,
  url: string,
  options: HttpOptions,
  signal: AbortSignal,
): Promise<Uint8Array | undefined> {
  try {
    const response = await get(url, { ...options, signal });
    if (response.ok) return await readBounded(response.body);
    await response.body?.cancel();
    if (response.status === 404) return undefined;
    throw new Error(`the server returned HTTP ${response.status}`);
  } catch (cause) {
    const reason = reasonOf(cause).replace(/ for url \(\S+\)?/, "");
    throw new Error(`Cannot read ${documentName(url)}: ${reason}`, { cause });
  }
}

/** Sends a command on a non-blocking stream. Returns the result, or undefined if it is refused. */
export async function callGuestRpc(
  socket: Fd,
  command: string,
  poller: FdPoller,
  signal: AbortSignal,
): Promise<string | undefined> {
  for (let rest = encodeRpcPacket(command); rest.length > 0;) {
    await poller.writable(socket, signal);
    rest = rest.subarray(socket.write(rest) ?? 0);
  }
  const buffer = new Uint8Array(64 * 1024);
  for (let packet = Buffer.alloc(0); packet.length <= MAX_CONFIG_BYTES;) {
    const count = await poller.whenReadable(socket, () => socket.read(buffer), signal);
    if (count === 0) throw new Error("the connection was closed");
    packet = Buffer.concat([packet, buffer.subarray(0, count)]);
    const reply = decodeRpcPacket(packet);
    if (reply !== undefined) return reply.startsWith("1") ? reply.slice(2) : undefined;
  }
  throw new Error(`the reply is larger than ${MAX_CONFIG_BYTES >> 20} MiB`);
}

/** Returns the serial number in SMBIOS, in which hypervisors pass `ds=nocloud`. Empty if none. */
export function serialNumber(): Promise<string> {
  return Deno.readTextFile(SERIAL_NUMBER).then((text) => text.trim(), () => "");
}
