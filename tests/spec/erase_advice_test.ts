/** Checks that no message advises erasing data without first advising a copy. */
import assert from "node:assert/strict";
import { join } from "node:path";

const ROOT = join(import.meta.dirname ?? ".", "..", "..");
/** Commands and phrases with which a message tells the user to erase something. */
const ERASES =
  /talosctl(\("| )reset|--graceful=false|reset the (machine|node)|wipefs|mkfs\.xfs -f -L|wipe (it|the)\b|install\.wipe to/;
const COPIES = /COPY_VAR|copyDevice\(|talosctl(\("| )copy|etcd snapshot/;
/** Texts that are the help of a command, or report what the user has asked for. */
const EXEMPT = ["cmd/talosctl/commands/lifecycle.ts", "cmd/talosctl/program.ts"];

async function* sources(folder: string): AsyncGenerator<string> {
  for await (const { name, isDirectory } of Deno.readDir(join(ROOT, folder))) {
    if (isDirectory) yield* sources(`${folder}/${name}`);
    else if (/(?<!_test)\.ts$/.test(name)) yield `${folder}/${name}`;
  }
}

Deno.test("each message that advises erasing data advises a copy in the same statement", async () => {
  const found = { withCopy: 0, without: [] as string[] };
  for (const folder of ["cmd", "lib"]) {
    for await (const path of sources(folder)) {
      if (EXEMPT.includes(path)) continue;
      const code = (await Deno.readTextFile(join(ROOT, path)))
        .replace(/\/\*\*[^]*?\*\/|^\s*\/\/.*$/gm, "");
      for (const statement of code.split(/;$/m).filter((one) => ERASES.test(one))) {
        if (COPIES.test(statement)) found.withCopy++;
        else found.without.push(`${path}: ${ERASES.exec(statement)?.[0]}`);
      }
    }
  }
  assert.deepEqual(found.without, []);
  assert.ok(found.withCopy > 10, "the search finds the messages");
});
