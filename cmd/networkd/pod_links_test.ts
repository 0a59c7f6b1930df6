import assert from "node:assert/strict";
import { NetlinkSocket } from "$ffi/netlink.ts";
import { inNetworkNamespace } from "$ffi/netns.ts";
import { FdPoller } from "$ffi/poller.ts";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { AF, encodeAddress, encodeAttributes, encodeMessage, RTM, RTMGRP } from "$lib/codec/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { PodLinks, watchNetwork } from "./pod_links.ts";
import { Cable, lacksLinks, until } from "./testing/namespaces.ts";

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

Deno.test("PodLinks treats netkit links like veth links", () => {
  const links = new PodLinks();
  assert.ok(links.isOnlyAboutPods(link(RTM.NEWLINK, 7, "lxc12ab", "netkit")));
  assert.ok(links.isOnlyAboutPods(address(7)));
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 2, "eth0", "netkit")));
});

Deno.test("PodLinks does not treat cards, bonds or a container node's veth as pod links", () => {
  const links = new PodLinks();
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 2, "eth0", "")));
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 3, "bond0", "bond")));
  links.isOnlyAboutPods(link(RTM.NEWLINK, 4, "veth0"));
  assert.ok(!links.isOnlyAboutPods(link(RTM.NEWLINK, 4, "eth1")));
  assert.ok(!links.isOnlyAboutPods(address(4)));
});

const missing = Deno.uid() === 0 && (lacksProgram("ip", "unshare") || lacksLinks("bridge"));

/** A node whose bridge has one pod. It is watched with a clock that only the test moves. */
async function watchedNode({ receiveBufferBytes = 1024 * 1024 } = {}) {
  await using stack = new AsyncDisposableStack();
  const cable = stack.use(await Cable.create());
  const groups = RTMGRP.LINK | RTMGRP.IPV4_IFADDR | RTMGRP.IPV4_ROUTE | RTMGRP.IPV6_IFADDR |
    RTMGRP.IPV6_ROUTE;
  const open = () => new NetlinkSocket("ROUTE", { groups, receiveBufferBytes });
  const socket = stack.use(inNetworkNamespace(`/run/netns/${cable.node}`, open));
  const poller = stack.use(new FdPoller());
  const clock = new FakeClock();
  const reports: string[] = [];
  const over = new AbortController();
  const watching = watchNetwork({
    socket,
    poller,
    clock,
    onChange: () => reports.push("node"),
    onPodChange: () => reports.push("pods"),
    log: (line) => reports.push(line),
  }, over.signal);
  stack.defer(async () => {
    over.abort();
    await watching;
  });
  /** Takes the steps of the CNI plugin `bridge`. */
  const addPod = async (id: number) => {
    const peer = ["peer", `pod${id}`, "netns", cable.server];
    await cable.ipNode("link", "add", `veth${id}`, "up", "type", "veth", ...peer);
    await cable.ipNode("link", "set", `veth${id}`, "master", "cni0");
    await cable.ipNode("link", "set", `veth${id}`, "type", "bridge_slave", "hairpin", "on");
    await cable.ipServer("link", "set", `pod${id}`, "up");
  };
  /** Ends the pause, and returns what was reported since the last call. */
  const nextReports = async () => {
    clock.pause(1_000);
    await until(() => Promise.resolve(reports.length > 0));
    return reports.splice(0);
  };
  await cable.ipNode("link", "add", "cni0", "address", "02:00:00:00:00:01", "type", "bridge");
  // Otherwise the bridge gets an IPv6 address at some later time.
  await cable.ipNode("link", "set", "cni0", "addrgenmode", "none");
  await cable.ipNode("link", "set", "cni0", "up");
  await addPod(0);
  await until(async () => /state UP/.test(await cable.ipNode("link", "show", "cni0")));
  reports.length = 0;
  clock.pause(1_000);
  // This leaves the watch in its pause, and nothing about the bridge unread.
  await until(async () => {
    await cable.ipNode("link", "set", "veth0", "alias", crypto.randomUUID());
    return reports.at(-1) === "pods";
  });
  reports.length = 0;
  const all = stack.move();
  return { cable, reports, addPod, nextReports, [Symbol.asyncDispose]: () => all.disposeAsync() };
}

rootTest("watchNetwork() reports the pods of a real bridge together, as pods", async () => {
  await using node = await watchedNode();
  await node.addPod(1);
  await node.addPod(2);
  await node.cable.ipServer("link", "delete", "pod1");
  assert.deepEqual(node.reports, []);
  assert.deepEqual(await node.nextReports(), ["pods"]);
}, missing);

rootTest("watchNetwork() reports a change among pods after one second", async () => {
  await using node = await watchedNode();
  await node.addPod(1);
  await node.cable.ipNode("link", "set", "cni0", "mtu", "1400");
  assert.equal((await node.nextReports())[0], "node");
}, missing);

rootTest("watchNetwork() reports lost messages as a change, and logs nothing", async () => {
  await using node = await watchedNode({ receiveBufferBytes: 8 * 1024 });
  for (const id of [1, 2, 3]) await node.addPod(id);
  assert.equal((await node.nextReports())[0], "node");
}, missing);
