/** Compares the generated tables of flags, feature gates and plugins with the compiled programs. */
import assert from "node:assert/strict";
import { KUBERNETES_VERSION, programOptions } from "$lib/config/mod.ts";
import { checkArguments } from "$lib/config/validate/program_rules.ts";
import { CACHE } from "../paths.ts";
import { areBuilt, buildComponents } from "./build.ts";
import { chooseComponents } from "./catalog.ts";
import { PROGRAMS } from "./kubernetes_module.ts";

async function outputOf(path: string, args: readonly string[]): Promise<string> {
  const { stdout, stderr } = await new Deno.Command(path, { args: [...args] }).output();
  return new TextDecoder().decode(stdout) + new TextDecoder().decode(stderr);
}

/** Returns the values that a help text lists for the flags that take a list of names. */
function listedValues(help: string): Record<string, string[]> {
  const namesAfter = (label: string) =>
    new RegExp(`${label} ([\\w, -]+)`).exec(help)?.[1]?.split(", ") ?? [];
  const gates = [...help.matchAll(/^ +([\w:]+)=true\|false \(.*default=(\w+)\)$/gm)];
  return {
    "feature-gates": gates.map(([, name, value]) => `${name}=${value}`),
    "disable-admission-plugins": namesAfter("Comma-delimited list of admission plugins:"),
    "controllers": namesAfter("All controllers:"),
    "tls-cipher-suites": [...namesAfter("Preferred values:"), ...namesAfter("Insecure values:")],
  };
}

for (const program of PROGRAMS) {
  const components = chooseComponents([program]);
  const ignore = !await areBuilt(components, CACHE);
  Deno.test({
    name: `programOptions() has the flags, gates and plugins of the real ${program}` +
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

      const values = listedValues(help);
      assert.ok(values["feature-gates"]!.length > 100);
      for (const [flag, entries] of Object.entries(values)) {
        assert.equal(entries.length > 0, listed.has(flag), flag);
        if (entries.length === 0) continue;
        const checked = checkArguments(program, { [flag]: entries.join() }, []);
        assert.deepEqual([...checked.unknown, ...checked.obsolete].map((one) => one.message), []);
      }
    },
  });
}
