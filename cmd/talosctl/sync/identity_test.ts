import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { NodeState } from "$lib/rollout/state.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { identifyEntry, identifyStray } from "./identity.ts";

const ADDRESS = "10.0.0.7";

/** Returns the state of the entry `w1`, at whose address the machine `seen` responds. */
function entry(seen: string | undefined, name = "w1"): NodeState {
  if (seen === undefined) return { name, node: ADDRESS, error: "no route" };
  const answer = create(NodeProblemsSchema, { hostname: seen, state: { nodeName: seen } });
  return { name, node: ADDRESS, answer };
}

/** Returns a control plane that lists Nodes with these names, all at `ADDRESS`. */
function listing(names: readonly string[]): NodeState[] {
  const nodes = names.map((name) => ({ name, address: ADDRESS }));
  const answer = create(NodeProblemsSchema, { members: { complete: true, nodes } });
  return [{ name: "cp", node: "10.0.0.1", answer, isProven: true }];
}

interface Case {
  /** The hostname in the entry's configuration. */
  readonly configured?: string;
  readonly seen?: string;
  readonly nodes: readonly string[];
  readonly remove?: string;
  readonly expected: {
    nodeName?: string;
    listed?: string;
    otherMachine?: string;
    rivalNode?: string;
  };
}

const CASES: Readonly<Record<string, Case>> = {
  "expects the configured hostname": {
    configured: "one",
    seen: "one",
    nodes: ["w1", "one"],
    expected: { nodeName: "one", listed: "one", rivalNode: "w1" },
  },
  "prefers the machine's own Node to a stale one without the domain": {
    configured: "w1",
    seen: "w1.lan",
    nodes: ["w1", "w1.lan"],
    expected: { nodeName: "w1", listed: "w1.lan", rivalNode: "w1" },
  },
  "removes a host whose rename is still pending": {
    configured: "new",
    seen: "w1",
    nodes: ["w1"],
    remove: "w1",
    expected: { nodeName: "w1", listed: "w1" },
  },
  "notices a second Node at the address of an entry without a hostname": {
    seen: "dhcp-7",
    nodes: ["dhcp-6", "dhcp-7"],
    remove: "w1",
    expected: { nodeName: "dhcp-7", listed: "dhcp-7", rivalNode: "dhcp-6" },
  },
  "accepts a domain from DHCP": {
    configured: "w1",
    seen: "w1.lan",
    nodes: ["w1.lan"],
    remove: "w1",
    expected: { nodeName: "w1", listed: "w1.lan" },
  },
  "expects the old name for a rename": {
    configured: "w1",
    seen: "old",
    nodes: ["old"],
    expected: { nodeName: "old", listed: "old" },
  },
  "doesn't rename the machine of another entry": {
    configured: "w1",
    seen: "two",
    nodes: ["w1", "two"],
    expected: { nodeName: "w1", listed: "w1", otherMachine: "two" },
  },
  "doesn't rename a machine that is named like an entry without a hostname": {
    configured: "w1",
    seen: "w3",
    nodes: ["w3"],
    expected: { nodeName: "w1", otherMachine: "w3" },
  },
  "doesn't erase an unknown machine, even after the Node was deleted": {
    configured: "w1",
    seen: "stray",
    nodes: ["stray"],
    remove: "w1",
    expected: { nodeName: "w1", otherMachine: "stray" },
  },
  "expects no name without a hostname": {
    seen: "dhcp-7",
    nodes: ["dhcp-7"],
    expected: { listed: "dhcp-7" },
  },
  "expects the name of the Node being removed without a hostname": {
    seen: "stray",
    nodes: ["stray", "w1"],
    remove: "w1",
    expected: { nodeName: "w1", listed: "w1", otherMachine: "stray" },
  },
  "doesn't erase the machine of another entry without a hostname": {
    seen: "two",
    nodes: ["two"],
    remove: "w1",
    expected: { nodeName: "w1", otherMachine: "two" },
  },
  "doesn't give a silent node the Node of another entry": {
    configured: "w1",
    nodes: ["two"],
    remove: "w1",
    expected: { nodeName: "w1" },
  },
};

for (const [title, { configured, seen, nodes, remove, expected }] of Object.entries(CASES)) {
  Deno.test(`identifyEntry() ${title}`, () => {
    const names = new Map([["w1", configured], ["w2", "two"], ["w3", undefined]]);
    const found = identifyEntry(entry(seen), listing(nodes), names, remove ? [remove] : []);
    assert.equal(found.nodeName, expected.nodeName);
    assert.equal(found.listed?.name, expected.listed);
    assert.equal(found.otherMachine, expected.otherMachine);
    assert.equal(found.rivalNode, expected.rivalNode);
    if (expected.otherMachine) assert.equal(found.answer, undefined);
  });
}

Deno.test("identifyEntry() recognizes another entry whose name only adds a domain", () => {
  const names = new Map([["w1", "db"], ["w2", "db.west"]]);
  const found = identifyEntry(entry("db.west"), listing(["db", "db.west"]), names, []);
  assert.equal(found.otherMachine, "db.west");
  assert.equal(found.listed?.name, "db");
});

Deno.test("identifyStray() tells a Node from one that only adds a domain to its name", () => {
  const cluster = listing(["w1", "w1.lan"]);
  assert.equal(identifyStray(entry("w1.lan", "w1"), cluster).otherMachine, "w1.lan");
  assert.equal(identifyStray(entry("w1", "w1.lan"), cluster).otherMachine, "w1");
  assert.equal(identifyStray(entry("w1.lan", "w1.lan"), cluster).otherMachine, undefined);
});

Deno.test("identifyStray() recognizes a Talos node by its hostname", () => {
  const answer = create(NodeProblemsSchema, { hostname: "talos-1" });
  const cluster = listing(["old", "talos-1.lan"]);
  const stray = (name: string) =>
    identifyStray({ name, node: ADDRESS, answer, talosVersion: "v1.12.6" }, cluster);
  assert.equal(stray("talos-1.lan").otherMachine, undefined);
  assert.equal(stray("old").otherMachine, "talos-1.lan");
});
