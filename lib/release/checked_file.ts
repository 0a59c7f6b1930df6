/** A file that returns only the bytes that it had when its hash was checked. */
import { createHash } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import { BLOCK_BYTES, type Content, readAll, readBlock, reuseBlock } from "./content.ts";

/**
 * A file that was checked. It stays open, so another file that takes its name later is not read.
 */
export class CheckedFile implements Content {
  size = 0;
  /** The state of SHA-256 before each block, and after the last one. */
  readonly #hashes = [createHash("sha256")];
  readonly #times: string;

  private constructor(readonly name: string, private readonly file: Deno.FsFile) {
    this.#times = changeTimes(file);
  }

  /** @throws {Error} if the file has another hash */
  static async check(name: string, file: Deno.FsFile, sha256: string): Promise<CheckedFile> {
    const checked = new CheckedFile(name, file);
    const hash = createHash("sha256");
    for (let block; (block = readBlock(file, checked.size)).length > 0; await setImmediate()) {
      checked.#hashes.push(hash.update(block).copy());
      checked.size += block.length;
      reuseBlock(block);
    }
    if (hash.digest("hex") === sha256) return checked;
    throw new Error(
      `Cannot trust ${name}: its SHA-256 does not match the signed checksum; download it again`,
    );
  }

  /**
   * With `hasDigest`, the receiver verifies the bytes too, so they are hashed only if the times of
   * the file have changed.
   *
   * @throws {Error} if the block has changed
   */
  read(at: number, hasDigest = false): Uint8Array {
    const index = Math.floor(at / BLOCK_BYTES);
    const block = readBlock(this.file, index * BLOCK_BYTES);
    const [before, after] = this.#hashes.slice(index, index + 2);
    const isSame = (hasDigest && changeTimes(this.file) === this.#times) ||
      (after && before!.copy().update(block).digest("hex") === after.copy().digest("hex"));
    if (isSame) return block.subarray(at % BLOCK_BYTES);
    throw new Error(
      `Cannot serve ${this.name}: the file has changed since it was verified; download it ` +
        "again and restart this command",
    );
  }

  async bytes(): Promise<Uint8Array<ArrayBuffer>> {
    return new Uint8Array(readAll(this));
  }
}

function changeTimes(file: Deno.FsFile): string {
  const { mtime, ctime } = file.statSync();
  return `${mtime?.getTime()} ${ctime?.getTime()}`;
}
