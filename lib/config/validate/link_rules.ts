/** Rules for bridges and aliases. */
import { expressionFault } from "$lib/cel/mod.ts";
import { type Path, type Rule, violation } from "../finding.ts";

const INTERFACES: Path = ["machine", "network", "interfaces"];

/** The condition of an alias can be evaluated. */
export const linkAliases: Rule = {
  level: "error",
  requirements: { "machine.network.linkAliases[].match": "A condition about `link`." },
  *check({ machine }) {
    for (const [i, { match }] of (machine.network?.linkAliases ?? []).entries()) {
      const fault = expressionFault("link", match);
      if (fault) yield violation(["machine", "network", "linkAliases", i, "match"], fault);
    }
  },
};

/** An interface has one kind, and one bridge or bond above it. */
export const bridges: Rule = {
  level: "error",
  requirements: {
    "machine.network.interfaces[].bridge": "Not together with `bond`, `dummy` or `wireguard`.",
    "machine.network.interfaces[].bridge.interfaces": "Each in one bridge or bond only.",
    "machine.network.interfaces[].bridgePort.master": "An interface with `bridge`.",
    "machine.network.interfaces[].hardwareAddr": "Only with `bond`, `bridge` or `dummy`.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const taken = new Map(
      devices.flatMap((one) => one.bond?.interfaces.map((name) => [name, one.interface]) ?? []),
    );
    for (const [i, device] of devices.entries()) {
      const { interface: name, bridge, bridgePort, bond, dummy, hardwareAddr } = device;
      const path = [...INTERFACES, i];
      const other = (["bond", "dummy", "wireguard"] as const).find((key) => device[key]);
      if (bridge && other) yield violation([...path, "bridge"], `not together with ${other}`);
      for (const [j, port] of (bridge?.interfaces ?? []).entries()) {
        const owner = taken.get(port) ?? name;
        const what = port === name ? "the bridge itself" : `in ${owner}, too`;
        if (port !== name && owner === name) taken.set(port, name);
        else yield violation([...path, "bridge", "interfaces", j], `${port} is ${what}`);
      }
      if (bridgePort && !devices.some((one) => one.bridge && one.interface === bridgePort.master)) {
        yield violation([...path, "bridgePort", "master"], "no interface of this name has bridge");
      }
      if (hardwareAddr && !bridge && !bond && !dummy) {
        const what = "only for a bond, a bridge or a dummy; to select a card, use deviceSelector";
        yield violation([...path, "hardwareAddr"], what);
      }
    }
  },
};

/** A port has no addresses of its own, because the kernel passes all its packets to the bridge. */
export const bridgePorts: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].bridge.interfaces": "Without addresses of their own.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const bridgeOf = new Map(
      devices.flatMap((one) => one.bridge?.interfaces.map((name) => [name, one.interface]) ?? []),
    );
    for (const [i, device] of devices.entries()) {
      const { cidr, addresses, dhcp, vip, bridgePort } = device;
      const bridge = bridgePort?.master ?? bridgeOf.get(device.interface);
      if (bridge === undefined || !(cidr || addresses?.length || dhcp || vip)) continue;
      yield violation([...INTERFACES, i], `a port of ${bridge}; set addresses, dhcp and vip there`);
    }
  },
};
