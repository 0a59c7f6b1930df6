/**
 * Runs the talosctl commands in messages and help texts through the real parser. docs_test.ts does
 * the same for the guides. To only name a command in a message, write it without quotes.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { output } from "$ffi/testing.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { commandsIn, parseFault, stringsIn, VALUE } from "../support/command_parser.ts";

/** Strings that start like a command, but are a sentence or a certificate's name. */
const NOT_COMMANDS = [
  "cmd/talosctl/program.ts: talosctl installs, ",
  "cmd/talosctl/serve/identity.ts: talosctl serve",
];

async function sourceFiles(): Promise<string[]> {
  const listed = await output("git", ["-C", ROOT, "ls-files", "cmd", "lib", "mkimage"]);
  return listed.split("\n").filter((path) => /(?<!_test|testing)\.ts$/.test(path));
}

Deno.test("talosctl accepts every command in the messages and help texts", async () => {
  const faults: string[] = [];
  let count = 0;
  for (const path of await sourceFiles()) {
    const code = await Deno.readTextFile(join(ROOT, path));
    if (!code.includes("talosctl")) continue;
    for (const command of stringsIn(path, code).flatMap(commandsIn)) {
      if (NOT_COMMANDS.some((start) => `${path}: ${command}`.startsWith(start))) continue;
      count++;
      const fault = await parseFault(command);
      if (fault) faults.push(`${path}: ${command.replaceAll(VALUE, "$")}: ${fault}`);
    }
  }
  assert.deepEqual(faults, []);
  assert.ok(count > 200, `found only ${count} commands`);
});
