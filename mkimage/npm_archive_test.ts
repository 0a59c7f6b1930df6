// @isolated It changes PATH.
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { NPM_ARCHIVE } from "./archives.ts";

/** Downloads a package with an `npm` that runs this shell script. */
async function downloadWith(script: string): Promise<string> {
  await using programs = await tempDir();
  await using target = await tempDir();
  await Deno.writeTextFile(join(programs.path, "npm"), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  Deno.env.set("PATH", programs.path);
  return await NPM_ARCHIVE.download("@scope/name", "1.0.0", target.path);
}

const OUTPUTS = {
  "8.5": '[{"filename":"@scope/name-1.0.0.tgz"}]',
  "9": '[{"filename":"scope-name-1.0.0.tgz"}]',
  "12": '{"@scope/name":{"filename":"scope-name-1.0.0.tgz"}}',
};

for (const [version, output] of Object.entries(OUTPUTS)) {
  Deno.test(`NPM_ARCHIVE.download() returns the file that npm ${version} writes`, async () => {
    const file = await downloadWith(`echo content > scope-name-1.0.0.tgz; echo '${output}'`);
    assert.equal(file, "scope-name-1.0.0.tgz");
  });
}

Deno.test("NPM_ARCHIVE.download() fails when npm writes no file", async () => {
  await assert.rejects(downloadWith(`echo '${OUTPUTS[9]}'`), /npm did not download anything/);
});
