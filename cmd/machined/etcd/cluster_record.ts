/** What this machine remembers about the etcd cluster of its member. */
import { join } from "node:path/posix";
import { writeFileDurable } from "$ffi/sync.ts";
import type { ClusterHistory } from "$lib/etcd/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import type { StateFile } from "../config/state_volume.ts";

/** Another member of the same cluster. */
export interface Peer {
  readonly name: string;
  readonly clientUrls: readonly string[];
}

/** A restored cluster, and the former peer that runs it. */
export interface Replacement extends ClusterHistory {
  readonly peer: string;
}

/** The cluster of a member, as it was when the member last had a quorum. */
export interface KnownCluster extends ClusterHistory {
  readonly peers: readonly Peer[];
  /** Set when a restore has replaced the cluster. The member never starts again then. */
  readonly replacedBy?: Replacement;
}

/**
 * Keeps the record in two files. The one in the data directory describes exactly that data, and is
 * erased with it. The one on STATE tells a restore which cluster it replaces after /var was erased.
 */
export class ClusterRecord {
  readonly #path: string;

  constructor(dataDirectory: string, readonly stateFile: Pick<StateFile, "read" | "write">) {
    this.#path = join(dataDirectory, "member", "cluster.json");
  }

  /** Returns the cluster of the present data, or undefined if that has never had a quorum. */
  async current(): Promise<KnownCluster | undefined> {
    return parseRecord(await readIfPresent(this.#path));
  }

  /** Returns the last cluster of this machine, even if its data is erased. */
  async last(): Promise<KnownCluster | undefined> {
    return parseRecord(await this.stateFile.read());
  }

  /** Writes the files whose content differs. @throws {Error} if the data directory is erased */
  async save(cluster: KnownCluster): Promise<void> {
    const text = JSON.stringify(cluster);
    if (await readIfPresent(this.#path) !== text) await writeFileDurable(this.#path, text);
    // STATE can be full, and a machine without a disk has none.
    if (await this.stateFile.read() !== text) await this.stateFile.write(text).catch(() => {});
  }
}

/**
 * Parses the record of the cluster. A damaged file counts as a missing one, so that it cannot keep
 * etcd from starting.
 */
function parseRecord(text = ""): KnownCluster | undefined {
  try {
    const record: KnownCluster = JSON.parse(text);
    return Array.isArray(record.peers) && Array.isArray(record.replaced) ? record : undefined;
  } catch {
    return undefined;
  }
}
