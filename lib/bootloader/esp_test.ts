import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import {
  applyPlan,
  planConfirm,
  planInstall,
  planRollback,
  planUpgrade,
  readEntries,
} from "./mod.ts";

Deno.test("applyPlan() installs, upgrades, confirms and rolls back a release", async () => {
  await using root = await tempDir("esp-test-");
  const esp = join(root.path, "esp");
  const program = join(root.path, "boot.efi");
  await Deno.writeTextFile(program, "one");
  await applyPlan(esp, planInstall({ version: "v1", options: ["a=1"] }), program);
  await Deno.writeTextFile(program, "two");
  const upgrade = planUpgrade(await readEntries(esp), "a", { version: "v2", options: [] });
  await applyPlan(esp, upgrade, program);
  assert.deepEqual(await names(join(esp, "loader/entries")), ["slot-a.conf", "slot-b+1.conf"]);
  assert.deepEqual(await names(join(esp, "EFI/slots")), ["a.efi", "b.efi"]);
  assert.equal(await Deno.readTextFile(join(esp, "EFI/slots/b.efi")), "two");
  await applyPlan(esp, planConfirm(await readEntries(esp), "b"));
  await applyPlan(esp, planRollback(await readEntries(esp), "b"));
  assert.deepEqual(
    (await readEntries(esp)).map(({ slot, generation, options }) => [slot, generation, options]),
    [["a", 3, ["a=1"]], ["b", 2, []]],
  );
  assert.equal(await Deno.readTextFile(join(esp, "EFI/slots/a.efi")), "one");
});

Deno.test("applyPlan() leaves the slot unchanged when its program cannot be copied", async () => {
  await using esp = await tempDir("esp-test-");
  const program = join(esp.path, "boot.efi");
  await Deno.writeTextFile(program, "one");
  await applyPlan(esp.path, planInstall({ version: "v1", options: [] }), program);
  const upgrade = planUpgrade(await readEntries(esp.path), "b", { version: "v2", options: [] });
  await assert.rejects(
    applyPlan(esp.path, upgrade, join(esp.path, "missing.efi")),
    /Cannot write the release to the EFI system partition/,
  );
  assert.deepEqual(await names(join(esp.path, "loader/entries")), ["slot-a.conf"]);
  assert.deepEqual(await names(join(esp.path, "EFI/slots")), ["a.efi"]);
});

Deno.test("applyPlan() replaces the layers of a slot, and a rollback keeps them in the entry", async () => {
  await using root = await tempDir("esp-test-");
  const esp = join(root.path, "esp");
  const source = join(root.path, "file");
  await Deno.writeTextFile(source, "four");
  const release = (...names: string[]) => ({
    version: "v1",
    options: ["a=1"],
    sectors: { kernel: "1+2", initrd: "3+4" },
    layers: names.map((name) => ({ name, source, sizeBytes: 4 })),
  });
  await applyPlan(esp, planInstall(release("amdgpu", "i915")), source);
  await applyPlan(esp, planUpgrade(await readEntries(esp), "b", release("i915", "xe")), source);
  const files = await names(join(esp, "EFI/slots/a.efi.extra.d"));
  assert.deepEqual(files, ["i915.head", "i915.raw", "xe.head", "xe.raw"]);
  const entry = () => Deno.readTextFile(join(esp, "loader/entries/slot-a+1.conf"));
  const before = await entry();
  assert.match(before, /^initrd=3\+4 \S+\/i915\.head \S+\/i915\.raw \S+\/xe\.head \S+\/xe\.raw$/m);
  await applyPlan(esp, planRollback(await readEntries(esp), "b"));
  assert.equal(
    await entry(),
    before.replace(/^(generation=|version )2$/gm, (_line, key) => `${key}3`),
  );
  await applyPlan(esp, planUpgrade(await readEntries(esp), "b", release()), source);
  assert.deepEqual(await names(join(esp, "EFI/slots")), ["a.efi"]);
});

async function names(directory: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name).sort();
}
