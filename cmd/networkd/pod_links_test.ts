import assert from "node:assert/strict";
import { AF, encodeAddress, encodeAttributes, encodeMessage, RTM } from "$lib/codec/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { PodLinks } from "./pod_links.ts";

const IFLA = { IFNAME: 3, LINKINFO: 18, INFO_KIND: 1 } as const;

function message(type: number, payload: Uint8Array): Uint8Array {
  return encodeMessage({ type, flags: 0, sequence: 0, payload });
}

function link(type: number, index: number, name: string, kind = "veth"): Uint8Array {
  const text = (value: string) => new TextEncoder().encode(`${value}\0`);
  const header = new Uint8Array(Int32Array.of(0, index, 0, 0).buffer);
  const info = encodeAttributes([[IFLA.INFO_KIND, text(kind)]]);
  const attributes = encodeAttributes([[IFLA.IFNAME, text(name)], [IFLA.LINKINFO, info]]);
  return message(type, concatBytes([header, attributes]));
}

function address(index: number): Uint8Array {
  const own = { family: AF.INET6, index, address: "fe80::1", prefix: 64, scope: 253 };
  return message(RTM.NEWADDR, encodeAddress(own));
}

Deno.test("PodLinks knows the link of a pod and its addresses, until it is deleted", () => {
  const links = new PodLinks();
  assert.ok(links.isOnlyAboutPods(link(RTM.NEWLINK, 7, "veth12ab")));
  assert.ok(links.isOnlyAboutPods(link(RTM.NEWLINK, 7, "veth12ab", "")));
  assert.ok(links.isOnlyAboutPods(address(7)));
  assert.ok(!links.isOnlyAboutPods(concatBytes([address(7), address(2)])));
  assert.ok(links.isOnlyAboutPods(link(RTM.DELLINK, 7, "veth12ab")));
  assert.ok(!links.isOnlyAboutPods(address(7)));
});

Deno.test("PodLinks does not treat cards, bonds or a container node's veth as pod links", () => {
  const links = new PodLinks();
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 2, "eth0", "")));
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 3, "bond0", "bond")));
  links.isOnlyAboutPods(link(RTM.NEWLINK, 4, "veth0"));
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 4, "eth1")));
  assert.ok(!links.isOnlyAboutPods(address(4)));
});
