/** Requests and their responses, on a netlink socket that the caller has opened. */
import { constants } from "node:os";
import {
  decodeErrno,
  decodeErrorText,
  decodeFamily,
  decodeMessages,
  encodeFamilyQuery,
  encodeMessage,
  GENERIC_CONTROL,
  type NetlinkMessage,
  NLM_F,
  NLMSG,
} from "./netlink.ts";
import {
  decodeWireguard,
  encodeWireguard,
  encodeWireguardQuery,
  WIREGUARD,
  type WireguardDevice,
} from "./wireguard.ts";

/** A netlink socket. */
export interface RequestSocket {
  send(bytes: Uint8Array<ArrayBuffer>): void;
  /** Sends without blocking the thread of the caller. */
  sendAsync?(bytes: Uint8Array<ArrayBuffer>): Promise<void>;
  tryReceive(): Uint8Array | undefined;
}

/** The kernel refused a request. `code` is the name of its errno, such as `EEXIST`. */
class NetlinkError extends Error {
  override readonly name = "NetlinkError";
  /** `text` is the kernel's own explanation, if there is one. */
  constructor(readonly code: string, what: string, text = "") {
    super(`Cannot ${what}: ${code}${text && ` (${text})`}`);
  }
}

/** A request and its description for errors. */
export interface NetlinkRequest {
  readonly type: number;
  readonly flags?: number;
  readonly payload: Uint8Array;
  readonly what: string;
}

/** Maximum number of datagrams to read for one request. */
const ANSWER_LIMIT = 10_000;
const DUMP_TRIES = 5;

/**
 * Sends requests to the kernel. Netlink handles them synchronously, so the client never has to wait
 * for a response.
 */
export class NetlinkClient {
  #sequence = 0;
  constructor(readonly socket: RequestSocket) {}

  /**
   * Sends a request and returns the messages before the acknowledgement.
   *
   * @throws {NetlinkError} if the kernel returns an errno that is not in `ignored`
   */
  request(request: NetlinkRequest, ignored: readonly string[] = []): NetlinkMessage[] {
    const { type, flags = 0, payload, what } = request;
    const sequence = this.#send(type, NLM_F.REQUEST | NLM_F.ACK | flags, payload);
    return this.#untilAcknowledged(sequence, what, ignored);
  }

  /** Like `request`, for one that waits for a driver. Only one may run at a time. */
  async requestAsync(
    request: NetlinkRequest,
    ignored: readonly string[] = [],
  ): Promise<NetlinkMessage[]> {
    if (!this.socket.sendAsync) return this.request(request, ignored);
    const { type, flags = 0, payload, what } = request;
    const sequence = this.#nextSequence();
    const message = { type, flags: NLM_F.REQUEST | NLM_F.ACK | flags, sequence, payload };
    await this.socket.sendAsync(encodeMessage(message));
    return this.#untilAcknowledged(sequence, what, ignored);
  }

  #untilAcknowledged(sequence: number, what: string, ignored: readonly string[]): NetlinkMessage[] {
    const messages: NetlinkMessage[] = [];
    for (const message of this.#answers(sequence, what)) {
      if (message.type !== NLMSG.ERROR) {
        messages.push(message);
        continue;
      }
      const errno = decodeErrno(message);
      if (errno === 0 || ignored.includes(errnoName(errno))) return messages;
      throw new NetlinkError(errnoName(errno), what, decodeErrorText(message));
    }
    return messages;
  }

  /** Returns all objects of a type. Repeats the dump if the kernel reports a change in between. */
  dump({ type, payload, what }: NetlinkRequest): NetlinkMessage[] {
    for (let tries = 1;; tries++) {
      const sequence = this.#send(type, NLM_F.REQUEST | NLM_F.DUMP, payload);
      const messages: NetlinkMessage[] = [];
      let interrupted = false;
      for (const message of this.#answers(sequence, what)) {
        if (message.flags & NLM_F.DUMP_INTR) interrupted = true;
        if (message.type !== NLMSG.DONE && message.type !== NLMSG.ERROR) {
          messages.push(message);
          continue;
        }
        const errno = decodeErrno(message);
        if (errno !== 0) throw new NetlinkError(errnoName(errno), what, decodeErrorText(message));
        break;
      }
      if (!interrupted || tries === DUMP_TRIES) return messages;
    }
  }

  #nextSequence(): number {
    // Drop late responses to earlier requests.
    for (let stale = 0; stale < ANSWER_LIMIT && this.socket.tryReceive(); stale++);
    this.#sequence = (this.#sequence + 1) >>> 0;
    return this.#sequence;
  }

  #send(type: number, flags: number, payload: Uint8Array): number {
    const sequence = this.#nextSequence();
    this.socket.send(encodeMessage({ type, flags, sequence, payload }));
    return sequence;
  }

  *#answers(sequence: number, what: string): Generator<NetlinkMessage> {
    for (let datagrams = 0; datagrams < ANSWER_LIMIT; datagrams++) {
      const bytes = this.socket.tryReceive();
      if (!bytes) break;
      yield* decodeMessages(bytes).filter((message) => message.sequence === sequence);
    }
    throw new NetlinkError("no response", what);
  }
}

function errnoName(errno: number): string {
  const entry = Object.entries(constants.errno).find(([, number]) => number === errno);
  return entry?.[0] ?? `errno ${errno}`;
}

/** Reads and changes WireGuard interfaces. */
export class WireguardKernel {
  #family: number | undefined;
  constructor(readonly netlink: NetlinkClient) {}

  /** Reads a WireGuard interface. @throws {NetlinkError} if it does not exist */
  read(name: string): WireguardDevice {
    const messages = this.netlink.dump({
      type: this.#familyNumber(),
      payload: encodeWireguardQuery(name),
      what: `read wireguard ${name}`,
    });
    return decodeWireguard(messages.map(({ payload }) => payload));
  }

  /** Configures a WireGuard interface. @throws {NetlinkError} */
  set(device: WireguardDevice): void {
    this.netlink.request({
      type: this.#familyNumber(),
      payload: encodeWireguard(device),
      what: `set wireguard ${device.name}`,
    });
  }

  /**
   * Returns the number of WireGuard's netlink family, which the kernel assigns when it loads the
   * module.
   */
  #familyNumber(): number {
    if (this.#family !== undefined) return this.#family;
    const [answer] = this.netlink.request({
      type: GENERIC_CONTROL,
      payload: encodeFamilyQuery(WIREGUARD.family),
      what: "find WireGuard in the kernel",
    });
    return this.#family = decodeFamily(answer?.payload ?? new Uint8Array());
  }
}
