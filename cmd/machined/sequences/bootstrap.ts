/** Bootstraps a cluster: starts etcd as its first member. */
import { systemClock } from "$lib/clock/mod.ts";
import { ProblemError, problemId, problemText } from "$lib/problems/mod.ts";
import type { ServiceManager } from "$lib/service/mod.ts";
import type { BootstrapRequest } from "../etcd/access.ts";
import type { DataDirectory } from "../etcd/data.ts";
import { restoreProblem } from "../etcd/faults.ts";
import type { Sequence, Task } from "../init/sequencer.ts";

/** How long to wait until etcd is healthy. */
const UP_MS = 10 * 60_000;
const POLL_MS = 500;

export interface BootstrapDeps {
  readonly services: Pick<ServiceManager, "stop" | "start" | "waitUp" | "problems">;
  readonly data: Pick<DataDirectory, "holdsMember" | "wipe">;
  /** Tells the etcd service whether to create a new cluster. */
  readonly bootstrap: BootstrapRequest;
  /** Whether the user wants a new cluster although this machine knows another one. */
  readonly force?: boolean;
  /** Restores the data of the first member from a snapshot, to recover a cluster. */
  readonly restore?: (signal: AbortSignal) => Promise<void>;
}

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
        throw new Error("Cannot bootstrap etcd: this node already has etcd data");
      }
      await data.wipe();
      try {
        await restore?.(signal);
        bootstrap.requested = true;
        bootstrap.forced = force;
        bootstrap.fault = undefined;
      } catch (error) {
        // The etcd service reports it, too, because the client may have left.
        bootstrap.fault = restoreProblem(error);
        throw new ProblemError(bootstrap.fault, { cause: error });
      } finally {
        services.start("etcd");
      }
      const over = new AbortController();
      const waiting = AbortSignal.any([signal, over.signal]);
      await Promise.race([
        services.waitUp(["etcd"], { timeoutMs: UP_MS, signal: waiting }),
        failOnExits(services, waiting),
      ]).finally(() => over.abort());
    },
  };
}

/** @throws {Error} when etcd has exited repeatedly, or `signal` is aborted */
async function failOnExits(services: BootstrapDeps["services"], signal: AbortSignal) {
  while (true) {
    await systemClock.sleep(POLL_MS, signal);
    signal.throwIfAborted();
    const exit = services.problems().find((one) => problemId(one) === "service.exited/etcd");
    if (exit) throw new Error(`etcd failed to start: ${problemText(exit)}`);
  }
}
