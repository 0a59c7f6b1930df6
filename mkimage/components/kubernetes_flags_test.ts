/** Compares the generated tables of flags with the compiled programs. */
import assert from "node:assert/strict";
import { KUBERNETES_VERSION, programOptions } from "$lib/config/mod.ts";
import { CACHE } from "../paths.ts";
import { areBuilt, buildComponents } from "./build.ts";
import { chooseComponents } from "./catalog.ts";
import { PROGRAMS } from "./kubernetes_module.ts";

async function outputOf(path: string, args: readonly string[]): Promise<string> {
  const { stdout, stderr } = await new Deno.Command(path, { args: [...args] }).output();
  return new TextDecoder().decode(stdout) + new TextDecoder().decode(stderr);
}

for (const program of PROGRAMS) {
  const components = chooseComponents([program]);
  const ignore = !await areBuilt(components, CACHE);
  Deno.test({
    name: `programOptions() has the flags of the real ${program}` +
      (ignore ? " (needs deno task components)" : ""),
    ignore,
    async fn() {
      const { path } = (await buildComponents(components, CACHE, () => {}))[0]!.programs[0]!;
      const help = await outputOf(path, ["--help"]);
      const listed = new Set(
        [...help.matchAll(/^ +(?:-\w, )?--([\w-]+)(?= |$)/gm)]
          .map(([, name = ""]) => name.replaceAll("_", "-")),
      );
      const { known } = programOptions(program, KUBERNETES_VERSION).flags;
      assert.deepEqual([...listed.difference(known)], []);
      // The help leaves out deprecated flags. An unknown flag stops each program at once.
      const unknown: string[] = [];
      for (const name of known.difference(listed)) {
        const output = await outputOf(path, [`--${name}=1`, "--no-such-flag"]);
        if (output.includes(`unknown flag: --${name}`)) unknown.push(name);
      }
      assert.deepEqual(unknown, []);
    },
  });
}
