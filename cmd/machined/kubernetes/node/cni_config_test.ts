import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import { withConfigFault } from "./cni_config.ts";

Deno.test("withConfigFault() advises a reboot only if the first file cannot be used", async () => {
  await using directory = await tempDir();
  const problem = { code: "node.noPodNetwork", subject: "", detail: "not ready" } as const;
  const explain = async () => problemText(await withConfigFault(problem, directory.path));
  const write = (name: string, text: string) =>
    Deno.writeTextFile(`${directory.path}/${name}`, text);
  assert.doesNotMatch(await explain(), /reboot/);
  await write("20-old.conf", "{");
  assert.match(await explain(), /20-old\.conf is not valid JSON.*reboot/);
  await write("10-new.conflist", '{"cniVersion": "1.1.0"}');
  assert.doesNotMatch(await explain(), /reboot/);
  await write("10-new.conflist", '{"cniVersion": "1.9.0"}');
  assert.match(await explain(), /unknown cniVersion.*reboot/);
});
