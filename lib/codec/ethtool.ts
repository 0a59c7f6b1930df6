/** The settings of a network card, in the netlink family `ethtool` of linux/ethtool_netlink.h. */
import {
  decodeAttributes,
  decodeFamily,
  decodeGeneric,
  encodeAttributes,
  encodeFamilyQuery,
  encodeGeneric,
  GENERIC_CONTROL,
  listAttributes,
  type NetlinkAttribute,
  NLA_F_NESTED,
  textBytes,
  textOf,
  uint32Bytes,
  uint32Of,
} from "./netlink.ts";
import type { NetlinkClient } from "./netlink_client.ts";

/** The commands that read and write each group of settings. */
const COMMANDS = {
  features: { get: 11, set: 12 },
  rings: { get: 15, set: 16 },
  channels: { get: 17, set: 18 },
  wakeOnLan: { get: 9, set: 10 },
} as const;

export type CardGroup = keyof typeof COMMANDS;

/** One setting of a card. A switch has the values 0 and 1. */
export interface CardValue {
  readonly active: number;
  /** The last value that was asked for. A feature stays off while one that it needs is off. */
  readonly requested: number;
  readonly max?: number;
  readonly isFixed?: true;
}

/** The settings of one group, by the names that Talos 1.x has for them. */
export type CardValues = ReadonlyMap<string, CardValue>;

/** The attributes of a number and of its limit. Those with `isByte` have one byte, not four. */
interface NumberAttribute {
  readonly type: number;
  readonly maxType?: number;
  readonly isByte?: true;
}

const NUMBERS: Readonly<Record<"rings" | "channels", Readonly<Record<string, NumberAttribute>>>> = {
  rings: {
    "rx": { type: 6, maxType: 2 },
    "rx-mini": { type: 7, maxType: 3 },
    "rx-jumbo": { type: 8, maxType: 4 },
    "tx": { type: 9, maxType: 5 },
    "rx-buf-len": { type: 10 },
    "tcp-data-split": { type: 11, isByte: true },
    "cqe-size": { type: 12 },
    "tx-push": { type: 13, isByte: true },
    "rx-push": { type: 14, isByte: true },
    "tx-push-buf-len": { type: 15, maxType: 16 },
  },
  channels: {
    rx: { type: 6, maxType: 2 },
    tx: { type: 7, maxType: 3 },
    other: { type: 8, maxType: 4 },
    combined: { type: 9, maxType: 5 },
  },
};

/** The modes of wake on LAN, in the order of their bits. */
export const WAKE_MODES: readonly string[] = [
  "phy",
  "unicast",
  "multicast",
  "broadcast",
  "arp",
  "magic",
  "magicsecure",
  "filter",
];

/** Two names of the same errno. */
const NOT_SUPPORTED = ["EOPNOTSUPP", "ENOTSUP"];

const HEADER = { type: 1, DEVICE_INDEX: 1 } as const;
const FEATURES = { CHANGEABLE: 2, WANTED: 3, ACTIVE: 4 } as const;
const WAKE_MODES_TYPE = 2;
const BITSET = { NO_MASK: 1, BITS: 3 } as const;
const BIT = { type: 1, INDEX: 1, NAME: 2, VALUE: 3 } as const;

/** Returns the number that the kernel has for a configured value. */
export function cardNumber(name: string, value: number | boolean): number {
  // Here 0 leaves the choice to the driver.
  if (name === "tcp-data-split") return value ? 2 : 1;
  return Number(value);
}

interface Bit {
  readonly index: number;
  readonly name: string;
  readonly isSet: boolean;
}

/** Decodes the bits in the mask of a bit set. A set without a mask lists the bits that are set. */
function decodeBits(bytes: Uint8Array = new Uint8Array()): Bit[] {
  const bitset = decodeAttributes(bytes, "bit set");
  return listAttributes(bitset.get(BITSET.BITS) ?? new Uint8Array(), "bits").map(([, encoded]) => {
    const bit = decodeAttributes(encoded, "bit");
    return {
      index: uint32Of(bit.get(BIT.INDEX) ?? new Uint8Array(), "index of bit"),
      name: textOf(bit.get(BIT.NAME) ?? new Uint8Array()),
      isSet: bitset.has(BITSET.NO_MASK) || bit.has(BIT.VALUE),
    };
  });
}

type Attributes = ReadonlyMap<number, Uint8Array>;

function decodeFeatures(attributes: Attributes): CardValues {
  const names = (type: number) => new Set(decodeBits(attributes.get(type)).map(({ name }) => name));
  const wanted = names(FEATURES.WANTED);
  const enabled = names(FEATURES.ACTIVE);
  const values = new Map<string, CardValue>();
  for (const { name, isSet: isChangeable } of decodeBits(attributes.get(FEATURES.CHANGEABLE))) {
    const active = Number(enabled.has(name));
    if (isChangeable) values.set(name, { active, requested: Number(wanted.has(name)) });
    else values.set(name, { active, requested: active, isFixed: true });
  }
  return values;
}

/** Decodes the modes that the card supports. */
function decodeWakeModes(attributes: Attributes): CardValues {
  return new Map(
    decodeBits(attributes.get(WAKE_MODES_TYPE)).map(({ index, name, isSet }) => [
      WAKE_MODES[index] ?? name,
      { active: Number(isSet), requested: Number(isSet) },
    ]),
  );
}

/** Decodes rings or channels. The kernel leaves out those that are 0. */
function decodeNumbers(group: keyof typeof NUMBERS, attributes: Attributes): CardValues {
  const numberAt = (type: number) => {
    const bytes = attributes.get(type) ?? Uint8Array.of(0);
    return bytes.length === 1 ? bytes[0] ?? 0 : uint32Of(bytes, group);
  };
  const values = new Map<string, CardValue>();
  for (const [name, { type, maxType }] of Object.entries(NUMBERS[group])) {
    const active = numberAt(type);
    const limit = maxType === undefined ? {} : { max: numberAt(maxType) };
    values.set(name, { active, requested: active, ...limit });
  }
  return values;
}

function nested(type: number, attributes: readonly NetlinkAttribute[]): NetlinkAttribute {
  return [type | NLA_F_NESTED, encodeAttributes(attributes)];
}

/** Encodes a bit set that changes only these bits. */
function encodeBits(
  type: number,
  values: ReadonlyMap<string, number>,
  identify: (name: string) => NetlinkAttribute,
): NetlinkAttribute {
  const flag: NetlinkAttribute = [BIT.VALUE, new Uint8Array()];
  const bits = [...values].map(([name, value]) =>
    nested(BIT.type, value ? [identify(name), flag] : [identify(name)])
  );
  return nested(type, [nested(BITSET.BITS, bits)]);
}

function encodeValues(group: CardGroup, values: ReadonlyMap<string, number>): NetlinkAttribute[] {
  if (group === "features") {
    return [encodeBits(FEATURES.WANTED, values, (name) => [BIT.NAME, textBytes(name)])];
  }
  if (group === "wakeOnLan") {
    const index = (name: string) => uint32Bytes(WAKE_MODES.indexOf(name));
    return [encodeBits(WAKE_MODES_TYPE, values, (name) => [BIT.INDEX, index(name)])];
  }
  return Object.entries(NUMBERS[group]).flatMap(([name, { type, isByte }]): NetlinkAttribute[] => {
    const value = values.get(name);
    if (value === undefined) return [];
    return [[type, isByte ? Uint8Array.of(value) : uint32Bytes(value)]];
  });
}

/** Reads and changes cards by their index, one request at a time. */
export class EthtoolClient {
  #family: number | undefined;

  constructor(readonly netlink: NetlinkClient) {}

  /** Returns no values if the driver lacks the group. @throws {NetlinkError} */
  async read(index: number, group: CardGroup): Promise<CardValues> {
    const request = this.#request(index, COMMANDS[group].get, []);
    const what = `read the ${group}`;
    const [reply] = await this.netlink.requestAsync({ ...request, what }, NOT_SUPPORTED);
    if (!reply) return new Map();
    const attributes = decodeAttributes(decodeGeneric(reply.payload).attributes, group);
    if (group === "features") return decodeFeatures(attributes);
    return group === "wakeOnLan" ? decodeWakeModes(attributes) : decodeNumbers(group, attributes);
  }

  /** Changes these values in one step, and keeps the others. @throws {NetlinkError} */
  async write(index: number, group: CardGroup, values: ReadonlyMap<string, number>): Promise<void> {
    const request = this.#request(index, COMMANDS[group].set, encodeValues(group, values));
    await this.netlink.requestAsync({ ...request, what: `set the ${group}` });
  }

  #request(index: number, command: number, attributes: readonly NetlinkAttribute[]) {
    this.#family ??= this.#findFamily();
    const header = nested(HEADER.type, [[HEADER.DEVICE_INDEX, uint32Bytes(index)]]);
    return { type: this.#family, payload: encodeGeneric(command, [header, ...attributes]) };
  }

  #findFamily(): number {
    const [answer] = this.netlink.request({
      type: GENERIC_CONTROL,
      payload: encodeFamilyQuery("ethtool"),
      what: "find ethtool in the kernel",
    });
    return decodeFamily(answer?.payload ?? new Uint8Array());
  }
}
