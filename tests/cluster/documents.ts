/** Documents of Talos 1.x for tests of the network. */
import { stringify } from "yaml";

/** A kind, and the other keys of a document. */
export type Document = readonly [kind: string, rest: object];

/** Returns the documents as text that can follow a configuration. */
export function documents(...all: Document[]): string {
  return all.map(([kind, rest]) => `---\n${stringify({ apiVersion: "v1alpha1", kind, ...rest })}`)
    .join("");
}

/** Closes all ports without a rule. */
export const BLOCK: Document = ["NetworkDefaultActionConfig", { ingress: "block" }];

/** Opens ports for one network. */
export function open(ports: (number | string)[], subnet: string, protocol = "tcp"): Document {
  const name = `${protocol}-${ports.join("-")}`;
  return ["NetworkRuleConfig", { name, portSelector: { ports, protocol }, ingress: [{ subnet }] }];
}
