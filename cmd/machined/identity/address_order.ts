/**
 * Decides how a node orders its IPv6 addresses. Up to v0.3.0 it sorted them only by their text. A
 * node that has joined a cluster with that order keeps it, so that its address does not change.
 */
import { existsSync } from "node:fs";
import { messageOf } from "$lib/text/mod.ts";
import { StateVolume } from "../config/state_volume.ts";
import type { Task } from "../init/sequencer.ts";

/** With `origin`, an address from DHCPv6 comes before those from SLAAC. */
export type AddressOrder = "origin" | "text";

/** A node that has joined a cluster has at least one of these files. */
const CLUSTER_FILES = ["kubelet-client.pem", "control-planes"] as const;

/** Returns the saved order, or else the one that this boot is going to save. */
export function addressOrder(volume: StateVolume = new StateVolume()): AddressOrder {
  try {
    return Deno.readTextFileSync(volume.file("address-order").path) === "text" ? "text" : "origin";
  } catch {
    return CLUSTER_FILES.some((name) => existsSync(volume.file(name).path)) ? "text" : "origin";
  }
}

/** Saves the order. It has to run before the node can join a cluster. */
export function keepAddressOrder(volume: StateVolume, log: (line: string) => void): Task {
  return {
    name: "keepAddressOrder",
    async run() {
      const file = volume.file("address-order");
      if (!file.available || existsSync(file.path)) return;
      await file.write(addressOrder(volume))
        .catch((error) => log(`Cannot save the order of addresses: ${messageOf(error)}`));
    },
  };
}
