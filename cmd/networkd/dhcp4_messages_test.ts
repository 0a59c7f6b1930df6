import assert from "node:assert/strict";
import { DHCP4_TYPE, type Dhcp4Message, type Dhcp4Options } from "$lib/codec/mod.ts";
import { Dhcp4Exchange, dhcp4Message, dhcp4Response, leaseOf } from "./dhcp4.ts";
import { DhcpClient, type PacketChannel } from "./dhcp_client.ts";
import type { DhcpMessage, DhcpRequest, DhcpResponse } from "./dhcp_state.ts";
import { ETH0, LEASE, planned } from "./testing.ts";
import type { Lease } from "./lease.ts";

const MAC = "52:54:00:12:34:56";
const OFFERED = { address: "10.5.0.50", server: "10.5.0.1" };
const ACK: Dhcp4Options = {
  type: DHCP4_TYPE.ACK,
  serverId: "10.5.0.1",
  leaseSeconds: 3600,
  prefix: 24,
};

function reply(options: Dhcp4Options, yourIp = "10.5.0.50"): Dhcp4Message {
  return {
    ...dhcp4Message({ kind: "discover", xid: 7, secs: 0 }, MAC),
    op: "reply",
    yourIp,
    options,
  };
}

const { DISCOVER, REQUEST, DECLINE, RELEASE } = DHCP4_TYPE;
const requested = { requestedIp: "10.5.0.50" };
const serverId = "10.5.0.1";
/** The expected fields of each request, from RFC 2131, table 5. */
const REQUESTS: { request: DhcpMessage; clientIp: string; options: Dhcp4Options }[] = [
  { request: { kind: "discover" }, clientIp: "0.0.0.0", options: { type: DISCOVER } },
  {
    request: { kind: "request", ...OFFERED },
    clientIp: "0.0.0.0",
    options: { type: REQUEST, ...requested, serverId },
  },
  {
    request: { kind: "reboot", address: "10.5.0.50" },
    clientIp: "0.0.0.0",
    options: { type: REQUEST, ...requested },
  },
  { request: { kind: "renew", ...OFFERED }, clientIp: "10.5.0.50", options: { type: REQUEST } },
  {
    request: { kind: "rebind", address: "10.5.0.50" },
    clientIp: "10.5.0.50",
    options: { type: REQUEST },
  },
  {
    request: { kind: "decline", ...OFFERED },
    clientIp: "0.0.0.0",
    options: { type: DECLINE, ...requested, serverId },
  },
  {
    request: { kind: "release", ...OFFERED },
    clientIp: "10.5.0.50",
    options: { type: RELEASE, serverId },
  },
];
for (const { request, clientIp, options } of REQUESTS) {
  Deno.test(`dhcp4Message() builds "${request.kind}" as in RFC 2131`, () => {
    const message = dhcp4Message({ ...request, xid: 7, secs: 3 }, MAC);
    const { clientId, parameters, maxMessageSize, ...rest } = message.options;
    assert.deepEqual([message.op, message.xid, message.secs, message.mac], ["request", 7, 3, MAC]);
    assert.deepEqual([message.clientIp, rest], [clientIp, options]);
    assert.deepEqual([...clientId ?? []], [1, 0x52, 0x54, 0, 0x12, 0x34, 0x56]);
    const hasParameters = options.type === DISCOVER || options.type === REQUEST;
    assert.deepEqual([parameters !== undefined, maxMessageSize !== undefined], [
      hasParameters,
      hasParameters,
    ]);
  });
}

Deno.test("dhcp4Response() ignores invalid addresses and leases with a lifetime of 0 or without server", () => {
  const offer = { type: DHCP4_TYPE.OFFER, serverId: "10.5.0.1" };
  assert.deepEqual(dhcp4Response(reply(offer), 0), { type: "offer", xid: 7, ...OFFERED });
  for (const address of ["0.0.0.0", "127.0.0.1", "224.0.0.1", "255.255.255.255"]) {
    assert.equal(dhcp4Response(reply(offer, address), 0), undefined, address);
    assert.equal(dhcp4Response(reply(ACK, address), 0), undefined, address);
  }
  assert.equal(dhcp4Response(reply({ type: DHCP4_TYPE.OFFER }), 0), undefined);
  assert.equal(dhcp4Response(reply({ ...ACK, leaseSeconds: 0 }), 0), undefined);
  assert.equal(dhcp4Response(reply({ type: DHCP4_TYPE.ACK, leaseSeconds: 9 }), 0), undefined);
  assert.equal(dhcp4Response({ ...reply(offer), op: "request" }, 0), undefined);
  const nak = { type: DHCP4_TYPE.NAK };
  assert.deepEqual(dhcp4Response(reply(nak, "0.0.0.0"), 0), { type: "refusal", xid: 7 });
  const message = "wrong network";
  assert.deepEqual(dhcp4Response(reply({ ...nak, serverId, message }, "0.0.0.0"), 0), {
    type: "refusal",
    xid: 7,
    server: serverId,
    reason: message,
  });
});

Deno.test("leaseOf() reads all options, and derives the prefix from the class if there is no mask", () => {
  const offeredOptions = {
    routers: ["10.5.0.1"],
    routes: [{ address: "10.8.0.0", prefix: 16, gateway: "10.5.0.9" }],
    dns: ["10.5.0.1", "10.5.0.2"],
    hostname: "node-a",
    mtu: 1400,
  };
  const times = { renewAtMs: 1_801_000, rebindAtMs: 3_151_000, expiresAtMs: 3_601_000 };
  assert.deepEqual(leaseOf(reply({ ...ACK, ...offeredOptions, domain: "cluster.test" }), 1_000), {
    unused: ["DHCPv4 router 10.5.0.1"],
    ...OFFERED,
    prefix: 24,
    ...offeredOptions,
    domains: ["cluster.test"],
    ...times,
  });
  const absolute = leaseOf(reply({ ...ACK, hostname: "a.b.", domain: "b.test. c.test" }), 0);
  assert.deepEqual([absolute?.hostname, absolute?.domains], ["a.b", ["b.test", "c.test"]]);
  const { prefix: _, ...bare } = ACK;
  assert.equal(leaseOf(reply(bare), 0)?.prefix, 8);
  assert.equal(leaseOf(reply(bare, "192.168.0.9"), 0)?.prefix, 24);
});

Deno.test("leaseOf() assumes a lease of 30 minutes if the server sends no lease time", () => {
  const { leaseSeconds: _, ...withoutTime } = ACK;
  const lease = leaseOf(reply(withoutTime), 1_000);
  assert.deepEqual([lease?.renewAtMs, lease?.expiresAtMs], [901_000, 1_801_000]);
});

Deno.test("leaseOf() ignores and reports invalid addresses of routers and name servers", () => {
  const routers = ["0.0.0.0", "10.5.0.1"];
  const lease = leaseOf(reply({ ...ACK, prefix: 0, routers, dns: ["127.0.0.1", "10.5.0.1"] }), 0);
  assert.deepEqual([lease?.prefix, lease?.routers, lease?.dns], [8, ["10.5.0.1"], ["10.5.0.1"]]);
  assert.deepEqual(lease?.faults, [
    "Cannot use 0.0.0.0 as a gateway, DNS server or NTP server",
    "Cannot use 127.0.0.1 as a gateway, DNS server or NTP server",
  ]);
});

Deno.test("networkPlan() adds a default route if the router is 0.0.0.0, and prefers the default routes of other interfaces", () => {
  const local = leaseOf(reply({ ...ACK, routers: ["0.0.0.0"] }), 0)!;
  const routesWith = (...leases: Lease[]) =>
    planned({}, undefined, new Map(leases.map((lease, at) => [at + 2, [lease]]))).plan.routes
      .toSorted((a, b) => a.metric - b.metric)
      .map(({ destination, prefix, index, gateway }) => [destination, prefix, index, gateway]);
  const route = ["0.0.0.0", 0, 2, undefined];
  assert.deepEqual(routesWith(local), [route]);
  assert.deepEqual(routesWith(local, LEASE), [["0.0.0.0", 0, 3, "10.5.0.1"], route]);
});

Deno.test("networkPlan() uses a lease with malformed options, and reports them", () => {
  const leases = new Map([[2, [{ ...LEASE, faults: ["Cannot read DHCP option dns: 5 bytes"] }]]]);
  const { addresses, faults } = planned({}, undefined, leases).plan;
  assert.ok(addresses.some(({ address }) => address === LEASE.address));
  assert.deepEqual(faults, ["eth0: Cannot read DHCP option dns: 5 bytes; ignoring this value"]);
});

Deno.test("Dhcp4Exchange.check() closes its socket when disposed, even if the link cannot send", async () => {
  const closed = Promise.withResolvers<void>();
  const channel: PacketChannel = {
    send() {
      throw new Error("ENETDOWN");
    },
    receive: (signal) =>
      new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason))),
    [Symbol.dispose]: closed.resolve,
  };
  const unused = () => assert.fail();
  const deps = { arpPackets: () => channel, packets: unused, datagrams: unused };
  const exchange = new Dhcp4Exchange(ETH0, deps, {
    nowMs: () => 0,
    log: unused,
    onResponse: unused,
  });
  exchange.check("10.5.0.50", unused)[Symbol.dispose]();
  await closed.promise;
});

/** Returns the log of a client up to its third DHCPDISCOVER. */
async function logWith(respond: (request: DhcpRequest) => DhcpResponse | undefined) {
  const log: string[] = [];
  const third = Promise.withResolvers<void>();
  let nowMs = 0;
  let discovered = 0;
  const client = new DhcpClient(ETH0, {
    // The clock advances by a minute at each call, so every timer has already expired.
    nowMs: () => nowMs += 60_000,
    log: (line) => void log.push(line),
    onLease: () => assert.fail(),
    onUnanswered() {},
    exchange: ({ onResponse }) => ({
      protocol: "DHCPv4",
      send(request) {
        if (request.kind === "discover" && ++discovered === 3) return third.resolve();
        const response = respond(request);
        if (response) queueMicrotask(() => onResponse(response));
      },
      check: () => assert.fail(),
      close() {},
    }),
  });
  client.start();
  await third.promise;
  client.close();
  return log;
}

Deno.test("DhcpClient logs once why a server that offers an address does not assign it", async () => {
  const offering = (response?: Omit<DhcpResponse & { type: "refusal" }, "xid">) =>
    logWith(({ kind, xid }) =>
      kind === "discover" ? { type: "offer", xid, ...OFFERED } : response && { ...response, xid }
    );
  assert.deepEqual(await offering(), [
    "eth0: DHCPv4 server 10.5.0.1 offered 10.5.0.50, but did not acknowledge the request",
  ]);
  const refusal = { type: "refusal", server: OFFERED.server, reason: "in\nuse" } as const;
  assert.deepEqual(await offering(refusal), [
    'eth0: DHCPv4 server 10.5.0.1 refused 10.5.0.50: "in\\nuse"',
  ]);
});
