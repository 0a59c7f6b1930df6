import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";

/** Length of the SHA-256 hash at the end of a snapshot. */
const HASH_BYTES = 32;

/**
 * Verifies a snapshot as it arrives. The last 32 bytes are the SHA-256 hash of the database before
 * them.
 */
export class SnapshotCheck {
  readonly #hash = createHash("sha256");
  #tail: Uint8Array = new Uint8Array(0);
  size = 0;

  /** False for a copy of the database, which consists of whole sectors. */
  get hasHash(): boolean {
    return this.size % 512 === HASH_BYTES;
  }

  push(chunk: Uint8Array): void {
    this.size += chunk.length;
    const bytes = Buffer.concat([this.#tail, chunk]);
    const cut = Math.max(0, bytes.length - HASH_BYTES);
    this.#hash.update(bytes.subarray(0, cut));
    this.#tail = bytes.subarray(cut);
  }

  /** @throws {Error} if the snapshot is invalid */
  requireValid(): void {
    const fault = this.fault();
    if (fault) throw new Error(`Cannot save snapshot: ${fault}`);
  }

  /** Returns why the snapshot is invalid, or undefined if it is valid. */
  fault(): string | undefined {
    if (this.size === 0) return "the node did not send any data";
    if (this.#hash.digest().equals(this.#tail)) return undefined;
    return "checksum mismatch; take a new snapshot";
  }
}
