import {
  create,
  type DescMessage,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import type {
  PhaseEventSchema,
  RestartEventSchema,
  SequenceEventSchema,
  ServiceStateEventSchema,
  TaskEventSchema,
} from "$proto/machine/machine_pb.ts";
import { Wake } from "./latest.ts";

/** Message types that are published as events. */
export type EventSchema =
  | typeof SequenceEventSchema
  | typeof PhaseEventSchema
  | typeof TaskEventSchema
  | typeof ServiceStateEventSchema
  | typeof RestartEventSchema;

/** An event in its encoded form. */
export interface RingEvent {
  /** Sorts after the IDs of all earlier events. */
  readonly id: string;
  /** `talos/runtime/<message type>`. */
  readonly typeUrl: string;
  readonly value: Uint8Array;
  /** The call that has caused it, if known. */
  readonly actorId?: string;
}

/** The start of a watch. The first property that is set and not zero is used. Default: now. */
export interface EventPosition {
  /** Start with the last N events. Negative: with the oldest one kept. */
  readonly tailEvents?: number;
  /** Start after the event with this ID. */
  readonly tailId?: string;
  /** Start with the events of the last N seconds. */
  readonly tailSeconds?: number;
}

/** Thrown to a watcher that is so slow that events were overwritten before it read them. */
export class OverrunError extends Error {
  override readonly name = "OverrunError";
}

export const EVENT_TYPE_PREFIX = "talos/runtime/";

interface Slot extends RingEvent {
  readonly atMs: number;
}

/** Keeps the last events of the node for any number of watchers. */
export class EventRing {
  readonly #capacity: number;
  readonly #gap: number;
  readonly #clock: Clock;
  readonly #ids: XidSource;
  readonly #wake = new Wake();
  readonly #slots: Slot[] = [];
  #written = 0;
  /** The actor of the events that are published from now on. */
  actorId: string | undefined;

  constructor(
    options: {
      /** Number of events to keep. Default: 1000. */
      capacity?: number;
      /**
       * Number of oldest events that a new watch skips, because they are overwritten next. Default:
       * 10.
       */
      gap?: number;
      clock?: Clock;
    } = {},
  ) {
    this.#capacity = options.capacity ?? 1000;
    this.#gap = options.gap ?? 10;
    this.#clock = options.clock ?? systemClock;
    this.#ids = new XidSource(() => this.#clock.now());
  }

  /** Publishes one event and returns its id. */
  publish<Desc extends EventSchema>(schema: Desc, init: MessageInitShape<Desc>): string {
    const id = this.#ids.next();
    this.#slots[this.#written % this.#capacity] = {
      id,
      typeUrl: EVENT_TYPE_PREFIX + schema.typeName,
      value: encode(schema, init),
      atMs: this.#clock.monotonic(),
      ...this.actorId === undefined ? {} : { actorId: this.actorId },
    };
    this.#written++;
    this.#wake.notify();
    return id;
  }

  /**
   * Yields events from `position` on until `signal` is aborted.
   * @throws {RangeError} immediately, when the event ID in `position` is malformed
   * @throws {OverrunError} while iterating, when events were overwritten before they were read
   */
  watch(position: EventPosition, signal: AbortSignal): AsyncGenerator<RingEvent, void> {
    return this.#from(this.#start(position), signal);
  }

  /** Returns the events from `position` until now. @throws {RangeError} like `watch` */
  past(position: EventPosition): RingEvent[] {
    const start = this.#start(position);
    return Array.from({ length: this.#written - start }, (_, i) => this.#slot(start + i));
  }

  async *#from(start: number, signal: AbortSignal): AsyncGenerator<RingEvent, void> {
    let position = start;
    let last = "";
    while (!signal.aborted) {
      const behind = this.#written - position;
      if (behind > this.#capacity) {
        const where = last ? ` after event ${last}` : "";
        throw new OverrunError(
          `Cannot continue watching events: the reader is ${behind} events behind${where}, but ` +
            `only ${this.#capacity} are kept`,
        );
      }
      if (behind === 0) {
        await this.#wake.next(signal);
        continue;
      }
      const { atMs: _, ...event } = this.#slot(position);
      position++;
      last = event.id;
      yield event;
    }
  }

  #start(position: EventPosition): number {
    const oldest = Math.max(0, this.#written - (this.#capacity - this.#gap));
    const { tailEvents = 0, tailId = "", tailSeconds = 0 } = position;
    if (tailEvents < 0) return oldest;
    if (tailEvents > 0) return Math.max(oldest, this.#written - tailEvents);
    if (tailId) {
      if (!isXid(tailId)) {
        throw new RangeError(`Cannot watch events: "${tailId}" is not an event ID`);
      }
      return this.#first(oldest, (slot) => slot.id > tailId);
    }
    if (tailSeconds > 0) {
      const since = this.#clock.monotonic() - tailSeconds * 1000;
      return this.#first(oldest, (slot) => slot.atMs >= since);
    }
    return this.#written;
  }

  /**
   * Returns the first position from `oldest` on for which `test` holds. IDs and times only
   * increase.
   */
  #first(oldest: number, test: (slot: Slot) => boolean): number {
    let low = oldest;
    let high = this.#written;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (test(this.#slot(middle))) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  #slot(position: number): Slot {
    return this.#slots[position % this.#capacity] as Slot;
  }
}

function encode<Desc extends DescMessage>(schema: Desc, init: MessageInitShape<Desc>): Uint8Array {
  const message: MessageShape<Desc> = create(schema, init);
  return toBinary(schema, message);
}

const ALPHABET = "0123456789abcdefghijklmnopqrstuv";
const COUNTER_LIMIT = 0x1000000;

/** Generates sortable IDs: 12 bytes as 20 characters of base32hex. */
export class XidSource {
  readonly #host: Uint8Array;
  readonly #now: () => number;
  #seconds = 0;
  #counter: number;

  constructor(now: () => number = Date.now) {
    this.#now = now;
    const random = crypto.getRandomValues(new Uint8Array(8));
    // Three bytes for the machine and two for the process. IDs only have to differ between boots.
    this.#host = random.subarray(0, 5);
    this.#counter = new DataView(random.buffer).getUint16(6);
  }

  /** Returns the next ID. Its time never decreases, even when the clock is set back. */
  next(): string {
    this.#seconds = Math.max(this.#seconds, Math.floor(this.#now() / 1000));
    if (this.#counter >= COUNTER_LIMIT) {
      this.#counter = 0;
      this.#seconds++;
    }
    const bytes = new Uint8Array(12);
    const view = new DataView(bytes.buffer);
    view.setUint32(0, this.#seconds);
    bytes.set(this.#host, 4);
    view.setUint8(9, this.#counter >> 16);
    view.setUint16(10, this.#counter & 0xffff);
    this.#counter++;
    return encodeXid(bytes);
  }
}

/** Encodes 12 bytes as 20 characters of base32hex. */
export function encodeXid(bytes: Uint8Array): string {
  let text = "";
  let bits = 0;
  let value = 0;
  for (const byte of bytes) {
    value = (value << 8) | byte;
    bits += 8;
    while (bits >= 5) {
      bits -= 5;
      text += ALPHABET[(value >> bits) & 31];
    }
    value &= (1 << bits) - 1;
  }
  return text + ALPHABET[(value << (5 - bits)) & 31];
}

/** Whether `text` is a valid ID: 20 characters of base32hex whose last 4 bits are unused. */
export function isXid(text: string): boolean {
  return /^[0-9a-v]{19}[0g]$/.test(text);
}
