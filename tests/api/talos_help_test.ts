/**
 * Compares our talosctl with the help of that of Talos 1.12, which makes no connections for this.
 */
import assert from "node:assert/strict";
import { output, rootTest } from "$ffi/testing.ts";
import { kebab } from "$lib/cli/mod.ts";
import { locate } from "$lib/cli/program.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import { explain } from "../../cmd/talosctl/unsupported.ts";
import { installClient, PROGRAM } from "./talos_client.ts";

const QUIET = { out() {}, err() {} };
const program = talosctl(QUIET, denoHost({}, QUIET));

/** Short forms that had another meaning here first. Their long forms work or are explained. */
const TAKEN = [
  "containers -c",
  "image: alias images",
  "logs -c",
  "netstat -o",
  "restart -c",
  "stats -c",
  "time -c",
];

/** Yields what a command and those below it have in 1.12, and ours neither has nor explains. */
async function* gaps(path: readonly string[]): AsyncGenerator<string> {
  const help = await output("unshare", ["--net", PROGRAM, ...path, "--help"]);
  const { command, inherited, path: ourPath, aliases } = await locate(program, path);
  const name = ourPath.slice(1).join(" ");
  for (const alias of /^Aliases:\n +(.*)/m.exec(help)?.[1]?.split(", ") ?? []) {
    if (![ourPath.at(-1), ...aliases].includes(alias)) yield `${name}: alias ${alias}`;
  }
  const flags = Object.entries({ ...inherited, ...command.flags });
  for (const [, short, long, type] of help.matchAll(/^ {2}(?:-(\w),| {3}) --([\w-]+)( \S)?/gm)) {
    if (long === "help" || !command.run) continue;
    const [, ours] = flags.find(([key]) => kebab(key) === long) ?? [];
    if (ours ? (ours.kind === "bool") !== !type : !explain(name, `--${long}`)) {
      yield `${name} --${long}`;
    }
    if (!short || ours?.short === short) continue;
    const isTaken = flags.some(([, flag]) => flag.short === short);
    if (isTaken || !explain(name, `-${short}`)) yield `${name} -${short}`;
  }
  const lists = help.slice(help.indexOf("Usage:")).split("\n\n")
    .filter((part) => !/^(Usage|Aliases|Examples|.*Flags):|^\s/.test(part));
  for (const [, child = ""] of lists.join("\n").matchAll(/^ {2}([a-z][\w-]*) /gm)) {
    if (command.children.some(({ names }) => names.includes(child))) yield* gaps([...path, child]);
    else if (child !== "help" && !explain(name, child)) yield `${name} ${child}`;
  }
}

rootTest("talosctl has or explains each command, alias and flag of talosctl 1.12", async () => {
  assert.deepEqual(await Array.fromAsync(gaps([])), TAKEN);
}, await installClient());
