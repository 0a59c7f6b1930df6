/** The STATE volume, and the files that the node keeps on it. */
import { join } from "node:path/posix";
import { ignoreAbsent, readIfPresent } from "$lib/files/mod.ts";
import { TEMPORARY, writeFileDurable } from "$ffi/sync.ts";
import { entriesIn, readSome } from "../process/files.ts";

/** Where the STATE volume is mounted. */
export const STATE_DIRECTORY = "/system/state";

/**
 * All files on STATE. Names and formats must not change, because a node reads them after an upgrade
 * or a rollback. Each file has a sample in tests/stored.
 */
export type StateFileName =
  | "api-certificate.json"
  | "api-servers"
  | "audit.log"
  | "changes.json"
  | "config.yaml"
  | `config-${number}.yaml`
  | "control-planes"
  | "etcd-cluster.json"
  | "etcd.company"
  | "host-entry"
  | "known-nodes.json"
  | "passed-probes"
  | "kubelet-client.pem"
  | "link-names"
  | "logs"
  | "machine-id-source"
  | "platform.json"
  | "replaced-secrets"
  | "stable-name"
  | "time"
  | "user-disks.json"
  | "volume-secret"
  | "volumes.json";

/** A file on STATE. Only root can read it. */
export interface StateFile {
  readonly path: string;
  /** Whether the volume is mounted. */
  readonly available: boolean;
  /** Returns undefined if the file or the volume is missing. */
  read(maxBytes?: number): Promise<string | undefined>;
  /** Replaces the file atomically and durably. @throws {Error} if the volume is not mounted */
  write(text: string): Promise<void>;
  /** Removes the file, if it exists. This is durable after the next write to the volume. */
  remove(): Promise<void>;
}

/** The volume that keeps the identity of a node. It is mounted late, and on some machines never. */
export class StateVolume {
  #device: string | undefined;
  #fault: string | undefined;
  #isClosed = false;

  constructor(readonly directory: string = STATE_DIRECTORY) {}

  /** Whether the volume is mounted. */
  get available(): boolean {
    return this.#device !== undefined;
  }

  /** Undefined while the volume is not mounted. */
  get device(): string | undefined {
    return this.#device;
  }

  /** Why the volume of this machine cannot be used. Undefined if it can, or if there is none. */
  get fault(): string | undefined {
    return this.#fault;
  }

  /** Whether the volume was unmounted, usually for an upgrade. The next boot uses it again. */
  get isClosed(): boolean {
    return this.#isClosed;
  }

  /**
   * Uses the volume that was mounted from `device`. Makes it accessible only to root, and removes
   * temporary files of an interrupted write.
   */
  async open(device: string): Promise<void> {
    await Deno.chmod(this.directory, 0o700);
    for await (const { name } of Deno.readDir(this.directory)) {
      if (name.startsWith(TEMPORARY)) await Deno.remove(join(this.directory, name));
    }
    this.#isClosed = false;
    this.#device = device;
    this.#fault = undefined;
  }

  /** Stops using the volume because of an error. */
  fail(fault: string): void {
    this.#isClosed = false;
    this.#device = undefined;
    this.#fault = fault;
  }

  /** Stops using the volume, before it is unmounted. */
  close(): void {
    this.#isClosed ||= this.available;
    this.#device = undefined;
  }

  /** Returns the names in the top directory. None while the volume is not mounted. */
  async names(): Promise<string[]> {
    return (this.available ? await entriesIn(this.directory) : []).map(({ name }) => name);
  }

  file(name: StateFileName): StateFile {
    const path = join(this.directory, name);
    const isMounted = () => this.available;
    return {
      path,
      get available() {
        return isMounted();
      },
      async read(maxBytes) {
        if (!isMounted()) return undefined;
        if (maxBytes === undefined) return await readIfPresent(path);
        const bytes = await readSome(path, maxBytes).catch(ignoreAbsent);
        return bytes ? new TextDecoder().decode(bytes) : undefined;
      },
      async write(text) {
        if (!isMounted()) throw new Error(`Cannot write ${path}: the STATE volume is not mounted`);
        await writeFileDurable(path, text);
      },
      remove: () => Deno.remove(path).catch(ignoreAbsent),
    };
  }
}
