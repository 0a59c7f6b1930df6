/**
 * A network that a machine can reach only through a tagged VLAN. It connects two adapters of the
 * machine with QEMU's user-mode network, which does not support VLANs.
 *
 * @module
 */
import * as net from "node:net";
import { join } from "node:path";
import { PacketReader } from "../../cmd/talosctl/cluster/switch.ts";

/** QEMU puts the length before each packet. */
const LENGTH_BYTES = 4;
/** Length of the two MAC addresses. The VLAN tag follows them. */
const ADDRESS_BYTES = 12;
const TAG_BYTES = 4;
/** TPID of IEEE 802.1Q. */
const TAGGED = 0x8100;

/** Adds the tag of a VLAN to a length-prefixed packet. */
export function addTag(framed: Uint8Array, id: number): Uint8Array {
  const at = LENGTH_BYTES + ADDRESS_BYTES;
  const bytes = new Uint8Array(framed.length + TAG_BYTES);
  bytes.set(framed.subarray(0, at));
  bytes.set(framed.subarray(at), at + TAG_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, bytes.length - LENGTH_BYTES);
  view.setUint16(at, TAGGED);
  view.setUint16(at + 2, id);
  return bytes;
}

/** Removes the tag of a VLAN. Returns undefined for packets without a tag and of other VLANs. */
export function removeTag(framed: Uint8Array, id: number): Uint8Array | undefined {
  const at = LENGTH_BYTES + ADDRESS_BYTES;
  if (framed.length < at + TAG_BYTES) return undefined;
  const view = new DataView(framed.buffer, framed.byteOffset, framed.length);
  if (view.getUint16(at) !== TAGGED || (view.getUint16(at + 2) & 0xfff) !== id) return undefined;
  const bytes = new Uint8Array(framed.length - TAG_BYTES);
  bytes.set(framed.subarray(0, at));
  bytes.set(framed.subarray(at + TAG_BYTES), at);
  new DataView(bytes.buffer).setUint32(0, bytes.length - LENGTH_BYTES);
  return bytes;
}

/** A running network. */
export interface TaggedNetwork extends AsyncDisposable {
  /** Arguments for QEMU that connect `eth0` and `eth1`. */
  readonly adapters: readonly string[];
}

/** Starts a network. Its sockets are in `directory`. */
export async function taggedNetwork(directory: string, id: number): Promise<TaggedNetwork> {
  const uplink = new Set<net.Socket>();
  const members = new Set<net.Socket>();
  const servers = [
    await listen(join(directory, "uplink.sock"), uplink, members, (packet) => addTag(packet, id)),
    await listen(
      join(directory, "members.sock"),
      members,
      uplink,
      (packet) => removeTag(packet, id),
    ),
  ];
  const stream = (name: string, socket: string) => [
    "-netdev",
    `stream,id=${name},server=off,addr.type=unix,addr.path=${join(directory, socket)}`,
  ];
  return {
    adapters: [
      ...["-netdev", "hubport,id=hub-host,hubid=0,netdev=net0"],
      ...stream("uplink", "uplink.sock"),
      ...["-netdev", "hubport,id=hub-uplink,hubid=0,netdev=uplink"],
      ...["member0", "member1"].flatMap((name) => [
        ...stream(name, "members.sock"),
        ...["-device", `virtio-net-pci,netdev=${name}`],
      ]),
    ],
    [Symbol.asyncDispose]() {
      for (const server of servers) server.close();
      for (const socket of [...uplink, ...members]) socket.destroy();
      return Promise.resolve();
    },
  };
}

/**
 * Listens on the socket `path`. Passes each received packet through `change` and sends the result
 * to `others`.
 */
async function listen(
  path: string,
  own: Set<net.Socket>,
  others: ReadonlySet<net.Socket>,
  change: (packet: Uint8Array) => Uint8Array | undefined,
): Promise<net.Server> {
  const server = net.createServer((socket) => {
    own.add(socket);
    const reader = new PacketReader();
    socket.on("data", (chunk: Uint8Array) => {
      for (const packet of reader.take(chunk)) {
        const changed = change(packet);
        if (changed) { for (const other of others) other.write(changed); }
      }
    });
    socket.on("error", () => socket.destroy()).on("close", () => own.delete(socket));
  });
  await new Promise<void>((resolve, reject) => server.once("error", reject).listen(path, resolve));
  return server;
}
