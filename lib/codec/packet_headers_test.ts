import assert from "node:assert/strict";
import { runFilter } from "./bpf_filter.ts";
import { packetHeaders } from "./packet_headers.ts";

const CONTENT = "73".repeat(60);
const MACS = "00".repeat(12);
const tcp = (port: string) => `c000${port}${"00".repeat(8)}5018ffffabcd0000`;
const udp = (port: string) => `c000${port}0044abcd`;
const ipv4 = (protocol: string, fragment = "0000") =>
  `450000000000${fragment}40${protocol}0000${"0a".repeat(8)}`;
const ipv6 = (protocol: string) => `600000000000${protocol}40${"fd".repeat(32)}`;

function cut(headers: string, hasEthernet = true): string {
  return packetHeaders(Uint8Array.fromHex(headers + CONTENT), hasEthernet).toHex();
}

Deno.test("packetHeaders() removes the content and its checksum", () => {
  const packets = {
    tcp: `0800${ipv4("06")}${tcp("0050")}`,
    "tcp over IPv6": `86dd${ipv6("06")}${tcp("0050")}`,
    "tcp to the port of DNS, in a VLAN": `810000070800${ipv4("06")}${tcp("0035")}`,
    vxlan: `0800${ipv4("11")}${udp("12b5")}`,
    "an ICMP error": `0800${ipv4("01")}0303abcd00000000`,
    "an ICMPv6 error": `86dd${ipv6("3a")}0104abcd00000000`,
    "a later fragment": `0800${ipv4("11", "00b9")}`,
    "IP in IP": `0800${ipv4("04")}`,
    "an extension header": `86dd${ipv6("2c")}`,
    mpls: "8847",
  };
  for (const [name, headers] of Object.entries(packets)) {
    assert.equal(cut(MACS + headers), MACS + headers.replace("abcd", "0000"), name);
  }
  assert.equal(cut(ipv4("06") + tcp("0050"), false).length / 2, 40);
});

Deno.test("packetHeaders() keeps ARP, DNS and neighbour discovery whole", () => {
  for (const headers of ["0806", `0800${ipv4("11")}${udp("0035")}`, `86dd${ipv6("3a")}8700abcd`]) {
    assert.equal(cut(MACS + headers), MACS + headers + CONTENT);
  }
});

Deno.test("runFilter() selects a port of TCP over IPv4, and rejects a cut packet", () => {
  const program = [
    [0x28, 0, 0, 12],
    [0x15, 0, 8, 0x800],
    [0x30, 0, 0, 23],
    [0x15, 0, 6, 6],
    [0x28, 0, 0, 20],
    [0x45, 4, 0, 0x1fff],
    [0xb1, 0, 0, 14],
    [0x48, 0, 0, 16],
    [0x15, 0, 1, 80],
    [0x06, 0, 0, 262_144],
    [0x06, 0, 0, 0],
  ].map(([op = 0, jt = 0, jf = 0, k = 0]) => ({ op, jt, jf, k }));
  const run = (rest: string) => runFilter(program, Uint8Array.fromHex(`${MACS}0800${rest}`), 99);
  assert.equal(run(ipv4("06") + tcp("0050")), 262_144);
  assert.equal(run(ipv4("06") + tcp("0051")), 0);
  assert.equal(run(ipv4("11") + udp("0050")), 0);
  assert.equal(run(ipv4("06")), 0);
});

Deno.test("runFilter() computes with the length, the memory and both registers", () => {
  const run = (...rows: number[][]) =>
    runFilter(rows.map(([op = 0, k = 0]) => ({ op, jt: 0, jf: 0, k })), new Uint8Array(), 99);
  // (99 - 9) is stored, loaded to X, and added to 90 * 2.
  assert.equal(run([0x80], [0x14, 9], [0x02, 3], [0x61, 3], [0x24, 2], [0x0c], [0x16]), 270);
  assert.equal(run([0x80], [0x3c], [0x06, 1]), 0);
});
