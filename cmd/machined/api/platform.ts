/** Calls that a platform cannot serve, each with the reason. */
import type { ServiceImpl } from "@connectrpc/connect";
import { BOOT_ID_FILE } from "$lib/upgrade/mod.ts";
import type { MachineService } from "$proto/machine/machine_pb.ts";
import { precondition } from "../config/refusals.ts";
import { featureFault, type Platform } from "../process/platform.ts";
import type { MachineApi } from "./handlers.ts";

const NEW_IMAGE = "recreate the cluster from the image you want to run";

/** For each method: the feature that it needs, what it does, and the remedy. */
const METHODS = {
  upgrade: ["disks", "upgrade", NEW_IMAGE],
  rollback: ["disks", "roll back", NEW_IMAGE],
  dmesg: ["kernel", "read the kernel log", 'see "talosctl logs machined"'],
} as const;

/** Returns handlers that refuse the methods whose feature the platform lacks. */
export function unavailableApi(platform: Platform): Partial<ServiceImpl<typeof MachineService>> {
  return Object.fromEntries(
    Object.entries(METHODS).flatMap(([method, [feature, verb, remedy]]) => {
      const fault = featureFault(platform, feature);
      const refuse = () => {
        throw precondition(`Cannot ${verb}: ${fault}; ${remedy}`);
      };
      return fault === undefined ? [] : [[method, refuse]];
    }),
  );
}

/**
 * Returns a `Read` with a new boot ID for each start of a container. The kernel's is that of the
 * host, and clients wait for another one after a reboot.
 */
export function ownBootId({ read }: MachineApi<"read">): MachineApi<"read"> {
  const bytes = new TextEncoder().encode(`${crypto.randomUUID()}\n`);
  return {
    async *read(request, context) {
      if (request.path === BOOT_ID_FILE) yield { bytes };
      else yield* read(request, context);
    },
  };
}
