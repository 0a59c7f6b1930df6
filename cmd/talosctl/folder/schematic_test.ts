import assert from "node:assert/strict";
import { parseSchematic } from "./schematic.ts";

function withExtensions(...names: string[]) {
  const officialExtensions = names.map((name) => `siderolabs/${name}`);
  const customization = { systemExtensions: { officialExtensions } };
  return parseSchematic("s.yaml", JSON.stringify({ customization }));
}

Deno.test("parseSchematic() selects only provided extensions, and answers for each name", () => {
  const { install, notes, warnings } = withExtensions(
    ...["thunderbolt", "intel-ucode", "iscsi-tools", "nvme-cli", "drbd", "brand-new"],
  );
  assert.deepEqual(install, { extensions: [{ image: "iscsi-tools" }] });
  assert.deepEqual(
    notes.join("\n").match(/\S+ extension is (already part of the image|available)/g),
    [
      "thunderbolt extension is already part of the image",
      "intel-ucode extension is already part of the image",
      "iscsi-tools extension is available",
    ],
  );
  assert.match(
    warnings.join("\n"),
    /nvme-cli .* you can create it.*\n.*drbd extension is not supported.*\n.*unknown/,
  );
});

Deno.test("parseSchematic() names the storage extensions that the schematic doesn't select", () => {
  const hinted = (...names: string[]) =>
    withExtensions(...names).notes.join("\n").match(/(?<=add the extension )\S+/g);
  assert.deepEqual(hinted("iscsi-tools"), ["lvm2", "util-linux-tools"]);
  assert.deepEqual(hinted("iscsi-tools", "util-linux-tools"), ["lvm2"]);
  assert.equal(hinted("lvm2", "util-linux-tools"), null);
});

Deno.test("parseSchematic() takes mei from i915, unless the schematic has xe", () => {
  assert.deepEqual(withExtensions("mei").install.extensions, [{ image: "i915" }]);
  assert.deepEqual(withExtensions("mei", "xe").install.extensions, [{ image: "xe" }]);
});

Deno.test("parseSchematic() warns about each part that it does not use", () => {
  const { warnings } = parseSchematic(
    "s.yaml",
    "overlay: {name: rock64}\ncustomization: {meta: [{key: 10}], secureboot: {}, future: 1}",
  );
  assert.deepEqual(warnings.map((line) => /\S+(?= is ignored: \w)/.exec(line)?.[0]), [
    "overlay",
    "customization.meta",
    "customization.future",
  ]);
});

Deno.test("parseSchematic() refuses typing mistakes, which would remove extensions", () => {
  assert.throws(() => withExtensions("iscsi-tool"), /did you mean "iscsi-tools"/);
  for (
    const [text, error] of [
      ["customization: {systemExtentions: {}}", /did you mean "systemExtensions"/],
      ["customization: {systemExtensions: [siderolabs/i915]}", /expected a mapping/],
      ["customization: {extraKernelArgs: quiet}", /extraKernelArgs: expected a list/],
      ["customization: {officialExtensions: [siderolabs/i915]}", /belongs in/],
    ] as const
  ) {
    assert.throws(() => parseSchematic("s.yaml", text), error);
  }
});

Deno.test("parseSchematic() leaves out kernel arguments that remove one, and warns once", () => {
  const customization = { extraKernelArgs: ["-selinux", "quiet", "-init_on_free"] };
  const { install, warnings } = parseSchematic("s.yaml", JSON.stringify({ customization }));
  assert.deepEqual(install, { extraKernelArgs: ["quiet"] });
  assert.match(warnings.join("\n"), /^s\.yaml: .* not removed: -selinux -init_on_free$/);
});
