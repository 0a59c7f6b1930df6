import assert from "node:assert/strict";
import { join } from "node:path";
import {
  ACCEPTED,
  ACCEPTED_IF_HARDENED,
  compareConfig,
  withKernelTable,
} from "../../mkimage/kspp.ts";
import { DIST, ROOT } from "../../mkimage/paths.ts";
import { noImage } from "./built.ts";

const reason = await noImage();
const test = (name: string, fn: () => Promise<void>) =>
  Deno.test({ name: reason ? `${name} (${reason})` : name, ignore: reason !== undefined, fn });

test("compareConfig() returns exactly the kernel options in ACCEPTED as unmet", async () => {
  const config = await Deno.readTextFile(join(DIST, "kernel-config-amd64"));
  const unmet = compareConfig(config).filter(({ result }) => result === "not met");
  const { flavor } = JSON.parse(await Deno.readTextFile(join(DIST, "manifest.json")));
  const accepted = flavor === "hardened" ? ACCEPTED_IF_HARDENED : ACCEPTED;
  assert.deepEqual(unmet.map(({ option }) => option).sort(), [...accepted].sort());
});

test("docs/hardened.md contains the current table of kernel options (run mkimage security)", async () => {
  const document = await Deno.readTextFile(join(ROOT, "docs", "hardened.md"));
  assert.equal(document, await withKernelTable(document, DIST));
});
