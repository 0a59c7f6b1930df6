import { always, list, object, optional, scalar, text, word } from "./builder.ts";

/** What happens to packets that no rule is about. */
export const FIREWALL_ACTIONS = ["accept", "block"] as const;
export const FIREWALL_PROTOCOLS = ["tcp", "udp", "icmp", "icmpv6"] as const;

const source = object("FirewallSource", "Addresses that may use the ports of a rule.", {
  subnet: always(scalar(text), { doc: "A network in CIDR notation." }),
  except: optional(scalar(text), { doc: "A network that no entry of this rule admits." }),
});

export const firewallRule = object("FirewallRule", "Opens ports for some addresses only.", {
  name: optional(scalar(text), { doc: "A name for the rule." }),
  portSelector: always(
    object("PortSelector", "The ports of a rule.", {
      ports: always(list(scalar(text)), {
        doc: "Ports, or ranges such as `2379-2380`. Rules for ICMP ignore them.",
      }),
      protocol: always(scalar(word), { doc: "The protocol.", values: FIREWALL_PROTOCOLS }),
    }),
    { doc: "The ports on this machine." },
  ),
  ingress: always(list(source), { doc: "The addresses that may use these ports." }),
});

export const firewall = object("Firewall", "Filters the packets for this machine.", {
  ingress: optional(scalar(word), {
    doc: "What happens to packets for ports without a rule.",
    values: FIREWALL_ACTIONS,
    default: "accept",
  }),
  rules: optional(list(firewallRule), { doc: "The rules." }),
});
