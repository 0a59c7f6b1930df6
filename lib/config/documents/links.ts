/** Documents for network interfaces. Together they become `machine.network.interfaces`. */
import { type Path, shorten } from "../finding.ts";
import {
  bool,
  list,
  object,
  type ObjectNode,
  scalar,
  text,
  uint16,
  uint32,
  type Value,
  word,
} from "../schema/builder.ts";
import { ethernet as ethernetSchema } from "../schema/ethernet.ts";
import { bond as bondSchema, wireguard as wireguardSchema } from "../schema/network.ts";
import {
  DocumentError,
  type DocumentKind,
  documentKind,
  type Draft,
  field,
  required,
  single,
} from "./kind.ts";

const INTERFACES = ["machine", "network", "interfaces"] as const;

const alias = documentKind("LinkAliasConfig", {
  name: single(text),
  selector: field(object("LinkSelector", "", { match: single(text) })),
}, (draft, { name, selector }) => {
  const path = draft.add(["machine", "network", "linkAliases"], { name });
  draft.set(
    [...path, "match"],
    required(selector?.match, "selector", "match"),
    "selector",
    "match",
  );
});

/** Returns the place of an interface in the model. Adds it if it is not there. */
function linkAt(draft: Draft, name: string, key: string): Path {
  const index =
    draft.config.machine?.network?.interfaces?.findIndex((one) => one.interface === name) ?? -1;
  const path = draft.links.get(name) ??
    (index >= 0 ? [...INTERFACES, index] : draft.add(INTERFACES, { interface: name }, key));
  draft.links.set(name, path);
  return path;
}

/** The fields of all documents that describe an interface. */
const LINK = {
  name: single(text),
  up: single(bool),
  mtu: single(uint32),
  addresses: field(
    list(object("LinkAddress", "", { address: single(text), routePriority: single(uint32) })),
  ),
  routes: field(
    list(
      object("LinkRoute", "", {
        destination: single(text),
        gateway: single(text),
        metric: single(uint32),
        source: single(text),
        mtu: single(uint32),
      }),
    ),
  ),
};

/** The fields of those that create an interface with a hardware address. */
const ETHERNET = { ...LINK, hardwareAddr: single(text) };

/** The metric of a route in Talos 1.x. The model has a lower default. */
const ROUTE_METRIC = 1024;

/** Sets what all interfaces have. */
function configure(draft: Draft, path: Path, link: Value<ObjectNode<typeof ETHERNET>>): void {
  if (link.up === false) throw new DocumentError(["up"], "false is not supported");
  draft.set([...path, "mtu"], link.mtu, "mtu");
  draft.set([...path, "hardwareAddr"], link.hardwareAddr, "hardwareAddr");
  for (const [i, { address = "", routePriority }] of (link.addresses ?? []).entries()) {
    const key = ["addresses", i, "address"];
    draft.add([...path, "addresses"], required(address, ...key), ...key);
    draft.set(
      [...path, "routePriorities", address],
      routePriority,
      "addresses",
      i,
      "routePriority",
    );
  }
  for (const [i, route] of (link.routes ?? []).entries()) {
    const { destination, gateway, metric = ROUTE_METRIC, source, mtu } = route;
    const network = destination ??
      (required(gateway, "routes", i, "gateway").includes(":") ? "::/0" : "0.0.0.0/0");
    draft.add([...path, "routes"], { network, gateway, metric, source, mtu }, "routes", i);
  }
}

/** Returns the place of an interface that this document creates. */
function newLink(draft: Draft, name = ""): Path {
  return linkAt(draft, unusedName(draft, name), "name");
}

function unusedName({ links, config }: Draft, name: string): string {
  const isAlias = config.machine?.network?.linkAliases?.some((one) => one.name === name);
  if (!links.has(name) && !isAlias) return name;
  throw new DocumentError(["name"], "another document already uses this name");
}

/**
 * Turns off DHCP as the default. As in Talos 1.x, a card or bond that a document describes uses
 * DHCP only if something asks for it.
 */
function endDefaultDhcp(draft: Draft, path: Path): void {
  if (!path.includes("vlans")) draft.replace([...path, "dhcpByDefault"], false);
}

const link = documentKind("LinkConfig", LINK, (draft, document) => {
  const path = linkAt(draft, document.name ?? "", "name");
  endDefaultDhcp(draft, path);
  configure(draft, path, document);
});

const dummy = documentKind("DummyLinkConfig", ETHERNET, (draft, document) => {
  const path = newLink(draft, document.name);
  draft.set([...path, "dummy"], true);
  configure(draft, path, document);
});

const wireguard = documentKind(
  "WireguardConfig",
  { ...LINK, ...wireguardSchema.fields },
  (draft, document) => {
    const { privateKey, listenPort, firewallMark, peers } = document;
    const path = newLink(draft, document.name);
    draft.set([...path, "wireguard"], { privateKey, listenPort, firewallMark, peers });
    configure(draft, path, document);
  },
);

/** The options of a bond that have another name in the model. */
const RENAMED = {
  bondMode: "mode",
  arpIpTargets: "arpIPTarget",
  resendIGMP: "resendIgmp",
  tlbLogicalLb: "tlbDynamicLb",
  peerNotifDelay: "peerNotifyDelay",
} as const;
/** The names in the model by those in the document. */
const BOND_OPTIONS = Object.entries({
  ...Object.fromEntries(
    [
      ...["miimon", "updelay", "downdelay", "useCarrier", "xmitHashPolicy", "arpInterval"],
      ...["arpValidate", "arpAllTargets", "lacpRate", "failOverMac", "adSelect", "adActorSysPrio"],
      ...["adUserPortKey", "primaryReselect", "minLinks", "lpInterval", "packetsPerSlave"],
      ...["numPeerNotif", "allSlavesActive"],
    ].map((name) => [name, name]),
  ),
  ...RENAMED,
}) as [string, keyof typeof bondSchema.fields][];

const bond = documentKind("BondConfig", {
  ...Object.fromEntries(
    BOND_OPTIONS.map(([key, name]) => [key, field(bondSchema.fields[name].node)]),
  ) as Record<never, never>,
  ...ETHERNET,
  links: field(list(scalar(text))),
  primary: single(text),
}, (draft, document) => {
  const path = newLink(draft, document.name);
  draft.set([...path, "bond"], {});
  endDefaultDhcp(draft, path);
  draft.set([...path, "bond", "interfaces"], required(document.links, "links"), "links");
  const { primary } = document;
  if (primary && !document.links?.includes(primary)) {
    throw new DocumentError(
      ["primary"],
      `"${shorten(primary)}" is not listed in links; choose one of the bond's links`,
    );
  }
  draft.set([...path, "bond", "primary"], primary, "primary");
  for (const [key, name] of BOND_OPTIONS) {
    draft.set([...path, "bond", name], Reflect.get(document, key), key);
  }
  configure(draft, path, document);
});

const bridge = documentKind("BridgeConfig", {
  ...ETHERNET,
  links: field(list(scalar(text))),
  stp: field(object("BridgeSTPDocument", "", { enabled: single(bool) })),
  vlan: field(object("BridgeVLANDocument", "", { filtering: single(bool) })),
}, (draft, document) => {
  const path = newLink(draft, document.name);
  draft.set([...path, "bridge"], { stp: { enabled: document.stp?.enabled ?? false } });
  draft.set([...path, "bridge", "interfaces"], document.links, "links");
  draft.set([...path, "bridge", "vlan", "vlanFiltering"], document.vlan?.filtering, "vlan");
  configure(draft, path, document);
});

const vlan = documentKind("VLANConfig", {
  ...LINK,
  parent: single(text),
  vlanID: single(uint16),
  vlanMode: single(word),
}, (draft, document) => {
  const { name = "", vlanMode = "802.1q" } = document;
  const parent = required(document.parent, "parent");
  const vlanId = required(document.vlanID, "vlanID");
  if (vlanMode !== "802.1q") throw new DocumentError(["vlanMode"], "only 802.1q is supported");
  const above = linkAt(draft, parent, "parent");
  if (above.includes("vlans")) {
    throw new DocumentError(["parent"], "a VLAN cannot be the parent of another VLAN");
  }
  const path = draft.add([...above, "vlans"], { vlanId });
  if (name !== `${parent}.${vlanId}`) draft.set([...path, "name"], name, "name");
  draft.links.set(unusedName(draft, name), path);
  configure(draft, path, document);
});

const DHCP = { name: single(text), routeMetric: single(uint32), ignoreHostname: single(bool) };

function dhcpKind(kind: string, family: "ipv4" | "ipv6"): DocumentKind {
  return documentKind(kind, DHCP, (draft, { name = "", routeMetric, ignoreHostname }) => {
    const path = linkAt(draft, name, "name");
    // DHCPv4 is the default of the model, and its documents are merged first.
    if (family === "ipv6" && !draft.get([...path, "dhcp"])) {
      draft.replace([...path, "dhcpOptions", "ipv4"], false);
      endDefaultDhcp(draft, path);
    }
    // The model refuses `cidr` together with `dhcp`, but not `addresses`.
    const cidr = draft.get([...path, "cidr"]);
    if (cidr) {
      const others = draft.get([...path, "addresses"]) as string[] | undefined;
      draft.replace([...path, "addresses"], [cidr, ...others ?? []]);
      draft.replace([...path, "cidr"], "");
    }
    draft.replace([...path, "dhcp"], true);
    draft.replace([...path, "dhcpOptions", family], true);
    if (ignoreHostname) draft.replace([...path, "dhcpOptions", "ignoreHostname"], true);
    // DHCPv6 has no routes.
    if (family === "ipv4") {
      draft.set([...path, "dhcpOptions", "routeMetric"], routeMetric, "routeMetric");
    }
  });
}

const vip = documentKind(
  "Layer2VIPConfig",
  { name: single(text), link: single(text) },
  (draft, { name, link }) => {
    const first = linkAt(draft, required(link, "link"), "link");
    // An entry has one shared address, but an interface can have several entries.
    const isTaken = draft.get([...first, "vip"]) !== undefined;
    const path = isTaken ? draft.add(INTERFACES, { interface: link }, "link") : first;
    draft.set([...path, "vip"], { ip: name }, "name");
  },
);

const ethernet = documentKind(
  "EthernetConfig",
  { name: single(text), ...ethernetSchema.fields },
  (draft, { name = "", features, rings, channels, wakeOnLan }) =>
    draft.set(["machine", "network", "ethernet", name], { features, rings, channels, wakeOnLan }),
);

/** The kinds of this file. Each can refer to the names of those before it. */
export const LINK_KINDS: readonly DocumentKind[] = [
  alias,
  link,
  dummy,
  wireguard,
  bond,
  bridge,
  vlan,
  dhcpKind("DHCPv4Config", "ipv4"),
  dhcpKind("DHCPv6Config", "ipv6"),
  vip,
  ethernet,
];
