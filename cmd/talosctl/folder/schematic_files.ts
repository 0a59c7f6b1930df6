/** Reads the schematics that the nodes of a folder name with `schematicId: "@FILE"`. */
import { dirname, isAbsolute, join, resolve } from "node:path";
import { statIfPresent } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ClusterFile, FolderNode } from "./cluster_file.ts";
import { templateData } from "./render.ts";
import { parseSchematic, type Schematic } from "./schematic.ts";
import type { PlainFile } from "./sops.ts";
import { renderTemplate, type TemplateContext } from "./template.ts";

/** The usual name. Many folders have such a file, and only the hash of it in `schematicId`. */
const USUAL_NAME = "schematic.yaml";

export interface Schematics {
  /** @throws {Error} that names the file. Its message can contain secrets. */
  of(node: FolderNode): Schematic | undefined;
  readonly warnings: readonly string[];
  readonly notes: readonly string[];
}

/** Does not throw for a bad schematic, because commands that render no node have to work. */
export async function readSchematics(
  readFile: (path: string) => Promise<PlainFile>,
  folder: ClusterFile,
  templates: TemplateContext,
): Promise<Schematics> {
  const texts = new Map<string, Promise<string>>();
  const read = async (path: string, node: FolderNode): Promise<Schematic> => {
    if (!texts.has(path)) texts.set(path, readSchematicText(readFile, path, templates));
    const text = await texts.get(path)!;
    try {
      const data = templateData(folder, node);
      const plain = path.endsWith(".tpl") ? renderTemplate(text, data, templates) : text;
      return parseSchematic(path, plain);
    } catch (cause) {
      throw new Error(`${path}: ${messageOf(cause)}`, { cause });
    }
  };
  const schematics = new Map<string, Schematic>();
  const errors = new Map<string, unknown>();
  for (const node of folder.nodes.filter(({ schematicId }) => schematicId.startsWith("@"))) {
    const name = node.schematicId.slice(1);
    const path = isAbsolute(name) ? name : join(dirname(folder.path), name);
    await read(path, node).then(
      (schematic) => schematics.set(node.host, schematic),
      (error) => errors.set(node.host, error),
    );
  }
  const used = [...schematics.values()];
  const unused = await unusedSchematicWarnings(folder, [...texts.keys()]);
  return {
    of(node) {
      if (errors.has(node.host)) throw errors.get(node.host);
      return schematics.get(node.host);
    },
    warnings: [...new Set(used.flatMap(({ warnings }) => warnings)), ...unused],
    notes: [...new Set(used.flatMap(({ notes }) => notes))],
  };
}

async function readSchematicText(
  readFile: (path: string) => Promise<PlainFile>,
  path: string,
  { secrets }: TemplateContext,
): Promise<string> {
  // Otherwise a typing mistake would remove all extensions from the nodes.
  if (!await statIfPresent(path)) {
    throw new Error(`Cannot find "${path}": check the path in schematicId`);
  }
  if (path.endsWith(".tpl")) return await Deno.readTextFile(path);
  const { text, hidden, isEncrypted } = await readFile(path);
  if (isEncrypted) return "{}";
  for (const value of hidden) secrets.hide(value);
  return text;
}

/** Says how to use a `schematic.yaml` that no node names, and what the nodes would get from it. */
async function unusedSchematicWarnings(
  folder: ClusterFile,
  usedPaths: readonly string[],
): Promise<string[]> {
  const path = join(dirname(folder.path), USUAL_NAME);
  const isUsed = usedPaths.some((used) => resolve(used) === resolve(path));
  if (isUsed || !await statIfPresent(path)) return [];
  const advice = `${path} is ignored: to use its extensions and extraKernelArgs, ` +
    `set schematicId: "@${USUAL_NAME}" in ${folder.path}`;
  try {
    const { warnings, notes } = parseSchematic(path, await Deno.readTextFile(path));
    return [advice, ...notes, ...warnings];
  } catch {
    // The user sees the error once a node names the file.
    return [advice];
  }
}
