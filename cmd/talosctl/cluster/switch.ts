/**
 * The network of a local cluster: a switch between its machines, and QEMU's user-mode network as
 * uplink.
 */
import { Buffer } from "node:buffer";
import * as net from "node:net";
import { join } from "node:path";
import { aborted } from "$lib/clock/mod.ts";
import {
  cardAddress,
  cardOptions,
  type ClusterNetwork,
  NODE_PORTS,
  userNetwork,
} from "./network.ts";
import type { NodeState } from "./state.ts";

/** Sockets for the machines and for the uplink. */
export const SOCKETS = { machines: "machines.sock", uplink: "uplink.sock" } as const;

/** QEMU sends the length of each packet before it, as a 32-bit number. */
const LENGTH_BYTES = 4;
const ETHERNET_HEADER_BYTES = 14;
/** Longer packets are invalid: a network card sends at most 64 KiB. */
const MAX_PACKET = 128 * 1024;
/** Maximum bytes queued for a machine that does not read. Further packets are dropped. */
const MAX_QUEUED = 8 * 2 ** 20;

/**
 * MAC address table of the switch. A port can be any value with an identity. A hub would not work,
 * because QEMU's user-mode network answers every packet that it receives, even those for other
 * machines.
 */
export class SwitchTable<Port> {
  readonly #ports = new Map<Port, { readonly uplink: boolean }>();
  readonly #portByMac = new Map<string, Port>();

  plug(port: Port, uplink: boolean): void {
    this.#ports.set(port, { uplink });
  }

  unplug(port: Port): void {
    this.#ports.delete(port);
    for (const [address, at] of this.#portByMac) if (at === port) this.#portByMac.delete(address);
  }

  /**
   * Returns the ports that receive a packet from `port`. Unknown unicast packets never go to the
   * uplink.
   */
  route(port: Port, packet: Uint8Array): Port[] {
    this.#portByMac.set(addressAt(packet, 6), port);
    const known = this.#portByMac.get(addressAt(packet, 0));
    if (known !== undefined) return known === port ? [] : [known];
    const toMany = ((packet[0] ?? 0) & 1) === 1;
    return [...this.#ports]
      .filter(([other, { uplink }]) => other !== port && (toMany || !uplink))
      .map(([other]) => other);
  }
}

function addressAt(packet: Uint8Array, offset: number): string {
  return packet.subarray(offset, offset + 6).toHex();
}

/**
 * Splits a stream into packets, each preceded by its length.
 *
 * @throws {RangeError} if a length is invalid
 */
export class PacketReader {
  #rest: Uint8Array = new Uint8Array();

  take(chunk: Uint8Array): Uint8Array[] {
    const bytes = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk]);
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    const packets: Uint8Array[] = [];
    let at = 0;
    while (at + LENGTH_BYTES <= bytes.length) {
      const length = view.getUint32(at);
      if (length > MAX_PACKET) throw new RangeError(`Cannot forward a packet of ${length} bytes`);
      if (at + LENGTH_BYTES + length > bytes.length) break;
      packets.push(bytes.subarray(at, at + LENGTH_BYTES + length));
      at += LENGTH_BYTES + length;
    }
    this.#rest = bytes.slice(at);
    return packets;
  }
}

/** Forwards packets between all clients of the sockets in `directory` until `signal` fires. */
export async function runSwitch(
  { directory, ready, signal }: {
    readonly directory: string;
    readonly ready: () => void;
    readonly signal: AbortSignal;
  },
): Promise<void> {
  const table = new SwitchTable<net.Socket>();
  const open = new Set<net.Socket>();
  const servers = Object.entries(SOCKETS).map(([kind, name]) => {
    const server = net.createServer((socket) => {
      open.add(socket);
      socket.once("close", () => open.delete(socket));
      plugIn(table, socket, kind === "uplink");
    });
    return { server, path: join(directory, name) };
  });
  for (const { server, path } of servers) {
    // A switch that crashed leaves its socket.
    await Deno.remove(path).catch(() => {});
    await new Promise<void>((resolve, reject) => {
      server.once("error", reject);
      server.listen(path, resolve);
    });
  }
  ready();
  await aborted(signal);
  for (const { server } of servers) server.close();
  for (const socket of open) socket.destroy();
}

function plugIn(table: SwitchTable<net.Socket>, socket: net.Socket, uplink: boolean): void {
  table.plug(socket, uplink);
  const reader = new PacketReader();
  const out = new Map<net.Socket, Uint8Array[]>();
  socket.on("data", (chunk: Uint8Array) => {
    try {
      for (const framed of reader.take(chunk)) {
        if (framed.length < LENGTH_BYTES + ETHERNET_HEADER_BYTES) continue;
        for (const port of table.route(socket, framed.subarray(LENGTH_BYTES))) {
          if (port.writableLength > MAX_QUEUED) continue;
          const waiting = out.get(port);
          if (waiting) waiting.push(framed);
          else out.set(port, [framed]);
        }
      }
    } catch {
      socket.destroy();
    }
    // Combine the packets for a port into one write, because machines send in bursts.
    for (const [port, packets] of out) {
      port.write(packets.length === 1 ? packets[0]! : Buffer.concat(packets));
    }
    out.clear();
  });
  // Remove the addresses of a disconnected machine.
  socket.on("error", () => socket.destroy()).on("close", () => table.unplug(socket));
}

export const SWITCH = "switch";

/** Settings of a cluster's user-mode network. */
export interface Uplink {
  /** Directory of the switch. */
  readonly directory: string;
  readonly network: ClusterNetwork;
  readonly nodes: readonly NodeState[];
  /** URL of the iPXE script for machines that boot over the network. */
  readonly script?: string | undefined;
}

/** Returns the command line of the user-mode network, which daemonizes. */
export function uplinkArguments({ directory, network, nodes, script }: Uplink): string[] {
  const forwards = nodes.flatMap(({ address, ip }) =>
    NODE_PORTS.map((port) => `hostfwd=tcp:${address}:${port}-${ip}:${port}`)
  );
  return [
    ...["-M", "none", "-nodefaults", "-no-user-config", "-display", "none"],
    ...onHub("host", userNetwork("host", network, [...forwards, ...bootFile(script)])),
    ...onHub("switch", stream("switch", join(directory, SOCKETS.uplink))),
    ...["-pidfile", join(directory, "qemu.pid")],
    "-daemonize",
  ];
}

function onHub(id: string, netdev: string): string[] {
  return ["-netdev", netdev, "-netdev", `hubport,id=hub-${id},hubid=0,netdev=${id}`];
}

/** Returns the DHCP option with the boot file of machines that boot over the network. */
export function bootFile(script: string | undefined): string[] {
  return script === undefined ? [] : [`bootfile=${script}`];
}

/**
 * Returns the arguments that connect a node. `directory` is the switch's, `bootIndex` is an option
 * of the card.
 */
export function switchArguments(
  directory: string,
  network: ClusterNetwork,
  node: NodeState,
  bootIndex = "",
): string[] {
  const card = `netdev=net,mac=${cardAddress(node)}${cardOptions(network)}${bootIndex}`;
  return [
    ...["-netdev", stream("net", join(directory, SOCKETS.machines))],
    ...["-device", `virtio-net-pci,${card}`],
  ];
}

function stream(id: string, path: string): string {
  return `stream,id=${id},server=off,addr.type=unix,addr.path=${path.replaceAll(",", ",,")}`;
}
