/** User data may be compressed, and in base64 where a platform accepts only text. */
import { Buffer } from "node:buffer";
import { promisify } from "node:util";
import { gunzip } from "node:zlib";
import { MAX_CONFIG_BYTES } from "$lib/config/yaml.ts";
import { decode } from "./values.ts";

/**
 * Maximum number of encodings to remove. A platform can add base64 to the user's gzip in base64.
 */
const MAX_LAYERS = 3;

/**
 * Removes gzip and base64. A mapping in YAML is never taken for base64, because it has a colon.
 *
 * @throws {SyntaxError} if compressed data is damaged or too large
 */
export async function unpack(data: Uint8Array): Promise<Uint8Array> {
  let bytes = data;
  for (let layer = 0; layer < MAX_LAYERS; layer++) {
    if (bytes[0] === 0x1f && bytes[1] === 0x8b) bytes = await decompress(bytes);
    else if (/^[A-Za-z\d+/=\r\n\t ]+$/.test(decode(bytes))) {
      bytes = Buffer.from(decode(bytes), "base64");
    } else break;
  }
  return bytes;
}

async function decompress(bytes: Uint8Array): Promise<Uint8Array> {
  try {
    return await promisify(gunzip)(bytes, { maxOutputLength: MAX_CONFIG_BYTES });
  } catch (cause) {
    throw new SyntaxError(
      `Cannot decompress the data: it is corrupt or larger than ${MAX_CONFIG_BYTES >> 20} MiB`,
      { cause },
    );
  }
}

/**
 * Returns the configuration in user data.
 *
 * @throws {SyntaxError} if there is none
 */
export async function configIn(userData: Uint8Array | undefined): Promise<Uint8Array> {
  const bytes = await unpack(userData ?? new Uint8Array());
  const text = decode(bytes);
  if (text === "") throw new SyntaxError("the machine has no user data");
  if (text.startsWith("#cloud-config")) {
    throw new SyntaxError("the user data is a cloud-init file, not a machine configuration");
  }
  return bytes;
}
