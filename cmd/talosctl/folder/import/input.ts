/** Reads the files that the command line of `gen cluster --import` names. */
import { join } from "node:path";
import { UsageError } from "$lib/cli/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Host } from "../../host.ts";
import { namesIn } from "../mod.ts";
import { parseSchematic } from "../schematic.ts";
import { type PlainFile, readPlain } from "../sops.ts";
import type { GivenSchematic } from "./installer.ts";

/** Reads machine configurations. A directory stands for the YAML files in it. */
export async function readMachineFiles(host: Host, paths: readonly string[]): Promise<PlainFile[]> {
  if (paths.some((path) => path.startsWith("https://"))) {
    throw new UsageError(
      "--import only takes files; the cluster name and endpoint are read from them",
    );
  }
  const files: PlainFile[] = [];
  for (const path of paths) {
    const isDirectory = (await statIfPresent(path))?.isDirectory;
    const found = isDirectory ? await yamlFilesIn(path) : [path];
    for (const file of found) files.push(await readPlain(host, file));
  }
  return files;
}

async function yamlFilesIn(directory: string): Promise<string[]> {
  const names = (await namesIn(directory)).filter((name) => /\.ya?ml$/.test(name));
  if (names.length === 0) {
    throw new Error(`Cannot import "${directory}": it does not contain any .yaml files`);
  }
  return names.map((name) => join(directory, name));
}

/** Reads a value of `--schematic`, which is `FILE` or `ID=FILE`. */
export async function readGivenSchematic(host: Host, value: string): Promise<GivenSchematic> {
  const [, idPrefix = "", path = value] = /^([0-9a-f]+)=(.+)$/.exec(value) ?? [];
  const { text } = await readPlain(host, path);
  try {
    return { idPrefix, schematic: parseSchematic(path, text) };
  } catch (cause) {
    throw new Error(`Cannot use the schematic "${path}": ${messageOf(cause)}`, { cause });
  }
}
