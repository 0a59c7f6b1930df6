/** The signed list of the files of a release. `sha256sum` and `openssl` can check it, too. */
import { join } from "node:path";
import { CHECKSUMS, releaseFileNames, SIGNATURES } from "$lib/release/mod.ts";
import { hashFile } from "../files.ts";
import { signWith } from "../keys.ts";

/** Lists the files in `directory`, and signs the list with the keys at these paths. */
export async function writeChecksums(
  directory: string,
  key: string,
  previousKey?: string,
): Promise<void> {
  let text = "";
  for (const name of await releaseFileNames(directory)) {
    text += `${(await hashFile(join(directory, name))).sha256}  ${name}\n`;
  }
  const bytes = new TextEncoder().encode(text);
  await Deno.writeFile(join(directory, CHECKSUMS), bytes);
  for (const [name, path] of [[SIGNATURES[0], key], [SIGNATURES[1], previousKey]] as const) {
    if (path) await Deno.writeFile(join(directory, name), await signWith(path, bytes));
  }
}
