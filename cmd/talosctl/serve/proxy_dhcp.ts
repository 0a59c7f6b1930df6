/** ProxyDHCP (PXE 2.1): tells firmware what to boot, while another server assigns its address. */
import { Buffer } from "node:buffer";
import type { RemoteInfo } from "node:dgram";
import {
  decodeDhcp4,
  DHCP4_PORT,
  DHCP4_TYPE,
  type Dhcp4Message,
  encodeDhcp4,
  rawDhcp4Options,
} from "$lib/codec/mod.ts";
import { bind, send } from "./udp.ts";

const PXE_PORT = 4011;
const ANY = "0.0.0.0";
const BROADCAST = "255.255.255.255";
const OPTION = { VENDOR: 43, CLASS: 60, USER_CLASS: 77, ARCH: 93, UUID: 97, IPXE: 175 };
const PXE_CLASS = "PXEClient";
/** The kinds of firmware, by the value of DHCP option 93 (RFC 4578). */
const FIRMWARE: Record<number, PxeClient["firmware"]> = {
  0: "bios",
  7: "uefi",
  9: "uefi",
  11: "arm64",
};
/** The PXE option "discovery control", set to load the file without searching for boot servers. */
const NO_DISCOVERY = [6, 1, 8, 255];
const IPXE_HTTP = 19;

export interface PxeClient {
  readonly firmware: "bios" | "uefi" | "arm64" | undefined;
  /** Whether the client is an iPXE that can load the kernel by HTTP. */
  readonly runsScripts: boolean;
  readonly uuid: readonly number[];
}

/**
 * Returns the file to boot, if any. It is called for every DHCP request, including those that only
 * ask for an address.
 */
type Choose = (request: Dhcp4Message, client?: PxeClient) => string | undefined;

/**
 * Parses a request, and returns nothing if it is malformed. The result has a client only if the
 * sender expects an answer from a ProxyDHCP server.
 */
function readRequest(bytes: Uint8Array, port: number): [Dhcp4Message?, PxeClient?] {
  try {
    const request = decodeDhcp4(bytes);
    const raw = rawDhcp4Options(bytes);
    if (request.op !== "request") return [];
    const option = (code: number) => Buffer.from(raw.get(code) ?? []);
    const asks = port === PXE_PORT || request.options.type === DHCP4_TYPE.DISCOVER;
    if (!asks || !`${option(OPTION.CLASS)}`.startsWith(PXE_CLASS)) return [request];
    return [request, {
      firmware: FIRMWARE[raw.has(OPTION.ARCH) ? option(OPTION.ARCH).readUInt16BE() : 0],
      // Check the list of features, because the iPXE of VirtualBox does not support HTTP.
      runsScripts: raw.has(OPTION.IPXE)
        ? option(OPTION.IPXE).includes(Buffer.of(IPXE_HTTP, 1, 1))
        : option(OPTION.USER_CLASS).includes("iPXE"),
      uuid: raw.get(OPTION.UUID)?.slice(0, 255) ?? [],
    }];
  } catch {
    return [];
  }
}

function reply(request: Dhcp4Message, client: PxeClient, server: string, file: string): Uint8Array {
  const isOffer = request.options.type === DHCP4_TYPE.DISCOVER;
  // UEFI ignores an offer that has option 43 but no menu. Without the option, it asks on port 4011.
  const isDirect = client.runsScripts || client.firmware === "bios";
  const option = (code: number, value: readonly number[]) =>
    value.length > 0 ? [code, value.length, ...value] : [];
  const options = { type: isOffer ? DHCP4_TYPE.OFFER : DHCP4_TYPE.ACK, serverId: server };
  return encodeDhcp4({ ...request, op: "reply", yourIp: ANY, broadcastReply: isOffer, options }, {
    server,
    file,
    options: [
      ...option(OPTION.CLASS, [...Buffer.from(PXE_CLASS)]),
      ...option(OPTION.UUID, client.uuid),
      ...option(OPTION.VENDOR, isDirect ? NO_DISCOVERY : []),
    ],
  });
}

export async function serveProxyDhcp(
  address: string,
  choose: Choose,
  warn: (error: unknown) => void,
): Promise<AsyncDisposable> {
  const { SERVER, CLIENT } = DHCP4_PORT;
  await using sockets = new AsyncDisposableStack();
  // If a DHCP server runs on this host, receive only broadcasts, so that the renewals of its
  // clients still reach it.
  const discovery = await bind(ANY, SERVER).then(
    (free) => free[Symbol.asyncDispose]().then(() => bind(ANY, SERVER, true)),
    (error) => bind(BROADCAST, SERVER, true).catch(() => Promise.reject(error)),
  );
  sockets.use(discovery);
  const direct = sockets.use(await bind(address, PXE_PORT));
  async function answer(port: number, bytes: Uint8Array, peer: RemoteInfo) {
    const [request, client] = readRequest(bytes, port);
    const file = request && choose(request, client);
    if (!file || !client) return;
    const packet = reply(request, client, address, file);
    if (port === PXE_PORT) return await send(direct, packet, peer.port, peer.address);
    // The broadcast leaves by the right interface only if the socket is bound to its address.
    await using sender = await bind(address, SERVER, true);
    sender.setBroadcast(true);
    if (request.relayIp === ANY) await send(sender, packet, CLIENT, BROADCAST);
    else await send(sender, packet, SERVER, request.relayIp);
  }
  const failed = (error: Error) =>
    warn(`Cannot respond to a network boot request: ${error.message}`);
  discovery.on("message", (bytes, peer) => answer(SERVER, bytes, peer).catch(failed));
  direct.on("message", (bytes, peer) => answer(PXE_PORT, bytes, peer).catch(failed));
  return sockets.move();
}
