/**
 * LUKS2 volumes compatible with cryptsetup: AES-XTS, and keys derived with PBKDF2. The kernel's
 * device mapper encrypts the data.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { luksLabel } from "$lib/luks/mod.ts";
 *
 * assert(luksLabel(new Uint8Array(32768)) === undefined);
 * ```
 *
 * @module
 */
export { type Header, HEADER_BYTES, luksLabel, readHeader } from "./header.ts";
export {
  cryptParameters,
  DATA_OFFSET,
  dataBytes,
  formatLuks,
  type Key,
  markFormatted,
  needsFilesystem,
  openLuks,
  type OpenVolume,
  syncKeys,
  unsupportedEncryption,
  WrongKeyError,
} from "./volume.ts";
