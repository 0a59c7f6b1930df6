import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { loadOwnModules } from "./own_modules.ts";

Deno.test("loadOwnModules() enforces signatures after the last module, also if one is refused", async () => {
  await using directory = await tempDir();
  const sigEnforce = `${directory.path}/sig_enforce`;
  const events: string[] = [];
  const deps = {
    cmdline: KernelCmdline.parse("b.size=2 modprobe.blacklist=c"),
    async loadModule(path: string, parameters: string) {
      if (path === "/a.ko") throw new Error("no such device");
      events.push(`${path} ${parameters} with ${await Deno.readTextFile(sigEnforce)}`);
      return true;
    },
    log: (line: string) => void events.push(line),
    sigEnforce,
  };
  await assert.rejects(loadOwnModules([], deps), /Cannot block unsigned kernel modules/);
  await Deno.writeTextFile(sigEnforce, "N");
  await loadOwnModules(["/a.ko", "/b.ko", "/c.ko"], deps);
  assert.deepEqual(events, ["cannot load kernel module a: no such device", "/b.ko size=2 with N"]);
  assert.equal(await Deno.readTextFile(sigEnforce), "Y");
});
