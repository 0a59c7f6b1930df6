import assert from "node:assert/strict";
import { DHCP6_TYPE, type Dhcp6Message, type Dhcp6Options } from "$lib/codec/mod.ts";
import { dhcp6Message, dhcp6Response } from "./dhcp6.ts";
import type { DhcpMessage } from "./dhcp_state.ts";

const MAC = "52:54:00:12:34:56";
const DUID = Uint8Array.of(0, 3, 0, 1, 0x52, 0x54, 0, 0x12, 0x34, 0x56);
const SERVER = Uint8Array.of(0, 4, 0xab);
const ADDRESS = "fd05::50";
const OFFERED = { address: ADDRESS, server: "00:04:ab" };
const IDENTITY = {
  id: 0x00123456,
  renewSeconds: 100,
  rebindSeconds: 160,
  address: { address: ADDRESS, preferredSeconds: 200, validSeconds: 300 },
};

function message(type: number, options: Dhcp6Options = {}): Dhcp6Message {
  return { type, xid: 7, options: { clientId: DUID, serverId: SERVER, ...options } };
}

const REQUESTS: { request: DhcpMessage; type: number; server?: boolean; address?: boolean }[] = [
  { request: { kind: "discover" }, type: DHCP6_TYPE.SOLICIT },
  {
    request: { kind: "request", ...OFFERED },
    type: DHCP6_TYPE.REQUEST,
    server: true,
    address: true,
  },
  { request: { kind: "renew", ...OFFERED }, type: DHCP6_TYPE.RENEW, server: true, address: true },
  { request: { kind: "rebind", address: ADDRESS }, type: DHCP6_TYPE.REBIND, address: true },
  { request: { kind: "reboot", address: ADDRESS }, type: DHCP6_TYPE.REBIND, address: true },
  {
    request: { kind: "decline", ...OFFERED },
    type: DHCP6_TYPE.DECLINE,
    server: true,
    address: true,
  },
  {
    request: { kind: "release", ...OFFERED },
    type: DHCP6_TYPE.RELEASE,
    server: true,
    address: true,
  },
];
for (const { request, type, server = false, address = false } of REQUESTS) {
  Deno.test(`dhcp6Message() builds "${request.kind}" as in RFC 8415`, () => {
    const sent = dhcp6Message({ ...request, xid: 7, secs: 3 }, MAC);
    assert.deepEqual([sent.type, sent.xid], [type, 7]);
    const { clientId, serverId, identity, elapsed, requested } = sent.options;
    assert.deepEqual([clientId, serverId], [DUID, server ? SERVER : undefined]);
    assert.deepEqual([identity?.id, identity?.address?.address], [
      ...[IDENTITY.id, address ? ADDRESS : undefined],
    ]);
    assert.deepEqual([elapsed, requested], [300, [23, 24, 56, 31, 39]]);
  });
}

Deno.test("dhcp6Response() reads offers and leases with DNS servers and domains", () => {
  const offer = message(DHCP6_TYPE.ADVERTISE, { identity: IDENTITY });
  assert.deepEqual(dhcp6Response(offer, MAC, 0), { type: "offer", xid: 7, ...OFFERED });
  const fields = { dns: ["fd05::1", "64:ff9b::808:808"], domains: ["a.test", "b.test"] };
  const dns = ["fe80::1", ...fields.dns];
  const grant = message(DHCP6_TYPE.REPLY, { identity: IDENTITY, ...fields, dns });
  assert.deepEqual(dhcp6Response(grant, MAC, 1_000), {
    type: "grant",
    xid: 7,
    lease: {
      ...OFFERED,
      prefix: 128,
      routers: [],
      routes: [],
      ...fields,
      renewAtMs: 101_000,
      rebindAtMs: 161_000,
      expiresAtMs: 301_000,
      faults: ["Cannot use fe80::1 as a DNS server"],
    },
  });
});

Deno.test("dhcp6Response() derives T1 and T2 from the preferred lifetime if the server sends 0", () => {
  const identity = { ...IDENTITY, renewSeconds: 0, rebindSeconds: 0 };
  const response = dhcp6Response(message(DHCP6_TYPE.REPLY, { identity }), MAC, 0);
  assert.equal(response?.type, "grant");
  if (response?.type !== "grant") return;
  assert.deepEqual([response.lease.renewAtMs, response.lease.rebindAtMs], [100_000, 160_000]);
  const forever = 0xffffffff;
  const address = { address: ADDRESS, preferredSeconds: forever, validSeconds: forever };
  const endless = { ...identity, address };
  const lasting = dhcp6Response(message(DHCP6_TYPE.REPLY, { identity: endless }), MAC, 0);
  assert.equal(lasting?.type === "grant" && lasting.lease.renewAtMs, Infinity);
});

Deno.test("dhcp6Response() treats an error status, or an expired, invalid or missing address as a refusal", () => {
  const refusal = { type: "refusal", xid: 7, server: "00:04:ab" };
  const { address, ...bare } = IDENTITY;
  const REFUSALS: Dhcp6Options[] = [
    {},
    { status: 4, identity: IDENTITY },
    { identity: bare },
    { identity: { ...bare, status: 2 } },
    { identity: { ...bare, address: { ...address, validSeconds: 0 } } },
    ...["::1", "fe80::1", "ff02::1", "::"].map((it) => ({
      identity: { ...bare, address: { ...address, address: it } },
    })),
  ];
  for (const options of REFUSALS) {
    assert.deepEqual(dhcp6Response(message(DHCP6_TYPE.REPLY, options), MAC, 0), refusal);
    assert.equal(dhcp6Response(message(DHCP6_TYPE.ADVERTISE, options), MAC, 0), undefined);
  }
});

Deno.test("dhcp6Response() recognizes the status NoBinding", () => {
  const { address: _, ...bare } = IDENTITY;
  const identity = { ...bare, status: 3 };
  assert.deepEqual(dhcp6Response(message(DHCP6_TYPE.REPLY, { identity }), MAC, 0), {
    type: "forgotten",
    xid: 7,
    server: "00:04:ab",
  });
});

Deno.test("dhcp6Response() ignores messages for other clients and without server ID", () => {
  const fields = { identity: IDENTITY };
  const IGNORED = [
    message(DHCP6_TYPE.REPLY, { ...fields, clientId: DUID.slice(1) }),
    message(DHCP6_TYPE.REPLY, { identity: { ...IDENTITY, id: 1 } }),
    message(DHCP6_TYPE.SOLICIT, fields),
    { type: DHCP6_TYPE.REPLY, xid: 7, options: { ...fields, clientId: DUID } },
    { type: DHCP6_TYPE.REPLY, xid: 7, options: { ...fields, serverId: SERVER } },
  ];
  for (const one of IGNORED) assert.equal(dhcp6Response(one, MAC, 0), undefined);
});
