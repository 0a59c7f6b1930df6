import { isCidr } from "../endpoint.ts";
import { type Path, type Rule, shorten, type Violation, violation } from "../finding.ts";
import { closedApiFault, firewallOf, isClosed, portRange, tunnelPeers } from "../firewall.ts";
import type { MachineConfig } from "../schema/document.ts";
import { FIREWALL_ACTIONS, FIREWALL_PROTOCOLS } from "../schema/firewall.ts";

const FIREWALL: Path = ["machine", "network", "firewall"];

/** The values of the firewall can be converted to rules of nftables. */
export const firewallValues: Rule = {
  level: "error",
  requirements: {
    "machine.network.firewall.ingress": "`accept` or `block`.",
    "machine.network.firewall.rules[].portSelector.ports": "At least one, except for ICMP.",
    "machine.network.firewall.rules[].portSelector.protocol": "Required.",
    "machine.network.firewall.rules[].ingress[].subnet": "A network in CIDR notation.",
    "machine.network.firewall.rules[].ingress[].except": "A network in CIDR notation.",
  },
  check: invalidValues,
};

function* invalidValues({ machine }: MachineConfig): Generator<Violation> {
  const expected = (path: Path, value: string, what: string) =>
    violation([...FIREWALL, ...path], `${JSON.stringify(shorten(value))}: expected ${what}`);
  const { ingress: action, rules = [] } = machine.network?.firewall ?? {};
  if (action && !FIREWALL_ACTIONS.some((one) => one === action)) {
    yield expected(["ingress"], action, "accept or block");
  }
  for (const [i, { portSelector: { ports, protocol }, ingress }] of rules.entries()) {
    const selector = ["rules", i, "portSelector"];
    if (!FIREWALL_PROTOCOLS.some((one) => one === protocol)) {
      yield expected(
        [...selector, "protocol"],
        protocol,
        `one of ${FIREWALL_PROTOCOLS.join(", ")}`,
      );
    }
    if (ports.length === 0 && !protocol.startsWith("icmp")) {
      yield violation([...FIREWALL, ...selector, "ports"], "required");
    }
    for (const [j, port] of ports.entries()) {
      if (portRange(port)) continue;
      yield expected([...selector, "ports", j], port, "a port, or a range such as 2379-2380");
    }
    for (const [j, source] of ingress.entries()) {
      for (const [key, value] of Object.entries(source)) {
        if (isCidr(value) || key === "except" && value === "") continue;
        yield expected(["rules", i, "ingress", j, key], value, "a network in CIDR notation");
      }
    }
  }
}

/**
 * The firewall leaves the ports of the API and of WireGuard open. This is only a warning, because a
 * node with such a configuration must not start without its firewall.
 */
export const firewallApi: Rule = {
  level: "warning",
  requirements: {
    "machine.network.firewall.ingress":
      "With `block`, the rules must allow port 50000 and WireGuard's `listenPort`.",
  },
  *check(config) {
    if (!invalidValues(config).next().done) return;
    const { machine } = config;
    const fault = closedApiFault(machine);
    if (fault !== undefined) yield violation(FIREWALL, fault);
    const listening = tunnelPeers(machine).filter(({ port }) => port !== undefined);
    for (
      const { name, index, port } of new Map(listening.map((one) => [one.index, one])).values()
    ) {
      if (!isClosed(firewallOf(machine), { protocol: "udp", port: port! })) continue;
      yield violation(
        ["machine", "network", "interfaces", index, "wireguard", "listenPort"],
        `the firewall blocks UDP port ${port}, so peers cannot connect to ${name}; add a rule ` +
          "that allows them on that port",
      );
    }
  },
};
