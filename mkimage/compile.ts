/**
 * Builds the programs: bundles, and talosctl as one file. That file is compiled if possible, and
 * otherwise portable.
 *
 * @module
 */
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { parseOptions } from "$lib/cli/mod.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { buildStamp, bundleNode, bundleTalosctl } from "./bundle.ts";
import { compileTalosctl, findCompiler } from "./compiler.ts";
import { writePortable } from "./executables.ts";
import { readLock } from "./lock.ts";
import { TARGETS } from "./packages.ts";
import { CACHE, DIST, ROOT } from "./paths.ts";
import { sizeText } from "./output.ts";
import { answerHelp } from "./task_help.ts";

answerHelp();
const { values } = parseOptions({
  args: Deno.args,
  options: {
    only: { type: "string" },
    tag: { type: "string" },
    output: { type: "string", default: DIST },
    /** Create portable files for all platforms. */
    all: { type: "boolean", default: false },
  },
});

if (values.only !== undefined && !["node", "talosctl"].includes(values.only)) {
  say(`Cannot compile "${values.only}": --only must be node or talosctl`);
  Deno.exit(1);
}

const lock = await readLock();
const stamp = await buildStamp(values.tag);
await Deno.mkdir(values.output, { recursive: true });

if (values.only !== "talosctl") {
  for (const file of await bundleNode(join(values.output, "node"), stamp)) await report(file);
}

const work = await Deno.makeTempDir({ prefix: "mkimage-compile-" });
try {
  if (values.only !== "node") await makeTalosctl();
} finally {
  await Deno.remove(work, { recursive: true });
}

async function makeTalosctl(): Promise<void> {
  const script = join(values.output, "talosctl.js");
  await bundleTalosctl(script, stamp);
  await report(script);
  const native = join(values.output, "talosctl");
  const isCompiled = await makeCompiled(script, native);
  for (const target of TARGETS) {
    const own = target.os === "linux" && target.arch === HOST_ARCH.name;
    if (own ? isCompiled : !values.all) continue;
    const output = own ? native : `${native}-${target.os}-${target.arch}`;
    const options = { script, tag: stamp.tag, lock, cache: CACHE };
    await report(await writePortable(target, output, options));
  }
}

/** Compiles a program. If that is not possible, it says why and returns false. */
async function makeCompiled(script: string, output: string): Promise<boolean> {
  const compiled = join(work, "talosctl");
  try {
    await compileTalosctl(await findCompiler(lock, CACHE, work), script, compiled);
  } catch (error) {
    say(`Cannot compile talosctl, so using a portable build instead: ${messageOf(error)}`);
    return false;
  }
  await writeAtomically(output, await Deno.readFile(compiled), 0o755);
  await report(output);
  return true;
}

async function report(path: string): Promise<void> {
  const { size } = await Deno.stat(path);
  say(`${path.replace(ROOT + "/", "")}  ${sizeText(size)}`);
}

function say(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(line + "\n"));
}
