/**
 * Records on STATE that the node prefers DHCPv6 addresses to SLAAC addresses. Only v0.5.0 reads the
 * file: without it, a node that is downgraded would pick a different main address.
 */
import { existsSync } from "node:fs";
import { messageOf } from "$lib/text/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import type { Task } from "../init/sequencer.ts";

/** Returns the task that writes the file once. */
export function keepAddressOrder(volume: StateVolume, log: (line: string) => void): Task {
  return {
    name: "keepAddressOrder",
    async run() {
      const file = volume.file("address-order");
      if (!file.available || existsSync(file.path)) return;
      await file.write("origin")
        .catch((error) => log(`Cannot save the address order: ${messageOf(error)}`));
    },
  };
}
