/**
 * Tests that CoreDNS spreads over the nodes, and that rollouts wait no longer than needed. Each
 * test continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { DNS_PODS, dnsNodes, untilDnsIsSpread } from "./_dns.ts";
import { Shop, WORKERS, workload } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";
import { refuseRestricted } from "./harmful_runs.ts";

const LONG = { size: "long" } as const;
const [FIRST, SECOND] = WORKERS;

/** Its probe needs 20 seconds to fail, so a run has to watch it for 25. */
const PROBED = workload("probed", {
  pod: { nodeName: FIRST },
  container: {
    readinessProbe: { exec: { command: ["true"] }, periodSeconds: 5, timeoutSeconds: 5 },
  },
});
const AGENT = workload("agent", {
  kind: "DaemonSet",
  pod: { volumes: [{ name: "key", hostPath: { path: "/var/agent.key", type: "File" } }] },
  container: { volumeMounts: [{ name: "key", mountPath: "/key" }] },
});

let shop: Shop;
let probedSinceMs = 0;

Deno.test.afterAll(() => shop?.[Symbol.asyncDispose]());

/** Puts both pods of CoreDNS on one node. */
async function crowdDns(node: string): Promise<void> {
  const { kubectl, names } = shop.cluster;
  await kubectl.print(["cordon", ...names.filter((name) => name !== node)]);
  await kubectl.print(["delete", ...DNS_PODS, "--wait=false"]);
  await eventually(async () => assert.deepEqual(await dnsNodes(shop.cluster), [node, node]));
}

containerTest("CoreDNS runs on two nodes after sync --new, and again after a drain", async () => {
  shop = await Shop.start({ blank: true, masters: 1, workers: 2 });
  await shop.apply([PROBED]);
  await shop.untilReady([PROBED]);
  probedSinceMs = performance.now();
  await untilDnsIsSpread(shop.cluster);
  await crowdDns("test-master-1");
  await shop.cluster.kubectl.print(["uncordon", ...WORKERS]);
  await untilDnsIsSpread(shop.cluster);
}, { ...LONG, startsMachine: true });

containerTest("a sysctl watches the pods once, and prints a line every ten seconds", async () => {
  // A trial requires only the pods that have been ready for two minutes.
  await systemClock.sleep(Math.max(0, probedSinceMs + 120_000 - performance.now()));
  const sysctls = { "net.ipv4.tcp_syn_retries": "5" };
  shop.operator.write(`node/${FIRST}/sysctl.yaml`, { machine: { sysctls } });
  const { end, text } = await shop.sync();
  assert.equal(end, "done", text);
  const lines = await shop.operator.lastLines();
  const watch = lines.find((line) => line.text.includes("pods stay ready for at least 22s"));
  const watchedSeconds = lines.at(-1)!.second - (watch?.second ?? NaN);
  assert.ok(watchedSeconds >= 24.5 && watchedSeconds < 40, `${watchedSeconds} s`);
  const pauses = lines.slice(1).map(({ second }, at) => second - lines[at]!.second);
  assert.ok(Math.max(...pauses) < 10, pauses.join());
}, LONG);

containerTest("a reboot stops early at a missing host path, and reports the cause", async () => {
  const { cluster } = shop;
  const key = (worker: string) => `${cluster.path(worker, "var")}/agent.key`;
  for (const worker of WORKERS) await Deno.writeTextFile(key(worker), "");
  await using _agent = await shop.apply([AGENT]);
  await shop.untilReady([AGENT]);
  await Deno.remove(key(SECOND));
  const nodes = [SECOND, FIRST].map((worker) => cluster.node(worker).ip).join();
  const { end, cause, steps, text } = await shop.run("-n", nodes, "reboot", "--timeout", "5m");
  assert.equal(end, "stopped", text);
  assert.match(cause, /found a new problem: DaemonSet shop\/agent .*hostPath type check failed/);
  assert.equal(steps[1]?.state, "notStarted");
}, LONG);

containerTest(
  "a recovery moves CoreDNS from a lost node, and names what does not work",
  async () => {
    const { cluster, operator } = shop;
    await crowdDns(FIRST);
    await cluster.kill(FIRST);
    await eventually(async () => assert.deepEqual(await dnsNodes(cluster), []));
    await cluster.kubectl.print(["uncordon", "test-master-1", SECOND]);
    const text = await operator.expect(0, "etcd", "recover", "--force", "--yes");
    assert.match(
      text,
      /^Currently failing[^]*Deployment shop\/probed has 0 of 1[^]*problems listed above remain/m,
    );
    await untilDnsIsSpread(cluster);
    await cluster.start(FIRST);
    await eventually(() => shop.works([PROBED]));
  },
  LONG,
);

containerTest(
  "sync undoes a change to the restricted Pod Security level",
  () => refuseRestricted(shop),
  LONG,
);
