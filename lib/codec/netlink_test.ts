import assert from "node:assert/strict";
import {
  decodeAddress,
  decodeAttributes,
  decodeErrno,
  decodeErrorText,
  decodeLink,
  decodeMessages,
  decodeRoute,
  encodeAddress,
  encodeAttributes,
  encodeLinkChange,
  encodeMessage,
  encodeRoute,
  IFF,
  type NetlinkMessage,
  NLMSG,
  RTM,
} from "./mod.ts";
import { countRejected, hexBytes, mutants } from "./testing.ts";
import { DUMPS } from "./testing/netlink_dumps.ts";
import { IPROUTE2 } from "./testing/netlink_iproute2.ts";
import { REQUESTS } from "./testing/iproute2_requests.ts";

function dumped(name: keyof typeof DUMPS, type: number): NetlinkMessage[] {
  return DUMPS[name].flatMap((hex) => decodeMessages(hexBytes(hex)))
    .filter((message) => message.type === type);
}

const SCOPES: Record<string, number> = { global: 0, site: 200, link: 253, host: 254 };
const PROTOCOLS: Record<string, number> = { kernel: 2, boot: 3, static: 4, dhcp: 16 };
const TABLES: Record<string, number> = { main: 254, local: 255 };

Deno.test("decodeLink() reads the same from a dump as iproute2", () => {
  const links = dumped("links", RTM.NEWLINK).map(({ payload }) => decodeLink(payload));
  const nameOf = (index: number | undefined) => links.find((link) => link.index === index)?.name;
  const got = links.map((link) => ({
    ifindex: link.index,
    ifname: link.name,
    mtu: link.mtu,
    address: link.mac,
    ...(link.master === undefined ? {} : { master: nameOf(link.master) }),
    kind: link.kind ?? null,
    up: (link.flags & IFF.UP) !== 0,
  }));
  assert.deepEqual(got, IPROUTE2.links);
});

Deno.test("decodeAddress() reads the same from a dump as iproute2", () => {
  const addresses = dumped("addresses", RTM.NEWADDR).map(({ payload }) => decodeAddress(payload));
  const key = (entry: { ifindex: number; local: string }) => `${entry.ifindex} ${entry.local}`;
  const got = addresses.map((address) => ({
    family: address.family === 2 ? "inet" : "inet6",
    local: address.address,
    prefixlen: address.prefix,
    scope: Object.keys(SCOPES).find((name) => SCOPES[name] === address.scope),
    ...(address.label ? { label: address.label } : {}),
    ...(address.broadcast ? { broadcast: address.broadcast } : {}),
    valid_life_time: address.validSeconds ?? 4294967295,
    ifindex: address.index,
  }));
  const byKey = (a: { ifindex: number; local: string }, b: { ifindex: number; local: string }) =>
    key(a) < key(b) ? -1 : 1;
  assert.deepEqual(got.sort(byKey), [...IPROUTE2.addresses].sort(byKey));
});

Deno.test("decodeRoute() reads the same from a dump as iproute2", () => {
  const names = new Map(IPROUTE2.links.map((link) => [link.ifindex, link.ifname]));
  const routes = dumped("routes", RTM.NEWROUTE).map(({ payload }) => decodeRoute(payload));
  const lines = routes.map((route) =>
    [
      route.prefix === 0
        ? "default"
        : route.prefix === (route.family === 2 ? 32 : 128)
        ? route.destination
        : `${route.destination}/${route.prefix}`,
      route.gateway ?? "-",
      names.get(route.index ?? 0) ?? "-",
      route.protocol,
      route.table,
      route.source ?? "-",
      route.metric,
    ].join(" ")
  );
  // iproute2 shows lo as the device of unreachable routes only for IPv6. Neither has a gateway.
  const want = IPROUTE2.routes.map((route: Record<string, unknown>) =>
    [
      route.dst,
      route.gateway ?? "-",
      route.dev ?? "-",
      PROTOCOLS[String(route.protocol)],
      TABLES[String(route.table ?? "main")] ?? Number(route.table),
      route.prefsrc ?? "-",
      route.metric ?? 0,
    ].join(" ")
  );
  assert.deepEqual(lines.sort(), want.sort());
});

/** Compares two requests regardless of the order of attributes. */
function assertSameRequest(
  got: { type: number; flags: number; payload: Uint8Array },
  hex: string,
  headerSize: number,
) {
  const [want] = decodeMessages(hexBytes(hex));
  assert.ok(want);
  assert.deepEqual([got.type, got.flags], [want.type, want.flags]);
  assert.deepEqual(got.payload.slice(0, headerSize), want.payload.slice(0, headerSize));
  const sorted = (payload: Uint8Array) =>
    [...decodeAttributes(payload.subarray(headerSize), "test")]
      .filter(([type]) => headerSize !== 12 || type !== 15)
      .sort(([a], [b]) => a - b).map(([type, bytes]) => [type, [...bytes]]);
  assert.deepEqual(sorted(got.payload), sorted(want.payload));
}

Deno.test("encodeLinkChange() writes the same as ip link set", () => {
  const mtu = encodeLinkChange({ index: 3, mtu: 1300 });
  assertSameRequest({ type: RTM.NEWLINK, flags: 5, payload: mtu }, REQUESTS.linkMtu, 16);
  const up = encodeLinkChange({ index: 3, up: true });
  assertSameRequest({ type: RTM.NEWLINK, flags: 5, payload: up }, REQUESTS.linkUp, 16);
});

Deno.test("encodeAddress() writes the same as ip addr", () => {
  const address = { family: 2, index: 3, address: "10.6.0.2", prefix: 24, scope: 0 };
  const added = encodeAddress({ ...address, broadcast: "10.6.0.255", validSeconds: 100 });
  assertSameRequest({ type: RTM.NEWADDR, flags: 0x605, payload: added }, REQUESTS.addressAdd, 8);
  const removed = encodeAddress(address);
  assertSameRequest({ type: RTM.DELADDR, flags: 5, payload: removed }, REQUESTS.addressRemove, 8);
  const six = encodeAddress({ family: 10, index: 3, address: "fd01::2", prefix: 64, scope: 0 });
  assertSameRequest({ type: RTM.NEWADDR, flags: 0x605, payload: six }, REQUESTS.address6Add, 8);
});

Deno.test("encodeAddress() gives a deprecated address no preferred lifetime", () => {
  const address = { family: 10, index: 3, address: "fd01::2", prefix: 128, scope: 0 };
  const encoded = encodeAddress({ ...address, deprecated: true }).toHex();
  // IFA_CACHEINFO with 20 bytes: preferred for 0 s, valid forever.
  assert.match(encoded, /1400060000000000ffffffff/);
  assert.deepEqual(decodeAddress(encodeAddress({ ...address, deprecated: true })), address);
});

Deno.test("encodeRoute() writes the same as ip route", () => {
  const route = { family: 2, index: 3, table: 254, type: 1, scope: 0, flags: 0 };
  const added = encodeRoute({
    ...route,
    destination: "10.77.0.0",
    prefix: 16,
    gateway: "10.5.0.1",
    source: "10.5.0.2",
    metric: 7,
    protocol: 16,
  });
  assertSameRequest({ type: RTM.NEWROUTE, flags: 0x605, payload: added }, REQUESTS.routeAdd, 12);
  const replaced = encodeRoute({
    ...route,
    destination: "0.0.0.0",
    prefix: 0,
    gateway: "10.5.0.1",
    metric: 10,
    protocol: 4,
  });
  assertSameRequest(
    { type: RTM.NEWROUTE, flags: 0x505, payload: replaced },
    REQUESTS.routeReplace,
    12,
  );
});

Deno.test("encodeRoute() encodes a table number over 255", () => {
  const [request] = decodeMessages(hexBytes(REQUESTS.routeTable));
  assert.ok(request);
  const route = decodeRoute(request.payload);
  assert.equal(route.table, 1000);
  assert.deepEqual(decodeRoute(encodeRoute(route)), route);
});

Deno.test("encodeAddress() and encodeRoute() round-trip the addresses and routes of a dump", () => {
  for (const { payload } of dumped("addresses", RTM.NEWADDR)) {
    const address = decodeAddress(payload);
    assert.deepEqual(decodeAddress(encodeAddress(address)), address);
  }
  for (const { payload } of dumped("routes", RTM.NEWROUTE)) {
    const route = decodeRoute(payload);
    assert.deepEqual(decodeRoute(encodeRoute(route)), route);
  }
});

Deno.test("decodeErrno() distinguishes errors from acknowledgements", () => {
  const reply = (errno: number, type: number = NLMSG.ERROR) => {
    const payload = new Uint8Array(20);
    new DataView(payload.buffer).setInt32(0, -errno, true);
    return { type, flags: 0, sequence: 1, port: 0, payload };
  };
  assert.equal(decodeErrno(reply(17)), 17);
  assert.equal(Object.is(decodeErrno(reply(0)), 0), true);
  assert.equal(decodeErrno({ ...reply(0, NLMSG.DONE), payload: new Uint8Array() }), 0);
  assert.throws(() => decodeErrno({ ...reply(1), payload: new Uint8Array(2) }), RangeError);
});

Deno.test("decodeMessages() reads the result of encodeMessage(), padded to four bytes", () => {
  const message = { type: 16, flags: 5, sequence: 77, payload: Uint8Array.of(1, 2, 3) };
  const bytes = encodeMessage(message);
  assert.equal(bytes.length, 20);
  assert.deepEqual(decodeMessages(bytes), [{ ...message, port: 0 }]);
});

Deno.test("decodeAttributes() returns the last attribute of a repeated type and removes flags", () => {
  const bytes = encodeAttributes([[1, Uint8Array.of(1)], [0x8001, Uint8Array.of(2, 3)]]);
  assert.deepEqual([...decodeAttributes(bytes, "test")], [[1, Uint8Array.of(2, 3)]]);
});

Deno.test("netlink decoders return a value or throw a decoder error for damaged dumps", () => {
  const samples = Object.values(DUMPS).flatMap((hexes) => hexes.map(hexBytes));
  // Single messages, so that the damage reaches all decoders and not only the message headers.
  const single = samples.flatMap((bytes) => decodeMessages(bytes)).map(encodeMessage);
  const decoders = new Map<number, (payload: Uint8Array) => unknown>([
    [RTM.NEWLINK, decodeLink],
    [RTM.NEWADDR, decodeAddress],
    [RTM.NEWROUTE, decodeRoute],
  ]);
  const decode = (bytes: Uint8Array) => {
    for (const message of decodeMessages(bytes)) decoders.get(message.type)?.(message.payload);
  };
  const faults = countRejected(decode, mutants(single, 10_000, 2));
  assert.ok(faults > 1_000, `only ${faults} mutants were refused`);
});

Deno.test("decodeErrorText() returns the kernel's text about a rejected request", () => {
  const tail = encodeAttributes([[1, new TextEncoder().encode("Device can not be enslaved\0")]]);
  const error = (flags: number, request: Uint8Array) => ({
    type: NLMSG.ERROR,
    flags,
    sequence: 1,
    port: 0,
    payload: Uint8Array.of(0xff, 0xff, 0xff, 0xff, ...request, ...tail),
  });
  const request = encodeMessage({ type: 16, flags: 5, sequence: 1, payload: new Uint8Array(17) });
  assert.equal(decodeErrorText(error(0x200, request)), "Device can not be enslaved");
  const header = request.subarray(0, 16);
  assert.equal(decodeErrorText(error(0x300, header)), "Device can not be enslaved");
  assert.equal(decodeErrorText(error(0, request)), "");
  assert.equal(decodeErrorText({ ...error(0x200, header), payload: new Uint8Array(4) }), "");
});
