import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { testState } from "../testing/states.ts";
import { unseenHarmWarnings } from "./unseen_harm.ts";

/** Returns the warnings for nodes with these values of `machine`, before and after a run. */
function warnings(...changes: [before: object, after?: object][]): string[] {
  const config = (machine?: object) => machine && { machine, cluster: {} } as MachineConfig;
  return unseenHarmWarnings(changes.map(([before, after], index) => (
    { state: testState(`n${index + 1}`), before: config(before), after: config(after) }
  )));
}

function eth0(settings: object): object {
  return { network: { interfaces: [{ interface: "eth0", ...settings }] } };
}

Deno.test("unseenHarmWarnings() names an address that no node keeps", () => {
  const old = eth0({ vip: { ip: "10.0.0.100" } });
  const moved = eth0({ vip: { ip: "10.0.0.110" } });
  assert.match(warnings([old, moved], [old, moved]).join(), /^[^,]* 10\.0\.0\.100 .* of n1, n2; /);
  assert.deepEqual(warnings([old, moved], [old]), []);
  const second = eth0({ addresses: ["10.0.0.1/24", "10.0.0.80/24"] });
  const lines = warnings([second, eth0({ addresses: ["10.0.0.1/16"] })]);
  assert.deepEqual(lines.map((line) => /address (\S+)/.exec(line)?.[1]), ["10.0.0.80"]);
});

Deno.test("unseenHarmWarnings() names the nodes with new settings of containerd", () => {
  const file = (path: string, content: string) => ({ files: [{ path, content }] });
  const settings = "/var/cri/conf.d/ports.toml";
  const lines = warnings(
    [file("/var/notes", "1"), file("/var/notes", "2")],
    [file(settings, "a = 1"), file(settings, "a = 2")],
    [file(settings, "a = 1"), file(settings, "a = 1")],
  );
  assert.match(lines.join(), /^only new pods get the new settings of containerd on n2, so /);
});
