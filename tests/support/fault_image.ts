/** The fault image: the built image with the programs of faults/node.ts. */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { alteredImage } from "./altered_image.ts";
import { DIST } from "./node.ts";

/**
 * Returns the options to start a machine from the fault image. `path` is the socket for
 * `FaultSerialPort`.
 */
export async function faultMachine(path: string): Promise<{ image: string; args: string[] }> {
  const chardev = ["-chardev", `socket,id=fault,path=${path},server=on,wait=off`];
  const image = await alteredImage(join(DIST, "faults"), { program: await faultProgram() });
  return { image, args: [...chardev, "-serial", "chardev:fault"] };
}

/** Returns the bundle of faults/node.ts, with the compiled faults/forker.c embedded as base64. */
async function faultProgram(): Promise<string> {
  await using work = await tempDir("fault-image-");
  const forker = join(work.path, "forker");
  const node = join(work.path, "node.js");
  await run("gcc", ["-static", "-O2", "-s", "-o", forker, "tests/support/faults/forker.c"], {
    cwd: ROOT,
  });
  await run(Deno.execPath(), [
    ...["bundle", "--quiet", "-o", node, "tests/support/faults/node.ts"],
  ], { cwd: ROOT });
  const base64 = Buffer.from(await Deno.readFile(forker)).toString("base64");
  return `globalThis.FORKER=${JSON.stringify(base64)};\n${await Deno.readTextFile(node)}`;
}
