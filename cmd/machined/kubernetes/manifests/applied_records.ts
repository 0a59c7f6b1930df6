/**
 * Remembers in etcd what the nodes last applied to each object. `managedFields` can't tell us: once
 * another client changes or deletes a field, nothing shows that we had set it, or to what.
 */
import { createHmac } from "node:crypto";
import { type EtcdClient, readKey, writeKey } from "$lib/etcd/mod.ts";

const KEY_PREFIX = "talos:v1:appliedObjects/";

export interface AppliedRecord {
  readonly uid: string;
  /** The timestamp of our `managedFields` entry after the apply. */
  readonly time: string;
  /** The digest of the manifest's object. */
  readonly manifest: string;
  /**
   * For each path, the digests of the values that count as ours: the last one that we set, and the
   * manifest's current one if another client's value has kept it out.
   */
  readonly fields: Readonly<Record<string, readonly string[]>>;
  /** The value of `fields` before the manifest last changed. */
  readonly previousFields?: AppliedRecord["fields"];
}

export interface AppliedRecords {
  read(name: string): Promise<AppliedRecord | undefined>;
  write(name: string, record: AppliedRecord): Promise<void>;
  readonly digest: (value: unknown) => string;
}

/**
 * Stores the records next to the objects, so that all control planes share them and a restore
 * rewinds both. The caller must hold the apply mutex.
 *
 * @param digestKey prevents guessing a Secret's values from a snapshot
 */
export function recordsInEtcd(
  etcd: EtcdClient,
  digestKey: string,
  signal: AbortSignal,
): AppliedRecords {
  const digest = (value: unknown) =>
    createHmac("sha256", digestKey).update(JSON.stringify([value])).digest("base64").slice(0, 16);
  // After the key has changed, old digests would make each value look like someone else's.
  const keyId = digest(KEY_PREFIX);
  return {
    async read(name) {
      const { value = "{}" } = await readKey(etcd, KEY_PREFIX + name, { signal });
      const stored = JSON.parse(value);
      return stored.keyId === keyId ? stored.record : undefined;
    },
    write: (name, record) =>
      writeKey(etcd, KEY_PREFIX + name, JSON.stringify({ keyId, record }), { signal }),
    digest,
  };
}
