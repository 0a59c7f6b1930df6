/** The data directory of etcd, and the files that record to which cluster it belongs. */
import { join } from "node:path/posix";
import { hostAndPort } from "$lib/codec/ip.ts";
import { storageVersion } from "$lib/etcd/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import { writeFileDurable } from "$ffi/sync.ts";
import { keyFingerprints } from "$lib/pki/mod.ts";
import { COPY_VAR } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";
import { entriesIn, linesOf } from "../process/files.ts";

export class DataDirectory {
  /** Whether this process is removing the member, in which case it also erases the data. */
  #isLeaving = false;

  constructor(readonly path: string, readonly uid?: number) {}

  /**
   * Creates the directory if necessary, readable only for its owner. Finishes an interrupted
   * `wipe`.
   */
  async make(): Promise<void> {
    await Deno.mkdir(this.path, { recursive: true });
    await Deno.chmod(this.path, 0o700);
    if (this.uid !== undefined) await Deno.chown(this.path, this.uid, this.uid);
    await this.#remove((name) => name.startsWith(WIPED));
  }

  /** Returns whether a member has started with this directory: it has a write-ahead log. */
  async holdsMember(): Promise<boolean> {
    return (await entriesIn(join(this.path, "member", "wal"))).length > 0;
  }

  /** Returns the minor version of etcd that the member's data requires, if it can be read. */
  storageVersion(): Promise<string | undefined> {
    return storageVersionOf(join(this.path, "member", "snap", "db"));
  }

  /**
   * Uses the data that `restoreContainer` has written. Until then it is in another directory, so
   * that etcd does not start with a part of it after a power failure.
   */
  async useRestored(): Promise<void> {
    const restored = join(this.path, RESTORED);
    await Deno.rename(join(restored, "member"), join(this.path, "member"));
    await Deno.remove(restored, { recursive: true });
  }

  /**
   * Records the ID of the member before the cluster removes it. An empty ID means that it stays.
   * The record is a part of the data, so that no later member is mistaken for this one.
   */
  async recordLeaving(id: string): Promise<void> {
    this.#isLeaving = id !== "";
    await writeFileDurable(this.#leaving, id);
  }

  /**
   * Marks the attempt to leave as finished. If the data still exists, the next start of etcd checks
   * the member.
   */
  endLeaving(): void {
    this.#isLeaving = false;
  }

  /**
   * Returns the ID that `recordLeaving` has recorded, or undefined. Also undefined while this
   * process is leaving.
   */
  async leavingMember(): Promise<string | undefined> {
    return this.#isLeaving ? undefined : (await linesOf(this.#leaving))[0];
  }

  /**
   * Removes everything in the directory. A power failure cannot leave a member with only a part of
   * its data.
   */
  async wipe(): Promise<void> {
    const member = join(this.path, "member");
    await Deno.rename(member, join(this.path, `${WIPED}${crypto.randomUUID()}`)).catch(
      ignoreAbsent,
    );
    await this.#remove(() => true);
  }

  get #leaving(): string {
    return join(this.path, "member", "leaving");
  }

  async #remove(isWanted: (name: string) => boolean): Promise<void> {
    for (const { name } of await entriesIn(this.path)) {
      if (isWanted(name)) await Deno.remove(join(this.path, name), { recursive: true });
    }
  }
}

/** Returns undefined for a missing or corrupted database, leaving it to etcd to explain that. */
export async function storageVersionOf(path: string): Promise<string | undefined> {
  try {
    using file = await Deno.open(path);
    return storageVersion(file, (await file.stat()).size);
  } catch {
    return undefined;
  }
}

/** Prefix of the data that `wipe` removes. */
const WIPED = "wiped-";
/** Where a snapshot is restored, in the data directory. */
export const RESTORED = "restored";

/** The snapshot from which a new cluster starts. */
export class SnapshotFile {
  #draft = 0;

  /** `uid` is the user that reads the file. Default: the user of this process. */
  constructor(readonly path: string, readonly uid?: number) {}

  /**
   * Writes the snapshot. Replaces an earlier one only when the new one is complete.
   *
   * @throws {RangeError} if the snapshot is empty
   */
  async write(parts: AsyncIterable<Uint8Array>): Promise<void> {
    const draft = `${this.path}.${++this.#draft}.part`;
    try {
      {
        using file = await Deno.open(draft, {
          write: true,
          create: true,
          truncate: true,
          mode: 0o600,
        });
        for await (const part of parts) {
          for (let done = 0; done < part.length;) done += await file.write(part.subarray(done));
        }
        if ((await file.stat()).size === 0) {
          throw new RangeError("Cannot save the snapshot: it is empty");
        }
        await file.sync();
      }
      if (this.uid !== undefined) await Deno.chown(draft, this.uid, this.uid);
      await Deno.rename(draft, this.path);
    } catch (error) {
      await Deno.remove(draft).catch(() => {});
      throw error;
    }
  }

  async exists(): Promise<boolean> {
    return await Deno.stat(this.path).then(() => true, (error) => {
      if (error instanceof Deno.errors.NotFound) return false;
      throw error;
    });
  }

  /** Removes the snapshot, so that it is used only once. */
  async remove(): Promise<void> {
    await Deno.remove(this.path);
  }
}

/** The user that runs etcd and owns its data and keys. */
export const ETCD_UID = 60;
export const ETCD_DATA_DIR = "/var/lib/etcd";
/** Directory with the certificate, the key and the CA of etcd. */
export const ETCD_PKI_DIR = "/etc/kubernetes/pki/etcd";
/** Path of a snapshot that will be restored. */
export const ETCD_SNAPSHOT = "/var/lib/etcd.snapshot";

/**
 * Records on STATE that this machine was a member. It remains when `/var` is erased. The machine
 * then starts no empty cluster by accident, even if no other member responds.
 */
export class MemberRecord {
  /** Content of the file, once it is known. */
  #written: string | undefined;
  readonly #file: StateFile;

  constructor(volume: StateVolume) {
    this.#file = volume.file("etcd.company");
  }

  /** Returns whether this machine was a member of a cluster with one of these CAs. */
  async wasMember(ca: string): Promise<boolean> {
    if (!this.#file.available) return false;
    return namesCa(await linesOf(this.#file.path), ca);
  }

  /** Records the membership. Writes the file only if the CAs have changed. */
  async record(ca: string): Promise<void> {
    const text = caFingerprints(ca).map((line) => `${line}\n`).join("");
    if (text === this.#written || !this.#file.available) return;
    const before = (await linesOf(this.#file.path)).map((line) => `${line}\n`).join("");
    if (text !== before) await this.#file.write(text);
    this.#written = text;
  }
}

/** A data directory, as far as the record of its origin needs it. */
type MemberData = Pick<DataDirectory, "path" | "holdsMember">;

/**
 * Checks that the data on disk belongs to this cluster, and adds the CAs in `ca` to the record that
 * is stored next to it. etcd would also start with the data of another cluster, and only the API
 * server would notice when it cannot decrypt it. The record keeps earlier CAs, so that the member
 * also starts after the rollback of a configuration.
 *
 * @throws {Error} if etcd has never started with this data and one of the CAs in `ca`
 */
export async function checkOrigin(data: MemberData, ca: string): Promise<void> {
  if (!await hasStartedWith(data, ca)) {
    throw new Error(
      `${data.path} contains data from another cluster with a different cluster.etcd.ca; apply a ` +
        `configuration with that cluster's CA, or ${COPY_VAR} and then erase /var with ` +
        '"talosctl reset --graceful=false --reboot --system-labels-to-wipe EPHEMERAL"',
    );
  }
  const known = await originOf(data);
  const lines = [...new Set([...known, ...caFingerprints(ca)])];
  if (lines.length === known.length) return;
  await writeFileDurable(`${data.path}.origin`, lines.map((line) => `${line}\n`).join(""));
}

/** Returns whether etcd has used the data with one of these CAs. True if there is no record. */
export async function hasStartedWith(data: MemberData, ca: string): Promise<boolean> {
  const known = await originOf(data);
  return known.length === 0 || namesCa(known, ca);
}

async function originOf(data: MemberData): Promise<string[]> {
  return await data.holdsMember() ? await linesOf(`${data.path}.origin`) : [];
}

/** Returns the lines that record the CAs in a bundle, by their public keys. */
function caFingerprints(ca: string): string[] {
  return keyFingerprints(ca).map((key) => `key:${key}`);
}

/** Returns whether a record names one of the CAs in a bundle. */
function namesCa(record: readonly string[], ca: string): boolean {
  return caFingerprints(ca).some((line) => record.includes(line));
}

export const ETCD_CLIENT_PORT = 2379;

/** Port for other members. */
export const ETCD_PEER_PORT = 2380;

/** The etcd member on this machine. */
export const LOCAL_ETCD = `https://127.0.0.1:${ETCD_CLIENT_PORT}`;

export interface MemberIdentity {
  readonly name: string;
  readonly address: string;
  /** The addresses to listen on. Default: all. */
  readonly listen?: readonly string[];
}

/** Returns the URL of a member for other members. */
export function peerUrl(address: string): string {
  return `https://${hostAndPort(address, ETCD_PEER_PORT)}`;
}

/** Returns the URL of a member for clients. */
export function clientUrl(address: string): string {
  return `https://${hostAndPort(address, ETCD_CLIENT_PORT)}`;
}
