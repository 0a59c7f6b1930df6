import type { Link } from "$lib/codec/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import {
  advance,
  type DhcpEffect,
  type DhcpEvent,
  type DhcpRequest,
  type DhcpResponse,
  type DhcpState,
  IDLE,
} from "./dhcp_state.ts";
import type { Lease } from "./lease.ts";

/** Exchanges messages with servers of one protocol. */
export interface Exchange {
  /** The name of the protocol in log messages. */
  readonly protocol: "DHCPv4" | "DHCPv6";
  /**
   * Sends a message and listens for responses from then on. @throws {Error} if the link cannot send
   */
  send(outgoing: DhcpRequest): void;
  /** Checks whether another host uses an address, until disposed. */
  check(address: string, onConflict: () => void): Disposable;
  /** Stops listening. */
  close(): void;
}

export interface Listener {
  readonly nowMs: () => number;
  readonly log: (line: string) => void;
  readonly onResponse: (response: DhcpResponse) => void;
}

export interface DhcpDeps {
  readonly exchange: (listener: Listener) => Exchange;
  readonly nowMs: () => number;
  readonly log: (line: string) => void;
  /** Called with a new or changed lease, or undefined when it is lost. */
  readonly onLease: (lease: Lease | undefined) => void;
  readonly onUnanswered: () => void;
}

/** Maximum delay of a timer. Longer waits take several timers. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** The DHCP client of one link: connects the state machine to an exchange and a clock. */
export class DhcpClient {
  #state: DhcpState = IDLE;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #check: Disposable | undefined;
  /** Why the last attempt has failed, as it was logged. Each new lease clears it. */
  #failure: string | undefined;
  readonly #exchange: Exchange;

  constructor(readonly link: Link, readonly deps: DhcpDeps) {
    this.#exchange = deps.exchange({
      nowMs: deps.nowMs,
      log: (line) => this.#log(line),
      onResponse: (response) => this.#on({ type: "response", response }),
    });
  }

  /** Starts, or restarts after a link failure. Asks for `address` first if given. */
  start(address?: string): void {
    this.#on(address === undefined ? { type: "start" } : { type: "start", address });
  }

  /** Renews the lease before its time, if there is one. It stays valid without a response. */
  renew(): void {
    this.#on({ type: "renew" });
  }

  /** Reports that another host uses the address. */
  conflict(address: string): void {
    this.#log(`another host is using ${address}, which was assigned by ${this.#exchange.protocol}`);
    this.#on({ type: "conflict" });
  }

  /** Releases the lease and stops. */
  release(): void {
    this.#on({ type: "release" });
    this.close();
  }

  /** Stops without releasing the lease, so that the next process can use it. */
  close(): void {
    clearTimeout(this.#timer);
    this.#endCheck();
    this.#exchange.close();
  }

  #log(line: string): void {
    this.deps.log(`${this.link.name}: ${line}`);
  }

  #on(event: DhcpEvent): void {
    const clock = { nowMs: this.deps.nowMs(), random: Math.random };
    const { state, effects } = advance(this.#state, event, clock);
    if (state.name !== this.#state.name) this.#report(state);
    const failure = failureOf(this.#state, event, state);
    // Log each reason once, because the client retries within seconds and gets the same result.
    if (failure !== undefined && failure !== this.#failure) {
      this.#log(`${this.#exchange.protocol} server ${failure}`);
      this.#failure = failure;
    }
    this.#state = state;
    if (state.name !== "checking") this.#endCheck();
    this.#schedule();
    for (const effect of effects) this.#do(effect);
    // Listen only while a response is expected.
    if (!("xid" in state)) this.#exchange.close();
  }

  #report(state: DhcpState): void {
    if (state.name !== "bound") return;
    this.#failure = undefined;
    const { address, prefix, server, expiresAtMs } = state.lease;
    const seconds = Math.round((expiresAtMs - this.deps.nowMs()) / 1_000);
    const term = seconds === Infinity ? "indefinitely" : `for ${formatDuration(seconds * 1_000)}`;
    this.#log(`leased ${address}/${prefix} from ${server} ${term}`);
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    const { wakeMs } = this.#state;
    if (wakeMs === Infinity) return;
    const delayMs = Math.min(Math.max(0, wakeMs - this.deps.nowMs()), MAX_TIMER_MS);
    this.#timer = setTimeout(() => {
      this.#on({ type: "timer" });
    }, Math.ceil(delayMs));
  }

  #do(effect: DhcpEffect): void {
    switch (effect.type) {
      case "lease":
        if (!effect.lease) this.#log(`${this.#exchange.protocol} lease lost`);
        return this.deps.onLease(effect.lease);
      case "unanswered":
        this.#log(
          `no response from a ${this.#exchange.protocol} server, still trying; check the switch ` +
            "port's VLAN, or set a static address in machine.network.interfaces or with the ip= " +
            "kernel argument",
        );
        return this.deps.onUnanswered();
      case "check":
        return this.#startCheck(effect.address);
      case "send":
        return this.#send(effect.message);
    }
  }

  /** Starts the check for an address conflict. If it cannot start, the address is used anyway. */
  #startCheck(address: string): void {
    try {
      this.#check = this.#exchange.check(address, () => this.conflict(address));
    } catch (error) {
      this.#log(messageOf(error));
    }
  }

  #endCheck(): void {
    this.#check?.[Symbol.dispose]();
    this.#check = undefined;
  }

  /** Sends a message. An error is treated like a lost packet, so the timer retries. */
  #send(outgoing: DhcpRequest): void {
    try {
      this.#exchange.send(outgoing);
    } catch (error) {
      this.#exchange.close();
      this.#log(messageOf(error));
    }
  }
}

/** Returns why a server did not assign or extend an address in this step, or undefined. */
function failureOf(before: DhcpState, event: DhcpEvent, after: DhcpState): string | undefined {
  if (before.name === "requesting" && after.name === "selecting") {
    const { address, server } = before.offer;
    return `${server} offered ${address}, but did not acknowledge the request`;
  }
  const address = requestedAddress(before);
  if (address === undefined || after.name !== "idle") return undefined;
  if (event.type !== "response" || event.response.type !== "refusal") return undefined;
  const { server = "(address unknown)", reason } = event.response;
  return `${server} refused ${address}${reason === undefined ? "" : `: ${JSON.stringify(reason)}`}`;
}

function requestedAddress(state: DhcpState): string | undefined {
  switch (state.name) {
    case "requesting":
      return state.offer.address;
    case "rebooting":
      return state.address;
    case "renewing":
    case "rebinding":
      return state.lease.address;
    default:
      return undefined;
  }
}

/**
 * Maximum size of a packet. DHCPv4 clients tell the server that they accept 1,472 bytes. A message
 * of 64 KiB can have so many routes that networkd would compare them for minutes.
 */
const MAX_PACKET_BYTES = 4_096;

/**
 * Passes responses to the listener until the returned function is called. Ignores invalid packets
 * without logging, as any host on the link can send them.
 */
export function listen(
  channel: DatagramChannel | PacketChannel,
  { log, onResponse }: Listener,
  read: (bytes: Uint8Array) => DhcpResponse | undefined,
): () => void {
  const ended = new AbortController();
  const loop = async () => {
    using _owned = channel;
    while (!ended.signal.aborted) {
      const response = readValid(read, await channel.receive(ended.signal));
      if (response && !ended.signal.aborted) onResponse(response);
    }
  };
  loop().catch((error: unknown) => {
    if (!ended.signal.aborted) log(messageOf(error));
  });
  return () => ended.abort(new DOMException("exchange ended", "AbortError"));
}

/** Returns the result of `read`, or undefined if it throws or the packet is too large. */
function readValid(
  read: (bytes: Uint8Array) => DhcpResponse | undefined,
  bytes: Uint8Array,
): DhcpResponse | undefined {
  try {
    return bytes.length > MAX_PACKET_BYTES ? undefined : read(bytes);
  } catch {
    return undefined;
  }
}

/** Sends and receives raw packets of one protocol on one link, including that protocol's header. */
export interface PacketChannel extends Disposable {
  send(bytes: Uint8Array<ArrayBuffer>): void;
  /** Returns the next packet. @throws the reason of `signal` */
  receive(signal: AbortSignal): Promise<Uint8Array>;
}

/** Sends and receives UDP datagrams on one link, from one local address. */
export interface DatagramChannel extends Disposable {
  send(bytes: Uint8Array<ArrayBuffer>, to: { hostname: string; port: number }): void;
  /** Returns the next datagram. @throws the reason of `signal` */
  receive(signal: AbortSignal): Promise<Uint8Array>;
}
