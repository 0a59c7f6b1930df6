/** Name and address of the machine, saved on STATE for the next start. */
import { join } from "node:path/posix";
import { writeFileDurable } from "$ffi/sync.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";

/** Dependencies of SavedHostEntry. */
export interface SavedHostEntryDeps {
  /** Where STATE is mounted. */
  readonly directory: string;
  /** Whether STATE is mounted. */
  readonly available: () => boolean;
  /** The last report of networkd. */
  readonly network: Latest<NetworkStatus>;
  readonly log: (line: string) => void;
}

/**
 * Saves the `hostEntry` that networkd reports, the machine's line in /etc/hosts. networkd compares it with that of the
 * previous boot to decide whether it must wait for a DHCP server, which could change the name.
 */
export class SavedHostEntry {
  /** The content of the file when the machine started. Undefined until STATE is mounted. */
  #previous: string | undefined;
  #saved: string | undefined;

  constructor(readonly deps: SavedHostEntryDeps) {}

  /** The entry from before this start, or empty if there is none. */
  get previous(): string {
    if (this.#previous === undefined && this.deps.available()) {
      this.#previous = this.#saved = readEntry(this.#path);
    }
    return this.#previous ?? "";
  }

  /** Saves each new entry until `signal` is aborted. */
  async keep(signal: AbortSignal): Promise<void> {
    const { network, log } = this.deps;
    const logFault = logChanges(log);
    for await (const { hostEntry } of network.watch(signal)) {
      try {
        await this.#save(hostEntry);
      } catch (error) {
        logFault(`Cannot save the host name: ${messageOf(error)}`);
      }
    }
  }

  async #save(entry: string): Promise<void> {
    if (entry === "" || !this.deps.available()) return;
    // Reads the file before the first change.
    void this.previous;
    if (entry === this.#saved) return;
    await writeFileDurable(this.#path, `${entry}\n`);
    this.#saved = entry;
  }

  get #path(): string {
    return join(this.deps.directory, "host-entry");
  }
}

/** Returns an empty string if the file is missing or damaged. networkd then waits for DHCP. */
function readEntry(path: string): string {
  try {
    return Deno.readTextFileSync(path).trim();
  } catch {
    return "";
  }
}
