/** Tests that `sync` never reports success after a change that breaks the user's application. */
// @size long
import assert from "node:assert/strict";
import { sharedShop } from "./_shop.ts";
import { containerTest } from "./containers.ts";
import { HARMFUL_RUNS, refuseRestricted, runHarmful, SCHEDULER_PROFILE } from "./harmful_runs.ts";

const LONG = { size: "long" } as const;
const onShop = sharedShop();

for (const row of HARMFUL_RUNS.toSorted((a, b) => (a.masters ?? 1) - (b.masters ?? 1))) {
  const test = onShop((shop) => runHarmful(shop, row), row.masters);
  containerTest(`sync does not keep ${row.title}`, test, LONG);
}

containerTest(
  "a refusal by admission reaches only one API server",
  onShop(refuseRestricted, 3),
  LONG,
);

containerTest(
  "patch rolls back the only one of three API servers that gives pods no tokens",
  onShop(async (shop) => {
    const extraArgs = { "disable-admission-plugins": "ServiceAccount" };
    const patch = JSON.stringify({ cluster: { apiServer: { extraArgs } } });
    const { ip } = shop.cluster.node("test-master-2");
    const text = await shop.operator.expect(1, "-n", ip, "patch", "mc", "-p", patch);
    assert.match(text, /rolled back: .*new pods do not get a service account token/);
    await shop.operator.sync();
    await shop.works();
  }, 3),
  LONG,
);

containerTest(
  "sync doesn't spread a killed rollout's harmful change, and prints repair commands",
  onShop(async (shop) => {
    using _file = shop.operator.write("control-plane/row.yaml", SCHEDULER_PROFILE);
    // If the first control plane keeps the lease, it rolls back by itself, and no harm is left.
    const { operator } = shop;
    const kills = operator.kills;
    for (let attempt = 0; attempt < 3 && operator.kills === kills; attempt++) {
      await operator.run(["sync", "--yes"], 0, /undoing the rollout/);
    }
    assert.equal(operator.kills, kills + 1);
    const { end, steps, commands, text } = await shop.sync();
    assert.equal(end, "stopped", text);
    assert.deepEqual(steps.filter(({ state }) => state !== "notStarted"), []);
    await shop.follow(commands);
    await shop.works();
  }, 3),
  LONG,
);
