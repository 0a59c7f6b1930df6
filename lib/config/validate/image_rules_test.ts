import assert from "node:assert/strict";
import { PROVIDED_EXTENSIONS } from "$lib/image/mod.ts";
import type { Mode } from "../finding.ts";
import { parseConfig } from "../parse.ts";
import { IMAGE_RULES } from "./image_rules.ts";

function warnings(modules: string[], extensions: string[] = [], mode: Mode = "metal"): string {
  const machine = {
    type: "worker",
    kernel: { modules: modules.map((name) => ({ name })) },
    install: { extensions: extensions.map((image) => ({ image })) },
  };
  const { config } = parseConfig(JSON.stringify({ version: "v1alpha1", machine, cluster: {} }));
  return IMAGE_RULES.flatMap((rule) => [...rule.check(config!, { mode })])
    .map(({ message }) => message).join("\n");
}

Deno.test("IMAGE_RULES name the extension of a module, unless the configuration has it", () => {
  assert.match(warnings(["nfsd"]), /does not include the module "nfsd"; add the nfsd extension to/);
  assert.match(warnings(["mei-me"]), /add the i915 or xe extension to/);
  assert.equal(warnings(["nbd", "nfsd", "mei-me"], ["siderolabs/nfsd:v1", "xe"]), "");
  assert.equal(warnings(["nfsd"], [], "container"), "");
});

Deno.test("IMAGE_RULES name the flavor or the architecture that alone has a module", () => {
  assert.match(warnings(["btrfs"]), /it is only available in the hardened flavor$/);
  assert.match(warnings(["bcm2835_wdt"]), /it is only available in the arm64 image/);
  assert.match(warnings(["uvcvideo"]), /none of the standard images includes the module/);
});

Deno.test("IMAGE_RULES answer for each extension that is not provided", () => {
  assert.match(warnings([], ["mei"]), /part of i915 and xe; use i915 instead/);
  assert.match(warnings([], ["thunderbolt"]), /is already part of the image.*; remove this entry/);
  assert.match(warnings([], ["iscsi"]), /unknown extension "iscsi"; available .*iscsi-tools/);
});

Deno.test("IMAGE_RULES add up the sizes of the selected extensions", () => {
  const tooMany = ["amdgpu", "siderolabs/i915:v1", "xe", "iscsi-tools", "nut-client"];
  assert.match(
    warnings([], tooMany),
    /need about [\d.]+ MB, .* remove one or more of these: amdgpu \(/,
  );
  assert.equal(warnings([], tooMany, "container"), "");
  assert.equal(warnings([], ["amdgpu", "amdgpu:v1", "amd-ucode", "iscsi-tools"]), "");
  assert.equal(warnings([], PROVIDED_EXTENSIONS.filter((name) => name !== "amdgpu")), "");
});
