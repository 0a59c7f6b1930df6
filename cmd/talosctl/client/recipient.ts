/** Tells a node whom a change is meant for, so that no other machine accepts it. */
import type { DescMethod } from "@bufbuild/protobuf";
import { EXPECTED_NODE_HEADER, NO_VIRTUAL_IP_HEADER } from "$lib/access/recipient.ts";
import { changesNode } from "./talos.ts";

/** The methods that act on one node, besides those that `changesNode()` knows. */
const OTHER_CHANGES: ReadonlySet<string> = new Set([
  "Bootstrap",
  "Confirm",
  "EtcdDefragment",
  "EtcdErase",
  "EtcdForfeitLeadership",
  "EtcdLeaveCluster",
  "EtcdRecover",
]);

export function changesOneNode(method: DescMethod): boolean {
  return changesNode(method) || OTHER_CHANGES.has(method.name);
}

/** Returns the headers of a call. Calls that change nothing may reach any machine. */
export function recipientHeaders(method: DescMethod, name?: string): Record<string, string> {
  if (!changesOneNode(method)) return {};
  const headers = { [NO_VIRTUAL_IP_HEADER]: "true" };
  // The change that is being confirmed may have renamed the node.
  if (name === undefined || method.name === "Confirm") return headers;
  return { ...headers, [EXPECTED_NODE_HEADER]: name };
}
