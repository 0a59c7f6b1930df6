/** Entries of the kernel's ARP and neighbor discovery tables, see rtnetlink(7). */
import { formatIp, formatMac, parseIp } from "./ip.ts";
import { decodeAttributes, encodeAttributes, viewOf } from "./netlink.ts";

export interface Neighbor {
  readonly index: number;
  readonly address: string;
}

/** `unknown`: the kernel has not asked the host recently, or is asking it now. */
export type NeighborState = "reachable" | "failed" | "unknown";

/** `struct ndmsg`: family u8 @0, index i32 @4, state u16 @8, flags u8 @10, type u8 @11. */
const NDMSG_SIZE = 12;
const NDA_DST = 1;
const NDA_LLADDR = 2;
const AF_BRIDGE = 7;
const NTF_USE = 0x01;
const NUD = { REACHABLE: 0x02, FAILED: 0x20, NOARP: 0x40, PERMANENT: 0x80 } as const;
const FAMILIES: Readonly<Record<number, number>> = { 4: 2, 16: 10 };

/**
 * Encodes the payload of RTM_GETNEIGH. With `use` it is that of an RTM_NEWNEIGH which makes the
 * kernel ask for the host, as it does before it sends a packet there.
 */
export function encodeNeighbor({ index, address }: Neighbor, use = false): Uint8Array {
  const destination = parseIp(address);
  const tail = encodeAttributes([[NDA_DST, destination]]);
  const bytes = new Uint8Array(NDMSG_SIZE + tail.length);
  bytes[0] = FAMILIES[destination.length] ?? 0;
  viewOf(bytes).setInt32(4, index, true);
  bytes[10] = use ? NTF_USE : 0;
  bytes.set(tail, NDMSG_SIZE);
  return bytes;
}

/** Decodes the state in the payload of RTM_NEWNEIGH. @throws {RangeError} if it is too short */
export function decodeNeighborState(payload: Uint8Array): NeighborState {
  const state = viewOf(payload).getUint16(8, true);
  if (state & (NUD.REACHABLE | NUD.NOARP | NUD.PERMANENT)) return "reachable";
  return state & NUD.FAILED ? "failed" : "unknown";
}

/** A neighbor, or in a forwarding table the other end of a tunnel, with a hardware address. */
export interface NeighborEntry extends Neighbor {
  readonly mac: string;
}

/** Encodes the payload of an RTM_GETNEIGH that lists a table of all links. */
export function encodeNeighborQuery(table: "neighbors" | "forwarding"): Uint8Array {
  const bytes = new Uint8Array(NDMSG_SIZE);
  if (table === "forwarding") bytes[0] = AF_BRIDGE;
  return bytes;
}

/** Decodes the payload of RTM_NEWNEIGH. Undefined unless it has an IP and an Ethernet address. */
export function decodeNeighbor(payload: Uint8Array): NeighborEntry | undefined {
  const attributes = decodeAttributes(payload.subarray(NDMSG_SIZE), "neighbor");
  const address = attributes.get(NDA_DST);
  const mac = attributes.get(NDA_LLADDR);
  if (!address || !FAMILIES[address.length] || mac?.length !== 6) return undefined;
  const index = viewOf(payload).getInt32(4, true);
  return { index, address: formatIp(address), mac: formatMac(mac) };
}
