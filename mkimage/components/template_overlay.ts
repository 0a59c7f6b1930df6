/**
 * Lets Go's linker remove unused methods. It keeps all exported ones if a program looks up a method
 * by a name that is not constant, as text/template does. The overlay gives it a fixed list.
 */
import { join } from "node:path";
import { type GoTool, run } from "../tools.ts";

/**
 * Enough for the start of `containerd --help`, which nobody runs on a node. The other templates of
 * containerd use only fields and functions.
 */
const METHODS = [
  ...["Names", "VisibleCategories", "VisibleCommands", "VisibleFlagCategories", "VisibleFlags"],
];

const LOOKUP = "ptr.MethodByName(fieldName)";

/** The code that replaces the lookup. */
export const FIXED_LOOKUP = `func() reflect.Value { switch fieldName { ${
  METHODS.map((name) => `case "${name}": return ptr.MethodByName("${name}"); `).join("")
}}; return reflect.Value{} }()`;

/**
 * Writes the overlay into `directory`, and returns the arguments of `go build` that use it.
 *
 * @throws {Error} if this Go has other code
 */
export async function templateOverlay(go: GoTool, directory: string): Promise<string[]> {
  const root = await run(go.path, ["env", "GOROOT"], { env: { GOTOOLCHAIN: "local" } });
  const original = join(root.trim(), "src/text/template/exec.go");
  const text = await Deno.readTextFile(original);
  if (!text.includes(LOOKUP)) throw new Error(`Cannot change ${original}: it has no ${LOOKUP}`);
  const changed = join(directory, "exec.go");
  const overlay = join(directory, "overlay.json");
  await Deno.mkdir(directory);
  await Deno.writeTextFile(changed, text.replace(LOOKUP, FIXED_LOOKUP));
  await Deno.writeTextFile(overlay, JSON.stringify({ Replace: { [original]: changed } }));
  return ["-overlay", overlay];
}
