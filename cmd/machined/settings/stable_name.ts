/** The host name for `machine.features.stableHostname`, which does not follow the address. */
import { createHash } from "node:crypto";
import { join } from "node:path/posix";
import { writeFileDurable } from "$ffi/sync.ts";
import { isPhysical } from "$lib/config/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";

const NAME = /^talos-[a-z\d-]+$/;

/**
 * The name is derived from the hardware, so that a machine without STATE keeps it. It is saved on
 * STATE, so that a machine keeps it with other cards.
 */
export class StableName {
  #name: string | undefined;
  #isSaved = false;

  constructor(
    readonly deps: {
      /** Where STATE is mounted, and whether it is. */
      readonly directory: string;
      readonly available: () => boolean;
      /** Not enough by itself: some boards have none, or all the same. */
      readonly uuid: string | undefined;
      readonly network: Latest<NetworkStatus>;
    },
  ) {}

  /**
   * Returns the name, and saves it even if it is not used yet.
   *
   * @param isUsed whether the configuration asks for it
   */
  async get(isUsed: boolean): Promise<string> {
    const { directory, available } = this.deps;
    const read = (name: string) =>
      available() ? Deno.readTextFile(join(directory, name)).catch(() => "") : "";
    if (this.#name === undefined) {
      const saved = (await read("stable-name")).trim();
      this.#isSaved = NAME.test(saved);
      // Release v0.1.0 ignored the setting. Kubernetes knows the node by the name that it had.
      const former = isUsed ? (await read("host-entry")).trim().split(" ").at(-1) ?? "" : "";
      this.#name = [saved, former].find((name) => NAME.test(name)) ?? this.#derived();
    }
    if (!this.#isSaved && available()) {
      this.#isSaved = await writeFileDurable(join(directory, "stable-name"), `${this.#name}\n`)
        .then(() => true, () => false);
    }
    return this.#name;
  }

  #derived(): string {
    const { uuid = "", network } = this.deps;
    const cards = Object.entries(network.value?.links ?? {})
      .filter(([name, { kind }]) => isPhysical({ name, kind }))
      .map(([, link]) => link.permanentAddr ?? link.hardwareAddr).toSorted();
    const digest = createHash("sha256").update([uuid, ...cards].join()).digest();
    const letters = [...digest.subarray(0, 6)].map((byte) => (byte % 36).toString(36)).join("");
    return `talos-${letters.slice(0, 3)}-${letters.slice(3)}`;
  }
}
