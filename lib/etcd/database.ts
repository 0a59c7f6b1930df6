/** Reads and checks a database of etcd, which is a file of B+ trees in the format of bbolt. */
import { Buffer } from "node:buffer";
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { HISTORY_PREFIX } from "./history.ts";

const MAGIC = 0xed0cdaed;
/** Size of the header of a page, of each of its elements, and of the header of a bucket. */
const HEADER = 16;
const PAGE_TYPE = { branch: 1, leaf: 2 } as const;
const IS_BUCKET = 1;
/** Offsets in the first two pages, which describe the last two transactions. */
const META = {
  magic: 16,
  pageSize: 24,
  root: 32,
  pages: 56,
  id: 64,
  checksum: 72,
  end: 80,
} as const;
/** The buckets that a snapshot must have. A restore fails without them. */
const BUCKETS = ["key", "meta", "members", "members_removed"];
/** Limits the depth of the search. It is far more than the height of any real tree. */
const MAX_DEPTH = 64;

type File = Pick<Deno.FsFile, "seekSync" | "readSync">;

class Damage extends Error {}

/**
 * Returns the revision of the newest key, or what is wrong. It finds missing pages, and pages of
 * another transaction that do not fit. Values have no checksums.
 */
export function checkDatabase(file: File, size: number): { revision: bigint } | { fault: string } {
  try {
    const database = new Database(file, size);
    const buckets = new Map<string, Buffer | undefined>();
    for (const { key, value, isBucket } of database.entries(database.root)) {
      let last;
      for (const entry of isBucket ? database.bucketEntries(value) : []) last = entry.key;
      buckets.set(key.toString(), last);
    }
    const missing = BUCKETS.find((name) => !buckets.has(name));
    if (missing) throw new Damage(`bucket "${missing}" is missing`);
    return { revision: buckets.get("key")?.readBigUint64BE() ?? 1n };
  } catch (error) {
    if (error instanceof Damage) return { fault: error.message };
    if (error instanceof RangeError) return { fault: "an entry is outside of its page" };
    throw error;
  }
}

/**
 * Returns the revision of the newest key. It reads only the few pages that lead to that key.
 *
 * @throws {Error} if one of these pages is damaged
 */
export function newestRevision(file: File, size: number): bigint {
  const database = new Database(file, size);
  const entries = database.bucketEntries(database.bucket("key"), { onlyLast: true });
  return entries.next().value?.key.readBigUint64BE() ?? 1n;
}

/**
 * Returns the oldest minor version of etcd that can open a database, such as `3.7`. Returns
 * undefined before etcd 3.6, which didn't record it.
 *
 * @throws {Error} if the pages that lead to it are damaged
 */
export function storageVersion(file: File, size: number): string | undefined {
  const database = new Database(file, size);
  const entries = database.bucketEntries(database.bucket("meta"));
  const entry = entries.find(({ key }) => key.toString() === "storageVersion");
  return entry?.value.toString().match(/^\d+\.\d+/)?.[0];
}

/** What a database holds at its newest revision. */
export interface DatabaseContents {
  readonly revision: bigint;
  /** For each key, the revision of its last change. A restore keeps these. */
  readonly keys: ReadonlyMap<string, bigint>;
  /** The values of the keys that record the history of the cluster. */
  readonly history: ReadonlyMap<string, string>;
  /** See `storageVersion()`. */
  readonly storageVersion?: string | undefined;
}

/** A revision has 17 bytes. One more marks a deletion (etcd, server/storage/mvcc/revision.go). */
const REVISION_BYTES = 17;
/** Numbers of the fields of a stored key (etcd, api/mvccpb/kv.proto). */
const FIELD = { key: 1, value: 5 } as const;

/** Reads all keys of a database that has passed `checkDatabase()`. */
export function readContents(file: File, size: number): DatabaseContents {
  const database = new Database(file, size);
  const keys = new Map<string, bigint>();
  const history = new Map<string, string>();
  let revision = 1n;
  for (const entry of database.bucketEntries(database.bucket("key"))) {
    revision = entry.key.readBigUint64BE();
    const name = textField(entry.value, FIELD.key);
    // A restore raises the revision with an empty entry.
    if (name === "") continue;
    if (entry.key.length > REVISION_BYTES) {
      keys.delete(name);
      history.delete(name);
      continue;
    }
    keys.set(name, revision);
    if (name.startsWith(HISTORY_PREFIX)) history.set(name, textField(entry.value, FIELD.value));
  }
  return { revision, keys, history, storageVersion: storageVersion(file, size) };
}

/** Returns a field of a Protobuf message as text, or an empty string if it is missing. */
function textField(message: Uint8Array, wanted: number): string {
  const reader = new BinaryReader(message);
  while (reader.pos < reader.len) {
    const [number, type] = reader.tag();
    if (number === wanted) return new TextDecoder().decode(reader.bytes());
    reader.skip(type);
  }
  return "";
}

interface Entry {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly isBucket: boolean;
}

/** What the parent of a page says about its keys: at least `from`, and less than `to`. */
interface Bounds {
  readonly from?: Buffer | undefined;
  readonly to?: Buffer | undefined;
  readonly depth: number;
  /** Whether to skip all entries but the last. */
  readonly onlyLast?: boolean | undefined;
}

class Database {
  readonly root: number;
  readonly #pageSize: number;
  /** Whether each page has been reached. */
  readonly #used: Uint8Array;

  constructor(readonly file: File, readonly size: number) {
    const first = this.#meta(0);
    this.#pageSize = first?.readUint32LE(META.pageSize) ?? 4096;
    const [meta] = [first, this.#meta(this.#pageSize)].filter((one) => one !== undefined)
      .toSorted((a, b) => numberAt(b, META.id) - numberAt(a, META.id));
    if (!meta) throw new Damage("the file is not an etcd database");
    const pages = numberAt(meta, META.pages);
    if (pages * this.#pageSize > size) {
      throw new Damage(`the file is truncated after ${size} of ${pages * this.#pageSize} bytes`);
    }
    this.root = numberAt(meta, META.root);
    this.#used = new Uint8Array(pages).fill(1, 0, 2);
  }

  /** Returns the entries of the tree that starts at a page, in their order. */
  entries(id: number, bounds: Bounds = { depth: 0 }): Generator<Entry, undefined> {
    return this.#entriesIn(this.#page(id), `page ${id}`, bounds);
  }

  /** Returns the value of a bucket, for `bucketEntries()`. */
  bucket(name: string): Buffer {
    for (const { key, value, isBucket } of this.entries(this.root)) {
      if (isBucket && key.toString() === name) return value;
    }
    throw new Damage(`bucket "${name}" is missing`);
  }

  /** Yields the entries of a bucket. A small bucket has its only page inside its value. */
  bucketEntries(bucket: Buffer, { onlyLast = false } = {}): Generator<Entry, undefined> {
    const root = numberAt(bucket, 0);
    const bounds = { depth: 0, onlyLast };
    if (root !== 0) return this.entries(root, bounds);
    return this.#entriesIn(bucket.subarray(HEADER), "a bucket", bounds);
  }

  *#entriesIn(page: Buffer, name: string, bounds: Bounds): Generator<Entry, undefined> {
    const { from, to, depth, onlyLast } = bounds;
    const type = page.readUint16LE(8);
    const count = page.readUint16LE(10);
    const isLeaf = type === PAGE_TYPE.leaf;
    if (!isLeaf && (type !== PAGE_TYPE.branch || count === 0) || depth > MAX_DEPTH) {
      throw new Damage(`${name} is not a valid tree page`);
    }
    const elements = Array.from({ length: count }, (_, i) => elementOf(page, i, isLeaf));
    for (const [i, { child, ...entry }] of elements.entries()) {
      if (onlyLast && i < count - 1) continue;
      const { key } = entry;
      const next = elements[i + 1]?.key ?? to;
      if (from && key.compare(from) < 0 || next && key.compare(next) >= 0) {
        throw new Damage(`the keys in ${name} are out of order`);
      }
      if (isLeaf) yield entry;
      else yield* this.entries(child, { from: key, to: next, depth: depth + 1, onlyLast });
    }
  }

  /** Reads a page with those that continue it. */
  #page(id: number): Buffer {
    if (id >= this.#used.length) throw new Damage(`page ${id} is missing`);
    const page = this.#read(id * this.#pageSize, this.#pageSize);
    const end = id + 1 + page.readUint32LE(12);
    if (numberAt(page, 0) !== id || end > this.#used.length) {
      throw new Damage(`page ${id} has an invalid header`);
    }
    if (this.#used.subarray(id, end).includes(1)) throw new Damage(`page ${id} is used twice`);
    this.#used.fill(1, id, end);
    return end === id + 1 ? page : this.#read(id * this.#pageSize, (end - id) * this.#pageSize);
  }

  /**
   * Returns a valid description of a transaction. Like bbolt, the caller ignores an invalid one.
   */
  #meta(offset: number): Buffer | undefined {
    if (offset + META.end > this.size) return undefined;
    const meta = this.#read(offset, META.end);
    const isValid = meta.readUint32LE(META.magic) === MAGIC &&
      meta.readBigUint64LE(META.checksum) === fnv1a(meta.subarray(META.magic, META.checksum));
    return isValid ? meta : undefined;
  }

  #read(offset: number, length: number): Buffer {
    const bytes = Buffer.alloc(length);
    this.file.seekSync(offset, Deno.SeekMode.Start);
    for (let done = 0; done < length;) {
      const count = this.file.readSync(bytes.subarray(done));
      if (!count) throw new Damage("the file shrank during the check");
      done += count;
    }
    return bytes;
  }
}

/** @throws {RangeError} if the element, its key or its value is not inside of the page */
function elementOf(page: Buffer, index: number, isLeaf: boolean) {
  const at = HEADER * (index + 1);
  // A leaf has flags, position, key size and value size; a branch position, key size and page.
  const field = (n: number) => page.readUint32LE(at + 4 * (isLeaf ? n + 1 : n));
  const start = at + field(0);
  const value = start + field(1);
  const end = value + (isLeaf ? field(2) : 0);
  if (end > page.length) throw new RangeError();
  return {
    key: page.subarray(start, value),
    value: page.subarray(value, end),
    isBucket: isLeaf && (page.readUint32LE(at) & IS_BUCKET) !== 0,
    child: isLeaf ? 0 : numberAt(page, at + 8),
  };
}

function numberAt(bytes: Buffer, offset: number): number {
  return Number(bytes.readBigUint64LE(offset));
}

function fnv1a(bytes: Uint8Array): bigint {
  return bytes.reduce(
    (hash, byte) => BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n),
    0xcbf29ce484222325n,
  );
}
