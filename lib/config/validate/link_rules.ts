/** Rules for bridges and aliases. */
import { expressionFault } from "$lib/cel/mod.ts";
import { type Path, type Rule, violation } from "../finding.ts";

const INTERFACES: Path = ["machine", "network", "interfaces"];

/** The condition of an alias can be evaluated. */
export const linkAliases: Rule = {
  level: "error",
  requirements: { "machine.network.linkAliases[].match": "A boolean CEL expression over `link`." },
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
    "machine.network.interfaces[].bridge":
      "Cannot be combined with `bond`, `dummy` or `wireguard`.",
    "machine.network.interfaces[].bridge.interfaces":
      "An interface can belong to only one bridge or bond.",
    "machine.network.interfaces[].bridgePort.master": "Must name an interface that sets `bridge`.",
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
      if (bridge && other) {
        yield violation([...path, "bridge"], `cannot be used together with ${other}`);
      }
      for (const [j, port] of (bridge?.interfaces ?? []).entries()) {
        const owner = taken.get(port) ?? name;
        const what = port === name
          ? "the bridge itself and cannot be one of its ports"
          : `already a member of ${owner}`;
        if (port !== name && owner === name) taken.set(port, name);
        else yield violation([...path, "bridge", "interfaces", j], `${port} is ${what}`);
      }
      if (bridgePort && !devices.some((one) => one.bridge && one.interface === bridgePort.master)) {
        yield violation(
          [...path, "bridgePort", "master"],
          "no bridge with this name is configured",
        );
      }
      if (hardwareAddr && !bridge && !bond && !dummy) {
        const what = "can only be set on a bond, bridge or dummy interface; to select a NIC by " +
          "MAC address, use deviceSelector";
        yield violation([...path, "hardwareAddr"], what);
      }
    }
  },
};

/** A port has no addresses of its own, because the kernel passes all its packets to the bridge. */
export const bridgePorts: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].bridge.interfaces": "Ports must not have their own addresses.",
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
      yield violation(
        [...INTERFACES, i],
        `this interface is a port of ${bridge}; set addresses, dhcp and vip on the bridge instead`,
      );
    }
  },
};
