/** Small signed releases for tests. */
import { createHash, generateKeyPairSync, sign } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { CHECKSUMS, releaseFileNames, SIGNATURES } from "./folder.ts";

/** Adds files to a folder, and signs all that it has with a new key. Returns the key as PEM. */
export async function signedFolder(
  directory: string,
  files: Readonly<Record<string, string | Uint8Array>> = {},
): Promise<string> {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const key = publicKey.export({ type: "spki", format: "pem" }).toString();
  await Deno.mkdir(directory, { recursive: true });
  for (const [name, content] of Object.entries({ ...files, "signing.pub": key })) {
    await writeFile(join(directory, name), content);
  }
  let list = "";
  for (const name of await releaseFileNames(directory)) {
    const hash = createHash("sha256").update(await Deno.readFile(join(directory, name)));
    list += `${hash.digest("hex")}  ${name}\n`;
  }
  await writeFile(join(directory, CHECKSUMS), list);
  const signature = sign(null, new TextEncoder().encode(list), privateKey);
  await writeFile(join(directory, SIGNATURES[0]), signature);
  return key;
}
