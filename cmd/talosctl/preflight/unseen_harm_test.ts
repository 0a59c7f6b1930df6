import assert from "node:assert/strict";
import { testState } from "$lib/rollout/testing.ts";
import type { Check } from "./change.ts";
import { runCheck, workerConfig } from "./testing.ts";
import { checkContainerd, checkRemovedAddresses } from "./unseen_harm.ts";

/** Returns the warnings for nodes with these values of `machine`, before and after a change. */
async function warnings(check: Check, ...changes: [before: object, after?: object][]) {
  const nodes = changes.map(([before, after], index) => ({
    state: testState(`n${index + 1}`),
    before: workerConfig(before),
    after: after && workerConfig(after),
  }));
  return (await runCheck(check, nodes)).warnings;
}

function eth0(settings: object): object {
  return { network: { interfaces: [{ interface: "eth0", ...settings }] } };
}

Deno.test("checkRemovedAddresses() names an address that no node keeps", async () => {
  const old = eth0({ vip: { ip: "10.0.0.100" } });
  const moved = eth0({ vip: { ip: "10.0.0.110" } });
  assert.match(
    (await warnings(checkRemovedAddresses, [old, moved], [old, moved])).join(),
    /^[^,]* 10\.0\.0\.100 from n1, n2; /,
  );
  assert.deepEqual(await warnings(checkRemovedAddresses, [old, moved], [old]), []);
  const second = eth0({ addresses: ["10.0.0.1/24", "10.0.0.80/24"] });
  const lines = await warnings(checkRemovedAddresses, [
    second,
    eth0({ addresses: ["10.0.0.1/16"] }),
  ]);
  assert.deepEqual(lines.map((line) => /address (\S+)/.exec(line)?.[1]), ["10.0.0.80"]);
});

Deno.test("checkContainerd() names the nodes with new containerd settings", async () => {
  const file = (path: string, content: string) => ({ files: [{ path, content }] });
  const settings = "/var/cri/conf.d/ports.toml";
  const lines = await warnings(
    checkContainerd,
    [file("/var/notes", "1"), file("/var/notes", "2")],
    [file(settings, "a = 1"), file(settings, "a = 2")],
    [file(settings, "a = 1"), file(settings, "a = 1")],
  );
  assert.match(lines.join(), /^the new containerd settings on n2 only /);
});
