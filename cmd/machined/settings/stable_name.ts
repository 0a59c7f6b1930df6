/** The host name for `machine.features.stableHostname`, which does not follow the address. */
import { createHash } from "node:crypto";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { cardAddresses } from "./machine_id.ts";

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
      readonly volume: StateVolume;
      /**
       * The machine's UUID. It is not enough by itself: some boards have none, or all have the
       * same.
       */
      readonly uuid: string | undefined;
      readonly network: Latest<NetworkStatus>;
    },
  ) {}

  /** Returns the name, and saves it even if it is not used yet. */
  async get(): Promise<string> {
    const file = this.deps.volume.file("stable-name");
    if (this.#name === undefined) {
      const saved = (await file.read().catch(() => "") ?? "").trim();
      this.#isSaved = NAME.test(saved);
      this.#name = this.#isSaved ? saved : this.#derived();
    }
    if (!this.#isSaved && file.available) {
      this.#isSaved = await file.write(`${this.#name}\n`).then(() => true, () => false);
    }
    return this.#name;
  }

  #derived(): string {
    const { uuid = "", network } = this.deps;
    const cards = cardAddresses(network.value);
    const digest = createHash("sha256").update([uuid, ...cards].join()).digest();
    const letters = [...digest.subarray(0, 6)].map((byte) => (byte % 36).toString(36)).join("");
    return `talos-${letters.slice(0, 3)}-${letters.slice(3)}`;
  }
}
