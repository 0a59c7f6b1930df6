/**
 * A network for cluster tests that delays packets, loses them and disconnects machines. Each
 * machine is a network namespace with a TAP device, and this process forwards the packets between
 * them. It replaces the kernel's netem, which many kernels lack.
 */
import { Fd, O } from "$ffi/fd.ts";
import { FdPoller } from "$ffi/poller.ts";
import { output } from "$ffi/testing.ts";

/** Quality of the network. */
export interface Conditions {
  /** Delay in one direction, plus or minus `jitterMs`. */
  readonly delayMs: number;
  readonly jitterMs: number;
  /** Share of lost packets, 0 to 1. */
  readonly loss: number;
}

export const PERFECT: Conditions = { delayMs: 0, jitterMs: 0, loss: 0 };

/** Delay of a packet in milliseconds; undefined if it is lost. */
export function packetDelay(conditions: Conditions, random: () => number): number | undefined {
  if (random() < conditions.loss) return undefined;
  return Math.max(0, conditions.delayMs + (2 * random() - 1) * conditions.jitterMs);
}

/**
 * Size and offset in struct ifreq, the ioctl that creates a TAP device, and its flags
 * (linux/if_tun.h).
 */
const IFREQ = { size: 40, flags: 16, TUNSETIFF: 0x400454ca, TAP: 0x2, NO_PI: 0x1000 } as const;
/** Larger than any packet with an MTU of 1500. */
const PACKET_BYTES = 2048;

/** One machine on the network. */
export interface Place {
  readonly name: string;
  readonly address: string;
  /** Command line prefix that runs a program on that machine. */
  readonly wrapper: readonly string[];
}

interface Port extends Place {
  readonly namespace: string;
  readonly tap: Fd;
  /** The MAC address in hexadecimal digits. */
  readonly mac: string;
}

export class BadNetwork implements AsyncDisposable {
  conditions: Conditions = PERFECT;
  readonly #ports: Port[] = [];
  readonly #cut = new Set<string>();
  readonly #poller = new FdPoller();
  readonly #over = new AbortController();
  readonly #readers: Promise<void>[] = [];

  /** Creates a machine for each name. Needs root and `ip`. */
  static async make(names: readonly string[]): Promise<BadNetwork> {
    const network = new BadNetwork();
    const id = crypto.randomUUID().slice(0, 6);
    for (const [index, name] of names.entries()) await network.#add(id, name, index + 1);
    return network;
  }

  place(name: string): Place {
    const place = this.#ports.find((port) => port.name === name);
    if (place) return place;
    throw new RangeError(`Cannot find "${name}" on the network`);
  }

  /** Disconnects a machine in both directions. */
  cut(name: string): void {
    this.#cut.add(name);
  }

  /** Connects all machines again. */
  heal(): void {
    this.#cut.clear();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#over.abort();
    await Promise.allSettled(this.#readers);
    await this.#poller.close();
    for (const { tap, namespace } of this.#ports) {
      tap.close();
      await output("ip", ["netns", "del", namespace]);
    }
  }

  async #add(id: string, name: string, host: number): Promise<void> {
    const namespace = `${name}-${id}`;
    const device = `t${id}${host}`;
    const octet = host.toString(16).padStart(2, "0");
    const tap = openTap(device);
    await output("ip", ["netns", "add", namespace]);
    const mac = ["02", "00", "00", "00", "00", octet];
    const address = `10.77.0.${host}`;
    const wrapper = ["ip", "netns", "exec", namespace];
    this.#ports.push({ name, namespace, tap, address, wrapper, mac: mac.join("") });
    await output("ip", ["link", "set", device, "netns", namespace, "name", "eth0"]);
    const inside = (...args: string[]) => output("ip", ["-n", namespace, ...args]);
    await inside("link", "set", "eth0", "address", mac.join(":"));
    await inside("address", "add", `${address}/24`, "dev", "eth0");
    for (const link of ["lo", "eth0"]) await inside("link", "set", link, "up");
    this.#readers.push(this.#read(this.#ports.at(-1)!));
  }

  async #read(from: Port): Promise<void> {
    const buffer = new Uint8Array(PACKET_BYTES);
    while (!this.#over.signal.aborted) {
      const length = from.tap.read(buffer);
      if (length === undefined) await this.#poller.readable(from.tap, this.#over.signal);
      else this.#forward(from, buffer.slice(0, length));
    }
  }

  #forward(from: Port, packet: Uint8Array<ArrayBuffer>): void {
    const to = packet.subarray(0, 6).toHex();
    const isMulticast = ((packet[0] ?? 0) & 1) === 1;
    for (const port of this.#ports) {
      if (port === from || !(isMulticast || port.mac === to)) continue;
      const ms = packetDelay(this.conditions, Math.random);
      if (ms === undefined) continue;
      const deliver = () => this.#deliver(from, port, packet);
      if (ms === 0) deliver();
      else setTimeout(deliver, ms);
    }
  }

  #deliver(from: Port, to: Port, packet: Uint8Array<ArrayBuffer>): void {
    if (this.#cut.has(from.name) || this.#cut.has(to.name) || to.tap.closed) return;
    try {
      to.tap.write(packet);
    } catch {
      // The device is not up yet.
    }
  }
}

function openTap(name: string): Fd {
  const tap = Fd.open("/dev/net/tun", O.RDWR | O.NONBLOCK);
  const request = new Uint8Array(IFREQ.size);
  request.set(new TextEncoder().encode(name));
  new DataView(request.buffer).setUint16(IFREQ.flags, IFREQ.TAP | IFREQ.NO_PI, true);
  tap.ioctl("TUNSETIFF", IFREQ.TUNSETIFF, request);
  return tap;
}
