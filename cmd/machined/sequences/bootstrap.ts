/** Bootstraps a cluster: starts etcd as its first member. */
import type { ServiceManager } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { BootstrapRequest } from "../etcd/access.ts";
import type { DataDirectory } from "../etcd/data.ts";
import type { Sequence, Task } from "../init/sequencer.ts";

/** How long to wait until etcd is healthy. */
const UP_MS = 10 * 60_000;

/** Dependencies of the sequence. */
export interface BootstrapDeps {
  readonly services: Pick<ServiceManager, "stop" | "start" | "waitUp">;
  readonly data: Pick<DataDirectory, "holdsMember" | "wipe">;
  /** Tells the etcd service whether to create a new cluster. */
  readonly bootstrap: BootstrapRequest;
  /** Whether the user wants a new cluster although this machine knows another one. */
  readonly force?: boolean;
  /** Restores the data of the first member from a snapshot, to recover a cluster. */
  readonly restore?: (signal: AbortSignal) => Promise<void>;
}

/** Returns the sequence that creates a cluster. */
export function bootstrapSequence(deps: BootstrapDeps): Sequence {
  return { name: "bootstrap", phases: [{ name: "etcd", tasks: [bootstrapEtcd(deps)] }] };
}

function bootstrapEtcd({ services, data, bootstrap, force = false, restore }: BootstrapDeps): Task {
  return {
    name: "bootstrapEtcd",
    async run(signal) {
      await services.stop("etcd");
      // Checked again here, so that the data of an existing member is never removed.
      if (await data.holdsMember()) {
        services.start("etcd");
        throw new Error("Cannot bootstrap etcd: its data directory has a member");
      }
      await data.wipe();
      try {
        await restore?.(signal);
        bootstrap.requested = true;
        bootstrap.forced = force;
        bootstrap.fault = undefined;
      } catch (error) {
        // The client has its response already, so the etcd service reports the reason.
        bootstrap.fault = `Cannot recover the cluster from the snapshot: ${messageOf(error)}`;
        throw error;
      } finally {
        services.start("etcd");
      }
      await services.waitUp(["etcd"], { timeoutMs: UP_MS, signal });
    },
  };
}
