/** Values that networkd reports, saved on STATE for the next start. */
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";

/** The file on STATE for each value of the network status. */
const FILES = { hostEntry: "host-entry", linkNames: "link-names" } as const;

export interface SavedNetworkValueDeps {
  readonly field: keyof typeof FILES;
  readonly volume: StateVolume;
  /** The last report of networkd. */
  readonly network: Latest<NetworkStatus>;
  readonly log: (line: string) => void;
}

/**
 * Saves a value that networkd needs at the next boot. With `hostEntry` it decides whether to wait
 * for a DHCP server, which could change the name. With `linkNames` it names the adapters.
 */
export class SavedNetworkValue {
  /** The content of the file when the machine started. Undefined until STATE is mounted. */
  #previous: string | undefined;
  #saved: string | undefined;

  constructor(readonly deps: SavedNetworkValueDeps) {}

  /** The entry from before this start, or empty if there is none. */
  get previous(): string {
    if (this.#previous === undefined && this.#file.available) {
      this.#previous = this.#saved = readEntry(this.#file.path);
    }
    return this.#previous ?? "";
  }

  /** Saves each new entry until `signal` is aborted. */
  async keep(signal: AbortSignal): Promise<void> {
    const { field, network, log } = this.deps;
    const logFault = logChanges(log);
    for await (const status of network.watch(signal)) {
      try {
        await this.#save(status[field] ?? "");
      } catch (error) {
        logFault(`Cannot save ${this.#file.path}: ${messageOf(error)}`);
      }
    }
  }

  async #save(entry: string): Promise<void> {
    if (entry === "" || !this.#file.available) return;
    // Reads the file before the first change.
    void this.previous;
    if (entry === this.#saved) return;
    await this.#file.write(`${entry}\n`);
    this.#saved = entry;
  }

  get #file(): StateFile {
    return this.deps.volume.file(FILES[this.deps.field]);
  }
}

/** Returns an empty string if the file is missing or damaged. */
function readEntry(path: string): string {
  try {
    return Deno.readTextFileSync(path).trim();
  } catch {
    return "";
  }
}
