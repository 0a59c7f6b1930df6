import { always, list, object, optional, scalar, text, word } from "./builder.ts";

/** What happens to packets that no rule is about. */
export const FIREWALL_ACTIONS = ["accept", "block"] as const;
export const FIREWALL_PROTOCOLS = ["tcp", "udp", "icmp", "icmpv6"] as const;

const source = object("FirewallSource", "Source addresses that may reach a rule's ports.", {
  subnet: always(scalar(text), { doc: "A network in CIDR notation." }),
  except: optional(scalar(text), {
    doc: "A subnet to exclude. The exclusion applies to every entry in this rule.",
  }),
});

export const firewallRule = object(
  "FirewallRule",
  "Opens ports to specific source addresses only.",
  {
    name: optional(scalar(text), { doc: "A name for the rule." }),
    portSelector: always(
      object("PortSelector", "The ports that a rule applies to.", {
        ports: always(list(scalar(text)), {
          doc: "Ports, or ranges such as `2379-2380`. ICMP rules ignore this field.",
        }),
        protocol: always(scalar(word), { doc: "The protocol.", values: FIREWALL_PROTOCOLS }),
      }),
      { doc: "The ports on this machine." },
    ),
    ingress: always(list(source), { doc: "The source addresses that may reach these ports." }),
  },
);

export const firewall = object("Firewall", "Filters incoming traffic to this machine.", {
  ingress: optional(scalar(word), {
    doc: "The default action for ports that have no rule.",
    values: FIREWALL_ACTIONS,
    default: "accept",
  }),
  rules: optional(list(firewallRule), { doc: "The firewall rules." }),
});
