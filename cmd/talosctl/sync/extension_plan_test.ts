import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { Rendered } from "../folder/mod.ts";
import { type ExtensionFacts, planExtensions, reinstallEffects } from "./extension_plan.ts";

const IMAGE = "example.com:5000/installer:v0.5.0@sha256:0123";
const CURRENT = { builtIn: ["intel-ucode"], added: [], available: ["i915", "xe"] };

function config(...names: string[]): MachineConfig {
  const install = { image: IMAGE, extensions: names.map((image) => ({ image })) };
  return { machine: { install } } as unknown as MachineConfig;
}

function facts(named: string[], version: string, more: Partial<ExtensionFacts> = {}) {
  return {
    extensions: CURRENT,
    running: config(),
    wanted: { config: config(...named) } as Rendered,
    release: { version, slot: "A", state: "permanent", message: "", bootId: "" } as const,
    ...more,
  };
}

Deno.test("planExtensions() adds and removes in one step, and leaves built-in extensions alone", () => {
  const extensions = { ...CURRENT, added: ["xe"] };
  const { change } = planExtensions(
    facts(["i915", "intel-ucode"], "v0.5.0", { extensions }),
    undefined,
  );
  assert.equal(change?.summary, "add the extension i915, and remove the extension xe");
});

Deno.test("reinstallEffects() keeps the running release when a pool has upgraded the node", () => {
  const { wanted } = facts(["i915"], "v0.5.3");
  assert.ok(reinstallEffects(wanted, "v0.5.0")[0]?.startsWith(`reinstalls ${IMAGE} and`));
  assert.equal(
    reinstallEffects(wanted, "v0.5.3")[0],
    "reinstalls example.com:5000/installer:v0.5.3 and rolls back if the health checks fail",
  );
});

Deno.test("planExtensions() has no step if the planned upgrade adds the extensions", () => {
  const node = facts(["i915"], "v0.5.0", { running: config("i915") });
  assert.equal(planExtensions(node, "v0.5.1").change, undefined);
  assert.equal(planExtensions(node, "v0.5.0").change?.summary, "add the extension i915");
});

Deno.test("planExtensions() warns if an upgrade may drop an extension of a build of one's own", () => {
  const extensions = { ...CURRENT, builtIn: ["iscsi-tools", "qemu-guest-agent"] };
  const { upgradeWarnings } = planExtensions(facts([], "v0.5.0", { extensions }), "v0.6.0");
  assert.match(
    upgradeWarnings!.join("\n"),
    /^the extension iscsi-tools .* the node will lose it.*$/,
  );
});

Deno.test("planExtensions() has no step for a container, or for a name that no release has", () => {
  const extensions = { ...CURRENT, available: [] };
  const container = facts(["i915"], "", { extensions, release: undefined });
  const { pending, ...rest } = planExtensions(container, undefined);
  assert.match(pending!.join(), /^cannot install the extension i915: containers/);
  assert.deepEqual(rest, {});
  const foreign = planExtensions(facts(["gvisor"], "v0.5.0"), undefined);
  assert.match(foreign.pending!.join(), /^cannot install the extension gvisor/);
});

Deno.test("planExtensions() warns at each step that installs extensions that don't fit", () => {
  const names = ["amdgpu", "i915", "xe"];
  const extensions = { ...CURRENT, available: names };
  const { change } = planExtensions(facts(names, "v0.5.0", { extensions }), undefined);
  assert.match(change!.warnings.join(), /need about .* amdgpu .* i915 .* xe/);
  const configured = facts(names, "v0.5.0", { extensions, running: config(...names) });
  assert.match(planExtensions(configured, "v0.6.0").upgradeWarnings!.join(), /need about/);
  // The node's release has no amdgpu, so it takes no space.
  assert.deepEqual(planExtensions(facts(names, "v0.5.0"), undefined).change?.warnings, []);
});
