import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { besidePod, MISSING } from "./testing.ts";

rootTest("connects() and ping() send from the namespace of a pod", async () => {
  const found = await besidePod(`
    using listener = Deno.listen({ hostname: "192.0.2.1", port: 443 });
    const tcp = [await connects(pod, "192.0.2.1", 443), await connects(pod, "192.0.2.1", 444)];
    const from = (await listener.accept()).remoteAddr.hostname;
    const noRoute = await connects(pod, "198.51.100.1", 443);
    run("ip link set host mtu 1200");
    const pings = [];
    for (const bytes of [68, 1500, 1501]) pings.push(await ping(pod, "192.0.2.1", bytes));
    return { tcp, from, noRoute, pings };`);
  assert.deepEqual(found, {
    tcp: [true, false],
    from: "192.0.2.2",
    noRoute: false,
    pings: ["answered", "lost", "refused"],
  });
}, MISSING);

rootTest("resolve() tells a known name, an unknown one and a silent server apart", async () => {
  const found = await besidePod(`
    const server = start("/usr/sbin/dnsmasq", "-k", "-C", "/dev/null", "--no-resolv", "--pid-file",
      "--user=root", "--local=/local/", "--host-record=known.local,10.96.0.1");
    try {
      let known;
      for (let i = 0; i < 20 && !known; i++) known = await resolve(pod, "192.0.2.1", "known.local");
      const unknown = await resolve(pod, "192.0.2.1", "other.local");
      const silent = await resolve(pod, "192.0.2.9", "known.local");
      return [known.answers, known.status, unknown.answers, unknown.status, silent ?? "none"];
    } finally {
      server.kill();
    }`);
  assert.deepEqual(found, [1, "NOERROR", 0, "NXDOMAIN", "none"]);
}, MISSING ?? lacksProgram("dnsmasq"));

rootTest("flannelPeers() reads the other nodes from the tables of the tunnel", async () => {
  const found = await besidePod(`
    const before = await flannelPeers();
    run("ip link add flannel.1 up type vxlan id 1 dstport 4789 nolearning");
    run("ip neighbor add 10.244.1.0 lladdr 02:00:00:00:00:01 dev flannel.1 nud permanent");
    run("bridge fdb add 02:00:00:00:00:01 dev flannel.1 dst 192.0.2.16 self permanent");
    run("ip neighbor add 192.0.2.7 lladdr 02:00:00:00:00:01 dev host nud permanent");
    return [before, await flannelPeers()];`);
  assert.deepEqual(found, [[], [{ address: "10.244.1.0", host: "192.0.2.16" }]]);
}, MISSING ?? lacksProgram("bridge"));

rootTest("persistently() gets an answer although four packets in turn are lost", async () => {
  const found = await besidePod(`
    nft("chain input { type filter hook input priority 0; " +
      "icmp type echo-request numgen inc mod 30 < 4 drop; };");
    const isAnswered = async () => await ping({ ...pod, limitMs: 200 }, "192.0.2.1", 68) === "answered";
    return await persistently(isAnswered);`);
  assert.equal(found, true);
}, MISSING ?? lacksProgram("nft"));
