/** Documents for the firewall. Together they become `machine.network.firewall`. */
import { word } from "../schema/builder.ts";
import { firewallRule } from "../schema/firewall.ts";
import { type DocumentKind, documentKind, required, single } from "./kind.ts";

const FIREWALL = ["machine", "network", "firewall"] as const;

const defaultAction = documentKind(
  "NetworkDefaultActionConfig",
  { ingress: single(word) },
  (draft, { ingress }) =>
    draft.set([...FIREWALL, "ingress"], required(ingress, "ingress"), "ingress"),
);

const rule = documentKind(
  "NetworkRuleConfig",
  firewallRule.fields,
  (draft, { name, portSelector, ingress }) =>
    void draft.add([...FIREWALL, "rules"], { name, portSelector, ingress }),
);

export const FIREWALL_KINDS: readonly DocumentKind[] = [defaultAction, rule];
