import { concatBytes } from "./bytes.ts";
import { formatIp, formatMac, parseIpv4, parseMac } from "./ip.ts";
import {
  decodeAttributes,
  encodeAttributes,
  listAttributes,
  type NetlinkAttribute,
  NLA_F_NESTED,
  textBytes,
  textOf,
  uint32Bytes,
  uint32Of,
  viewOf,
} from "./netlink.ts";

/** A network interface in RTM_NEWLINK. */
export interface Link {
  readonly index: number;
  readonly name: string;
  /** ARPHRD_*: 1 is Ethernet, 772 loopback. */
  readonly type: number;
  /** IFF_* bits. */
  readonly flags: number;
  readonly mtu: number;
  /** Hardware address. Empty when the interface has none. */
  readonly mac: string;
  /** The hardware address that the card came with. A bond changes `mac`, but not this one. */
  readonly permanentMac?: string;
  /** Number of times the carrier was lost. */
  readonly carrierLosses: number;
  /** Type of a virtual interface, such as `veth`. Absent for hardware. */
  readonly kind?: string;
  /** Index of the bridge or bond that it belongs to. */
  readonly master?: number;
  /**
   * State (RFC 2863) such as `up`, `down` or `lowerlayerdown`. Absent when the kernel reports
   * none.
   */
  readonly operState?: string;
  /** Arbitrary text set by the creator of the interface. */
  readonly alias?: string;
  /** For hardware: its driver and its place on the bus. Netlink does not report them. */
  readonly driver?: string;
  readonly busPath?: string;
  /** For hardware: the IDs of its vendor and model, and names such as `enp1s0`. */
  readonly pciId?: string;
  readonly altNames?: readonly string[];
  /** The alternative names that the kernel knows. */
  readonly kernelAltNames?: readonly string[];
  /** For a VLAN: the index of its parent interface, and its ID. */
  readonly vlan?: { readonly parent: number; readonly id: number };
  readonly bond?: BondOptions;
  readonly bridge?: BridgeOptions;
}

/** Whether a bridge uses the spanning tree protocol, and whether it filters VLANs. */
export interface BridgeOptions {
  readonly stp: boolean;
  readonly vlanFiltering: boolean;
}

/** Link flags of `<linux/if.h>`. */
export const IFF = {
  UP: 0x1,
  BROADCAST: 0x2,
  LOOPBACK: 0x8,
  POINTOPOINT: 0x10,
  RUNNING: 0x40,
  MULTICAST: 0x1000,
  LOWER_UP: 0x10000,
} as const;

/** Hardware types of `<linux/if_arp.h>`. */
export const ARPHRD = { ETHER: 1, LOOPBACK: 772 } as const;

/** Attributes of a link. */
const IFLA = {
  ADDRESS: 1,
  IFNAME: 3,
  MTU: 4,
  LINK: 5,
  MASTER: 10,
  OPERSTATE: 16,
  LINKINFO: 18,
  IFALIAS: 20,
  CARRIER_DOWN_COUNT: 48,
  PROP_LIST: 52,
  ALT_IFNAME: 53,
  PERM_ADDRESS: 54,
} as const;
/** IF_OPER_* by number. */
const OPER_STATES = [
  "unknown",
  "notpresent",
  "down",
  "lowerlayerdown",
  "testing",
  "dormant",
  "up",
] as const;
/** Attributes within IFLA_LINKINFO. */
const IFLA_INFO = { KIND: 1, DATA: 2 } as const;
/** Attribute of a VLAN's ID in IFLA_INFO_DATA. */
const IFLA_VLAN_ID = 1;
/** Attributes of a bridge in IFLA_INFO_DATA. */
const IFLA_BR = { STP_STATE: 5, VLAN_FILTERING: 7 } as const;
/** `struct ifinfomsg`: family u8 @0, type u16 @2, index i32 @4, flags u32 @8, change u32 @12. */
const IFINFOMSG_SIZE = 16;

/**
 * Decodes the payload of RTM_NEWLINK or RTM_DELLINK.
 * @throws {RangeError} naming the field
 */
export function decodeLink(payload: Uint8Array): Link {
  if (payload.length < IFINFOMSG_SIZE) {
    throw new RangeError(`Cannot read link: ${payload.length} of ${IFINFOMSG_SIZE} bytes`);
  }
  const view = viewOf(payload);
  const attributes = decodeAttributes(payload.subarray(IFINFOMSG_SIZE), "link");
  const mac = attributes.get(IFLA.ADDRESS);
  const permanentMac = attributes.get(IFLA.PERM_ADDRESS);
  const mtu = attributes.get(IFLA.MTU);
  const master = attributes.get(IFLA.MASTER);
  const losses = attributes.get(IFLA.CARRIER_DOWN_COUNT);
  const alias = attributes.get(IFLA.IFALIAS);
  const properties = attributes.get(IFLA.PROP_LIST);
  const operState = OPER_STATES[attributes.get(IFLA.OPERSTATE)?.[0] ?? -1];
  return {
    index: view.getInt32(4, true),
    name: textOf(attributes.get(IFLA.IFNAME) ?? new Uint8Array()),
    type: view.getUint16(2, true),
    flags: view.getUint32(8, true),
    mtu: mtu ? uint32Of(mtu, "link mtu") : 0,
    mac: mac ? formatMac(mac) : "",
    ...(permanentMac ? { permanentMac: formatMac(permanentMac) } : {}),
    carrierLosses: losses ? uint32Of(losses, "link carrier losses") : 0,
    ...decodeKind(attributes),
    ...(master ? { master: uint32Of(master, "link master") } : {}),
    ...(operState ? { operState } : {}),
    ...(alias ? { alias: textOf(alias) } : {}),
    ...(properties ? { kernelAltNames: decodeAltNames(properties) } : {}),
  };
}

function decodeAltNames(properties: Uint8Array): string[] {
  return listAttributes(properties, "link properties").filter(([type]) => type === IFLA.ALT_IFNAME)
    .map(([, name]) => textOf(name));
}

function decodeKind(
  attributes: Map<number, Uint8Array>,
): Pick<Link, "kind" | "vlan" | "bond" | "bridge"> {
  const info = decodeAttributes(attributes.get(IFLA.LINKINFO) ?? new Uint8Array(), "link info");
  const kind = textOf(info.get(IFLA_INFO.KIND) ?? new Uint8Array());
  const data = info.get(IFLA_INFO.DATA);
  if (kind === "") return {};
  if (kind === "bond" && data) return { kind, bond: decodeBond(data) };
  if (kind === "bridge" && data) {
    const options = decodeAttributes(data, "bridge");
    const isOn = (type: number) => Boolean(options.get(type)?.[0]);
    const bridge = { stp: isOn(IFLA_BR.STP_STATE), vlanFiltering: isOn(IFLA_BR.VLAN_FILTERING) };
    return { kind, bridge };
  }
  const id = kind === "vlan" && data && decodeAttributes(data, "vlan").get(IFLA_VLAN_ID);
  const parent = attributes.get(IFLA.LINK);
  if (!id || !parent) return { kind };
  if (id.length !== 2) throw new RangeError(`Cannot read vlan id: ${id.length} of 2 bytes`);
  const vlan = { parent: uint32Of(parent, "vlan parent"), id: viewOf(id).getUint16(0, true) };
  return { kind, vlan };
}

/** Changes of an interface. Absent properties stay unchanged. */
export interface LinkChange {
  readonly index: number;
  readonly name?: string;
  readonly up?: boolean;
  readonly mtu?: number;
  readonly mac?: string;
  /** Index of the bond or bridge to join. 0 removes the interface from its current one. */
  readonly master?: number;
  readonly alias?: string;
}

/** Encodes the payload of an RTM_NEWLINK request that changes an existing interface. */
export function encodeLinkChange(change: LinkChange): Uint8Array {
  const { index, name, up, mtu, mac, master, alias } = change;
  const header = new Uint8Array(IFINFOMSG_SIZE);
  const view = viewOf(header);
  view.setInt32(4, index, true);
  view.setUint32(8, up === true ? IFF.UP : 0, true);
  view.setUint32(12, up === undefined ? 0 : IFF.UP, true);
  const attributes: NetlinkAttribute[] = [];
  if (name !== undefined) attributes.push([IFLA.IFNAME, new TextEncoder().encode(`${name}\0`)]);
  if (mtu !== undefined) attributes.push([IFLA.MTU, uint32Bytes(mtu)]);
  if (mac !== undefined) attributes.push([IFLA.ADDRESS, parseMac(mac)]);
  if (master !== undefined) attributes.push([IFLA.MASTER, uint32Bytes(master)]);
  if (alias !== undefined) attributes.push([IFLA.IFALIAS, new TextEncoder().encode(alias)]);
  return concatBytes([header, encodeAttributes(attributes)]);
}

/** Encodes the payload of RTM_NEWLINKPROP or RTM_DELLINKPROP for an alternative name. */
export function encodeAltName(index: number, name: string): Uint8Array {
  const names = encodeAttributes([[IFLA.ALT_IFNAME, textBytes(name)]]);
  return concatBytes([
    encodeLinkChange({ index }),
    encodeAttributes([[IFLA.PROP_LIST | NLA_F_NESTED, names]]),
  ]);
}

/** Encodes the payload of RTM_DELLINK for the interface with this index. */
export function encodeLinkRemoval(index: number): Uint8Array {
  return encodeLinkChange({ index });
}

/** Encodes the payload of RTM_GETLINK for all interfaces or for the one named `name`. */
export function encodeLinkQuery(name?: string): Uint8Array {
  const attributes: NetlinkAttribute[] = name === undefined ? [] : [[IFLA.IFNAME, textBytes(name)]];
  return concatBytes([new Uint8Array(IFINFOMSG_SIZE), encodeAttributes(attributes)]);
}

/** Encoding of an option: IFLA_BOND_*, its size, and the names of its values. */
interface Option {
  readonly type: number;
  /** Size of the value in bytes, or of one address in a list. */
  readonly size: 1 | 2 | 4 | 6;
  readonly isAddressList?: true;
  readonly names?: readonly string[];
  /** The modes in which the driver accepts the option. Default: all. */
  readonly modes?: readonly string[];
  /** The smallest and largest number that the driver accepts. Default: all that fit into `size`. */
  readonly range?: readonly [min: number, max: number];
}

/** BOND_MODE_*. The index is the kernel's number, the name is that in the configuration. */
export const BOND_MODES = [
  "balance-rr",
  "active-backup",
  "balance-xor",
  "broadcast",
  "802.3ad",
  "balance-tlb",
  "balance-alb",
] as const;

const LACP = ["802.3ad"];
const BACKUP = ["active-backup", "balance-tlb", "balance-alb"];
const ARP = ["balance-rr", "active-backup", "balance-xor", "broadcast"];

/** The options by their names in the configuration, in the order of the kernel's numbers. */
const OPTIONS = {
  mode: { type: 1, size: 1, names: BOND_MODES },
  miimon: { type: 3, size: 4 },
  updelay: { type: 4, size: 4 },
  downdelay: { type: 5, size: 4 },
  useCarrier: { type: 6, size: 1 },
  arpInterval: { type: 7, size: 4, modes: ARP },
  arpIPTarget: { type: 8, size: 4, isAddressList: true },
  arpValidate: {
    type: 9,
    size: 4,
    names: ["none", "active", "backup", "all", "filter", "filter_active", "filter_backup"],
    modes: ARP,
  },
  arpAllTargets: { type: 10, size: 4, names: ["any", "all"] },
  primary: { type: 11, size: 4, modes: BACKUP },
  primaryReselect: { type: 12, size: 1, names: ["always", "better", "failure"] },
  failOverMac: { type: 13, size: 1, names: ["none", "active", "follow"] },
  xmitHashPolicy: {
    type: 14,
    size: 1,
    names: ["layer2", "layer3+4", "layer2+3", "encap2+3", "encap3+4", "vlan+srcmac"],
  },
  resendIgmp: { type: 15, size: 4, range: [0, 255] },
  numPeerNotif: { type: 16, size: 1 },
  allSlavesActive: { type: 17, size: 1, range: [0, 1] },
  minLinks: { type: 18, size: 4 },
  lpInterval: { type: 19, size: 4, range: [1, 0x7fffffff] },
  packetsPerSlave: { type: 20, size: 4, modes: ["balance-rr"], range: [0, 65_535] },
  lacpRate: { type: 21, size: 1, names: ["slow", "fast"], modes: LACP },
  adSelect: { type: 22, size: 1, names: ["stable", "bandwidth", "count"] },
  adActorSysPrio: { type: 24, size: 2, modes: LACP, range: [1, 65_535] },
  adUserPortKey: { type: 25, size: 2, modes: LACP, range: [0, 1_023] },
  adActorSystem: { type: 26, size: 6, modes: LACP },
  tlbDynamicLb: { type: 27, size: 1, modes: ["balance-tlb", "balance-alb"], range: [0, 1] },
  peerNotifyDelay: { type: 28, size: 4, range: [0, 300_000] },
} as const satisfies Record<string, Option>;

/** The possible values of the bond options that have names. */
export const BOND_VALUES: Readonly<Record<string, readonly string[]>> = Object.fromEntries(
  Object.entries(OPTIONS).flatMap(([name, option]) =>
    "names" in option ? [[name, option.names]] : []
  ),
);

/** The name of a bond option in the configuration. */
export type BondOption = keyof typeof OPTIONS;

/**
 * Options of a bond: names for enumerated values, a hardware address for `adActorSystem`, IPv4
 * addresses separated by commas for `arpIPTarget`, an interface index for `primary`, and numbers
 * for the others.
 */
export type BondOptions = { readonly [option in BondOption]?: string | number };

/** All options in the kernel's order. */
export const BOND_OPTIONS = Object.keys(OPTIONS) as BondOption[];

/**
 * Returns the options that the driver does not accept in combination with the others, each with the
 * reason. With them, creating the bond would fail. Returns none if the mode is unknown, since
 * encodeNewLink() rejects that.
 */
export function rejectedBondOptions(
  options: { readonly [option in BondOption]?: unknown },
): ReadonlyMap<BondOption, string> {
  const rejected = new Map<BondOption, string>();
  const mode = String(options.mode || BOND_MODES[0]);
  if (!BOND_MODES.some((name) => name === mode)) return rejected;
  for (const name of BOND_OPTIONS) {
    const { modes, range: [min, max] = [0, Infinity] }: Option = OPTIONS[name];
    const value = options[name];
    if (value === undefined || value === "") continue;
    if (modes && !modes.includes(mode)) rejected.set(name, `not supported in mode ${mode}`);
    else if (typeof value === "number" && (value < min || value > max)) {
      rejected.set(name, `${value} is not between ${min} and ${max}`);
    }
  }
  const { miimon, arpInterval, arpValidate } = options;
  const hasInterval = Boolean(arpInterval) && !rejected.has("arpInterval");
  const usesArp = hasInterval && !miimon;
  if (hasInterval && !usesArp) rejected.set("arpInterval", "cannot be used together with miimon");
  if (!usesArp && arpValidate && arpValidate !== "none" && !rejected.has("arpValidate")) {
    rejected.set("arpValidate", "requires arpInterval, and cannot be used with miimon");
  }
  // The driver rejects these delays without miimon, even if they are 0.
  for (const name of ["updelay", "downdelay", "peerNotifyDelay"] as const) {
    if (options[name] !== undefined && (usesArp || miimon === 0)) {
      rejected.set(name, "requires miimon");
    }
  }
  return rejected;
}

/**
 * Encodes IFLA_INFO_DATA of a bond.
 * @throws {SyntaxError} naming an invalid option and its possible values
 */
function encodeBond(options: BondOptions): Uint8Array<ArrayBuffer> {
  const attributes = BOND_OPTIONS.flatMap((name): NetlinkAttribute[] => {
    const value = options[name];
    return value === undefined ? [] : [[OPTIONS[name].type, valueBytes(name, value)]];
  });
  return encodeAttributes(attributes);
}

function valueBytes(name: BondOption, value: string | number): Uint8Array {
  const { size, names, isAddressList }: Option = OPTIONS[name];
  if (isAddressList) {
    return encodeAttributes(String(value).split(",").map((text, at) => [at, parseIpv4(text)]));
  }
  if (size === 6) return parseMac(String(value));
  const number = names ? names.indexOf(String(value)) : value;
  if (typeof number !== "number" || number < 0 || number >= 2 ** (8 * size)) {
    const reason = names
      ? `not one of ${names.join(", ")}`
      : `not a number below ${2 ** (8 * size)}`;
    throw new SyntaxError(
      `Cannot use bond option ${name} ${JSON.stringify(value)}: it is ${reason}`,
    );
  }
  return uint32Bytes(number).subarray(0, size);
}

/**
 * Decodes IFLA_INFO_DATA of a bond.
 * @throws {RangeError} naming the option
 */
function decodeBond(data: Uint8Array): BondOptions {
  const attributes = decodeAttributes(data, "bond");
  const options: { [option in BondOption]?: string | number } = {};
  for (const name of BOND_OPTIONS) {
    const bytes = attributes.get(OPTIONS[name].type);
    if (bytes) options[name] = valueOf(name, bytes);
  }
  return options;
}

function valueOf(name: BondOption, bytes: Uint8Array): string | number {
  const { size, names, isAddressList }: Option = OPTIONS[name];
  if (isAddressList) {
    return [...decodeAttributes(bytes, name).values()].map((address) => formatIp(address)).join();
  }
  if (bytes.length !== size) {
    throw new RangeError(`Cannot read bond option ${name}: ${bytes.length} of ${size} bytes`);
  }
  if (size === 6) return formatMac(bytes);
  const view = viewOf(bytes);
  const number = size === 1
    ? view.getUint8(0)
    : size === 2
    ? view.getUint16(0, true)
    : view.getUint32(0, true);
  // A newer kernel may use numbers without a name here.
  return names?.[number] ?? number;
}

/** A virtual interface to create. */
export type NewLink = { readonly name: string; readonly mac?: string } & LinkKind;

/** The type of a virtual interface and its properties. */
export type LinkKind =
  | { readonly kind: "dummy" | "wireguard" }
  | { readonly kind: "vlan"; readonly vlan: { readonly parent: number; readonly id: number } }
  | { readonly kind: "bond"; readonly bond: BondOptions }
  | { readonly kind: "bridge"; readonly bridge: BridgeOptions };

/**
 * Encodes the payload of RTM_NEWLINK that creates an interface.
 * @throws {SyntaxError} for an invalid bond option
 */
export function encodeNewLink(link: NewLink): Uint8Array<ArrayBuffer> {
  const data = dataOf(link);
  const info: NetlinkAttribute[] = [
    [IFLA_INFO.KIND, new TextEncoder().encode(link.kind)],
    ...(data ? [[IFLA_INFO.DATA, data] as const] : []),
  ];
  const attributes = encodeAttributes([
    ...(link.kind === "vlan" ? [[IFLA.LINK, uint32Bytes(link.vlan.parent)] as const] : []),
    [IFLA.IFNAME, textBytes(link.name)],
    ...(link.mac === undefined ? [] : [[IFLA.ADDRESS, parseMac(link.mac)] as const]),
    [IFLA.LINKINFO, encodeAttributes(info)],
  ]);
  return concatBytes([new Uint8Array(IFINFOMSG_SIZE), attributes]);
}

function dataOf(link: NewLink): Uint8Array | undefined {
  switch (link.kind) {
    case "vlan":
      return encodeAttributes([[IFLA_VLAN_ID, uint32Bytes(link.vlan.id).subarray(0, 2)]]);
    case "bond":
      return encodeBond(link.bond);
    case "bridge":
      return encodeAttributes([
        [IFLA_BR.STP_STATE, uint32Bytes(Number(link.bridge.stp))],
        // A kernel without this feature refuses 0, too.
        ...(link.bridge.vlanFiltering ? [[IFLA_BR.VLAN_FILTERING, Uint8Array.of(1)] as const] : []),
      ]);
    default:
      return undefined;
  }
}
