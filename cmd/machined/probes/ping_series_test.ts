import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import type { PathQuality } from "./ping_series.ts";
import { besidePod, MISSING } from "./testing.ts";

const MISSING_NFT = MISSING ?? lacksProgram("nft");
const MEASURE = 'await measurePath("192.0.2.2", pod.signal) ?? null';

/** Measures the way to the other namespace, with these rules in one chain of this one. */
function measureWith(hook: string, rules: string): Promise<PathQuality | null> {
  return besidePod(`
    nft("chain test { type filter hook ${hook} priority 0; ${rules}; };");
    return ${MEASURE};`);
}

rootTest(
  "measurePath() loses nothing on a good link, and returns no result for silence",
  async () => {
    const [good, silent, noRoute] = await besidePod<(PathQuality | null)[]>(`
    const others = ["192.0.2.9", "198.51.100.1"].map((to) => measurePath(to, pod.signal));
    return [${MEASURE}, ...await Promise.all(others)];`);
    assert.deepEqual([good, silent, noRoute], [{ sent: 20, lost: 0, delayMs: 0 }, null, null]);
  },
  MISSING,
);

for (const [hook, type] of [["input", "echo-reply"], ["output", "echo-request"]] as const) {
  rootTest(`measurePath() counts the packets that the ${hook} filter drops`, async () => {
    const quality = await measureWith(hook, `icmp type ${type} numgen inc mod 10 < 3 drop`);
    assert.equal(quality?.lost, 6);
  }, MISSING_NFT);
}

rootTest("measurePath() does not count a firewall's rate limit for new pings as loss", async () => {
  const rules = "ct state established accept; " +
    "icmp type echo-request limit rate 5/second burst 1 packets accept; " +
    "icmp type echo-request drop";
  assert.equal((await measureWith("output", rules))?.lost, 0);
}, MISSING_NFT);

/** At this rate, each ping of 50 bytes delays the next ones by 50 ms. */
const SLOW_QDISC = "tbf rate 8kbit burst 60 limit 10000";

/** Returns why this host cannot slow a link down, if it cannot. */
function lacksSlowLinks(): string | undefined {
  const args = ["--net", "sh", "-c", `tc qdisc add dev lo root ${SLOW_QDISC}`];
  const { success } = new Deno.Command("unshare", { args }).outputSync();
  return success ? undefined : "this kernel has no sch_tbf";
}

rootTest("measurePath() measures the delay of a slow link", async () => {
  const quality = await besidePod<PathQuality>(`
    await ping(pod, "192.0.2.1", 68);
    run("tc qdisc add dev host root ${SLOW_QDISC}");
    return ${MEASURE};`);
  assert.ok(quality.delayMs >= 100, JSON.stringify(quality));
}, MISSING ?? lacksProgram("tc") ?? lacksSlowLinks());
