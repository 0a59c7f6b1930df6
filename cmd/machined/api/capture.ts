/** `PacketCapture`: the packets of an interface as a file in the pcap format. */
import { Code, ConnectError } from "@connectrpc/connect";
import { Buffer } from "node:buffer";
import { CAPTURE_BYTES, CaptureSocket } from "$ffi/packet.ts";
import type { FdPoller } from "$ffi/poller.ts";
import { packetHeaders, runFilter } from "$lib/codec/mod.ts";
import type { LinkStatusSpec } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { PacketCaptureRequest } from "$proto/machine/machine_pb.ts";
import type { MachineApi } from "./handlers.ts";
import { isAdmin } from "./resources.ts";

type Link = Pick<LinkStatusSpec, "index" | "type" | "altNames">;

/** Link types of pcap. Tunnels such as WireGuard have no link header. */
const LINK_TYPE = { ethernet: 1, raw: 101 } as const;
/** The start of a file with times in microseconds, and version 2.4 of the format. */
const FILE_START = [0xa1b2c3d4, 0x0004_0002, 0, 0] as const;
/** After this much data, PID 1 does its other work. The kernel drops packets that do not fit. */
const BATCH_BYTES = 64 * 1024;

/** Returns the part of a packet that the client gets, or undefined for none. */
type Shown = (packet: Uint8Array) => Uint8Array | undefined;

/**
 * Streams packets until the client disconnects. Only administrators get their content. An operator
 * can make the node request its own user data, for example through a registry that redirects a
 * pull, and would then read all keys of the cluster.
 */
export function captureApi(
  { poller, links }: {
    readonly poller: FdPoller;
    readonly links: () => Readonly<Record<string, Link>>;
  },
): MachineApi<"packetCapture"> {
  return {
    async *packetCapture(request, context) {
      const link = new Map(Object.entries(links())).get(request.interface) ??
        Object.values(links()).find(({ altNames }) => altNames?.includes(request.interface));
      if (!link) {
        const message =
          `Cannot capture packets: interface "${request.interface}" does not exist; ` +
          'see "talosctl get links"';
        throw new ConnectError(message, Code.NotFound);
      }
      const snapBytes = Math.min(request.snapLen || CAPTURE_BYTES, CAPTURE_BYTES);
      const hasHeader = link.type === "ether" || link.type === "loopback";
      const seesContent = isAdmin(context);
      // The kernel checks the filter in both cases.
      if (!seesContent) open(link, request)[Symbol.dispose]();
      using socket = open(link, seesContent ? request : { ...request, bpfFilter: [] });
      const shown: Shown = seesContent ? (packet) => packet : onlyHeaders(request, hasHeader);
      yield { bytes: words(...FILE_START, snapBytes, LINK_TYPE[hasHeader ? "ethernet" : "raw"]) };
      for (;;) {
        await poller.readable(socket.fd, context.signal);
        const bytes = readBatch(socket, snapBytes, shown);
        if (bytes.length > 0) yield { bytes };
      }
    },
  };
}

/** Runs the filter after the cut. In the kernel, it could test the content bit by bit. */
function onlyHeaders({ bpfFilter }: PacketCaptureRequest, hasEthernet: boolean): Shown {
  return (packet) => {
    const headers = packetHeaders(packet, hasEthernet);
    if (bpfFilter.length === 0) return headers;
    const length = runFilter(bpfFilter, headers, packet.length);
    return length > 0 ? headers.subarray(0, length) : undefined;
  };
}

function open({ index, type }: Link, { promiscuous, bpfFilter: filter }: PacketCaptureRequest) {
  try {
    return new CaptureSocket(index, { promiscuous, ignoreOutgoing: type === "loopback", filter });
  } catch (error) {
    const message = `Cannot capture packets: ${
      messageOf(error)
    }; check the interface and the filter`;
    throw new ConnectError(message, Code.InvalidArgument);
  }
}

function readBatch(socket: CaptureSocket, snapBytes: number, shown: Shown): Uint8Array {
  const parts: Uint8Array[] = [];
  for (let size = 0; size < BATCH_BYTES;) {
    const packet = socket.tryReceive();
    if (!packet) break;
    const { bytes, seconds, microseconds } = packet;
    const kept = shown(bytes)?.subarray(0, snapBytes);
    if (kept) parts.push(words(seconds, microseconds, kept.length, bytes.length), kept);
    size += bytes.length + 16;
  }
  return Buffer.concat(parts);
}

/** Returns 32-bit numbers in the byte order of this machine, which the file's start shows. */
function words(...numbers: number[]): Uint8Array {
  return new Uint8Array(Uint32Array.from(numbers).buffer);
}
