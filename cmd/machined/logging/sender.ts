/** Sends messages to one server. Writers never wait for it, and its queue has a limit. */
import { lookup } from "node:dns/promises";
import { UdpSocket } from "$ffi/udp.ts";
import { Backoff, systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import type { LogEndpoint } from "$lib/config/mod.ts";
import { Wake } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Message, serviceMessage } from "./messages.ts";

/** Size of the queue in characters. Above it, the oldest lines are dropped. */
export const QUEUE_LENGTH = 1024 * 1024;
/** What an entry counts besides its text, so that empty lines also fill the queue. */
const ENTRY_LENGTH = 128;
/** Size of one write in characters, so that a long queue does not keep PID 1 busy. */
const BATCH_LENGTH = 8 * 1024;
/** Time limit for a connection and for a write. */
const STEP_MS = 10_000;
/** The largest payload of UDP. */
const PACKET_BYTES = 65_507;

/** A line that waits. */
export interface Entry {
  readonly text: string;
  /** Returns the message for the text, from which secrets were removed. */
  readonly message: (text: string) => Message;
}

export interface SenderOptions {
  readonly endpoint: LogEndpoint;
  readonly tags: Readonly<Record<string, string>>;
  /** Returns a function that removes from a line what must not leave the node. */
  readonly hiding: () => Promise<(text: string) => string>;
  /** Called when `fault` has changed. */
  readonly onFault: () => void;
}

/** A connection. `send` resolves when the kernel has the messages. */
interface Link extends Disposable {
  send(messages: readonly string[]): Promise<void>;
}

export class Sender {
  /** Why the last attempt has failed. */
  fault: string | undefined;
  readonly #added = new Wake();
  #queue: Entry[] = [];
  #length = 0;
  #dropped = 0;

  constructor(readonly options: SenderOptions) {}

  add(entry: Entry): void {
    this.#queue.push(entry);
    this.#length += lengthOf(entry);
    // A quarter at a time, because each removal moves the rest.
    if (this.#length > QUEUE_LENGTH) this.#dropped += this.#take(QUEUE_LENGTH / 4).length;
    this.#added.notify();
  }

  /** Sends until `signal` is aborted. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    const backoff = new Backoff({ initialMs: 1_000, maximumMs: 15_000 });
    const { endpoint } = this.options;
    let batch: string[] = [];
    while (!signal.aborted) {
      try {
        using link = await (endpoint.protocol === "tcp" ? tcpLink : udpLink)(endpoint);
        // A proxy without a server behind it also accepts connections.
        if (batch.length === 0) this.#setFault(undefined);
        while (!signal.aborted) {
          if (batch.length === 0) batch = await this.#nextBatch(signal);
          if (batch.length > 0) {
            await withTimeLimit(
              link.send(batch),
              STEP_MS,
              "the server has not accepted any data for",
            );
          }
          batch = [];
          this.#setFault(undefined);
          backoff.reset();
          await systemClock.sleep(0, signal);
        }
      } catch (error) {
        this.#setFault(messageOf(error));
        await systemClock.sleep(backoff.next(), signal);
      }
    }
  }

  async #nextBatch(signal: AbortSignal): Promise<string[]> {
    if (this.#queue.length === 0) await this.#added.next(signal);
    const hide = await this.options.hiding();
    const messages = this.#take(BATCH_LENGTH).map(({ text, message }) => message(hide(text)));
    if (this.#dropped > 0) {
      const note = `${this.#dropped} lines were lost: the log server was too slow or unreachable`;
      messages.unshift({ ...serviceMessage("machined", note, Date.now()), "talos-level": "warn" });
      this.#dropped = 0;
    }
    return messages.map((message) => JSON.stringify({ ...message, ...this.options.tags }));
  }

  /** Removes the oldest entries, until they have this length together. */
  #take(length: number): Entry[] {
    const before = this.#length;
    let count = 0;
    while (count < this.#queue.length && before - this.#length < length) {
      this.#length -= lengthOf(this.#queue[count++]!);
    }
    return this.#queue.splice(0, count);
  }

  #setFault(fault: string | undefined): void {
    if (fault === this.fault) return;
    this.fault = fault;
    this.options.onFault();
  }
}

function lengthOf({ text }: Entry): number {
  return text.length + ENTRY_LENGTH;
}

async function tcpLink({ hostname, port }: LogEndpoint): Promise<Link> {
  const connection = await Deno.connect({ hostname, port, signal: AbortSignal.timeout(STEP_MS) });
  // The first write after the server has closed would succeed, and its lines would be lost.
  let isClosed = false;
  const close = () => {
    if (!isClosed) connection.close();
    isClosed = true;
  };
  // Log servers send nothing, so any result of a read ends the connection.
  connection.read(new Uint8Array(1)).then(close, close);
  return {
    async send(messages) {
      if (isClosed) throw new Error("the server closed the connection");
      const bytes = new TextEncoder().encode(`${messages.join("\n")}\n`);
      for (let done = 0; done < bytes.length;) done += await connection.write(bytes.subarray(done));
    },
    [Symbol.dispose]: close,
  };
}

/** How long to use an address of a host name. UDP does not notice that a server has moved. */
const ADDRESS_MS = 60_000;

async function udpLink({ hostname, port }: LogEndpoint): Promise<Link> {
  const resolve = async (family: number) => ({
    ...await withTimeLimit(lookup(hostname, { family }), STEP_MS, "the DNS lookup timed out after"),
    atMs: systemClock.monotonic(),
  });
  let to = await resolve(0);
  const socket = new UdpSocket({ hostname: to.family === 6 ? "::" : "0.0.0.0", port: 0 });
  return {
    async send(messages) {
      if (systemClock.monotonic() - to.atMs > ADDRESS_MS) to = await resolve(to.family);
      for (const message of messages) {
        const bytes = new TextEncoder().encode(message).subarray(0, PACKET_BYTES);
        socket.send(bytes, { hostname: to.address, port });
      }
    },
    [Symbol.dispose]: () => socket.close(),
  };
}
