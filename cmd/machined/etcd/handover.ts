/** Moves clients and the leadership to other control planes before the etcd member stops. */
import { cancellableTimeout, unlessAborted } from "$lib/clock/mod.ts";
import { forfeitLeadership } from "$lib/etcd/mod.ts";
import type { Service } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { EtcdAccess } from "./access.ts";
import { HANDOVER_MS, type SharedAddresses, type SharedAddressesDeps } from "./shared_addresses.ts";

export interface HandoverDeps extends Pick<SharedAddressesDeps, "findOther" | "log"> {
  readonly access: Pick<EtcdAccess, "local" | "at">;
  readonly sharedAddresses: Pick<SharedAddresses, "stepAside">;
  /** Stops the API server until the result is disposed of. Never rejects. */
  readonly pauseApiServer: () => Promise<Disposable>;
}

/** Prepares a stop of the etcd member. Dispose of the result once the member has stopped. */
export type HandOver = () => Promise<Disposable>;

/**
 * Hands over the virtual IPs and the leadership, and stops the API server. It only uses the local
 * member, so its clients would hang until that is back. Stopping it also takes it out of the
 * `kubernetes` Service and of load balancers. Nothing stops unless another API server is ready.
 *
 * This never fails, and each step waits only for a few seconds.
 */
export async function handOverMember(deps: HandoverDeps): Promise<Disposable> {
  const undo = new DisposableStack();
  const [absence, other] = await Promise.all([
    deps.sharedAddresses.stepAside(),
    withinLimit(deps.findOther).catch(() => undefined),
  ]);
  undo.use(absence);
  if (other === undefined) return undo;
  await withinLimit((signal) => handOverLeadership(deps, signal))
    .catch((error) => deps.log(`Cannot hand over etcd's leadership: ${messageOf(error)}`));
  undo.use(await deps.pauseApiServer());
  return undo;
}

async function withinLimit<T>(step: (signal: AbortSignal) => Promise<T>): Promise<T> {
  using limit = cancellableTimeout(HANDOVER_MS);
  return await unlessAborted(step(limit.signal), limit.signal);
}

/** etcd does this itself only after its clients have left, and may be killed before that. */
async function handOverLeadership({ access, log }: HandoverDeps, signal: AbortSignal) {
  using etcd = await access.local();
  const leader = await forfeitLeadership(etcd, (urls) => access.at(urls), { signal });
  if (leader !== undefined) log(`etcd's leadership was handed over to ${leader}`);
}

/** Returns a service that calls `handOver` before each requested stop or restart. */
export function withHandover(service: Service, handOver: HandOver): Service {
  return {
    ...service,
    async run(signal, report) {
      const stop = new AbortController();
      const running = service.run(stop.signal, report);
      try {
        return await unlessAborted(running, signal);
      } catch (error) {
        if (!signal.aborted) throw error;
      }
      using _handover = await handOver();
      stop.abort(signal.reason);
      await running;
    },
  };
}
