import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { besidePod, MISSING } from "./testing.ts";

const ENDPOINTS = `
  const at = (ip, port) => ({ subsets: [{ addresses: [{ ip }], ports: [{ port }] }] });
  const origin = { ...pod, limitMs: 300 };
  const adviceOf = ({ remedy }) => remedy?.name ?? "test the proxy";`;

rootTest(
  "explainServiceSilence() tells the proxy from a blocked port and a dead host",
  async () => {
    const found = await besidePod(`
    ${ENDPOINTS}
    using listener = Deno.listen({ hostname: "192.0.2.1", port: 6443 });
    const open = await explainServiceSilence(origin, at("192.0.2.1", 6443));
    nft("chain test { type filter hook input priority 0; tcp dport 6443 drop; };");
    const blocked = await explainServiceSilence(origin, at("192.0.2.1", 6443));
    const off = await explainServiceSilence(origin, at("192.0.2.9", 6443));
    return [open, blocked, off].map(adviceOf);`);
    assert.deepEqual(found, ["test the proxy", "service.openEndpoint", "service.findSilence"]);
  },
  MISSING ?? lacksProgram("nft"),
);

rootTest("explainDnsSilence() blames a firewall only if the server answers pings", async () => {
  const found = await besidePod(`
    ${ENDPOINTS}
    const explain = (ip) => explainDnsSilence(origin, at(ip, 53), "a.local").then(adviceOf);
    const silent = [await explain("192.0.2.1"), await explain("192.0.2.9")];
    const server = start("/usr/sbin/dnsmasq", "-k", "-C", "/dev/null", "--no-resolv", "--pid-file",
      "--user=root", "--local=/local/");
    try {
      for (let i = 0; i < 20 && !await resolve(pod, "192.0.2.1", "a.local"); i++);
      return [...silent, await explain("192.0.2.1")];
    } finally {
      server.kill();
    }`);
  assert.deepEqual(found, ["dns.openPort", "service.findSilence", "test the proxy"]);
}, MISSING ?? lacksProgram("dnsmasq"));
