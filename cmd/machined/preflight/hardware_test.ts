import assert from "node:assert/strict";
import { type Documents, fileWith } from "$lib/config/documents/testing.ts";
import { parseConfig } from "$lib/config/mod.ts";
import type { SelectableDisk } from "../disk/disk_specs.ts";
import { installDiskWarnings, unnamedCardWarnings } from "./hardware.ts";

function fileOf(...documents: Documents) {
  const text = fileWith({ machine: { install: { disk: "/dev/sdz" } }, cluster: {} }, documents);
  return { text, config: parseConfig(text).config! };
}

Deno.test("unnamedCardWarnings() names the connected cards that link documents leave out", () => {
  const links = [0, 1, 2].map((i) => ({
    name: `eth${i}`,
    altNames: [`eno${i}`],
    hardwareAddr: "",
    linkState: i < 2,
  }));
  const warned = (...documents: Documents) =>
    unnamedCardWarnings(fileOf(...documents), links).join().match(/eth\d/g) ?? [];
  assert.deepEqual(warned(), []);
  assert.deepEqual(warned(["DHCPv4", { name: "eno0" }]), ["eth1"]);
  assert.deepEqual(warned(["Bond", { name: "bond0", links: ["eno0", "eth1"] }]), []);
});

Deno.test("installDiskWarnings() names the size of a small disk, and the recommended one", async () => {
  const warnings = (size: number) =>
    installDiskWarnings(
      fileOf().config,
      () => Promise.resolve([{ dev_path: "/dev/sdz", size } as SelectableDisk]),
    );
  assert.match((await warnings(2 ** 30)).join(), /sdz is only 1 GB.* 10 GB/);
  assert.deepEqual(await warnings(10e9), []);
});
