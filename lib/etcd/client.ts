/** Calls to etcd, its keys, and a mutex. */
import { systemClock } from "$lib/clock/mod.ts";
import {
  type CallOptions,
  HttpError,
  SecureHttp,
  type SecureTarget,
  UnreachableError,
} from "$lib/http/mod.ts";
import { base64 } from "$lib/text/mod.ts";

/** An error returned by etcd. `code` is its gRPC status. */
export class EtcdError extends Error {
  override readonly name = "EtcdError";

  constructor(readonly code: number, message: string, options?: ErrorOptions) {
    super(message, options);
  }
}

/** Options of every call. Default timeout: 15 s. */
export type EtcdCall = Pick<CallOptions, "signal" | "timeoutMs">;

/** The member to call, or several that are tried in turn. */
export interface EtcdTarget extends Omit<SecureTarget, "url"> {
  readonly endpoints: readonly string[];
}

/**
 * Calls etcd's v3 API as JSON on the client port. With several members, an unreachable one is
 * skipped.
 */
export class EtcdClient implements Disposable {
  readonly #members: readonly SecureHttp[];

  constructor({ endpoints, ...target }: EtcdTarget) {
    this.#members = endpoints.map((url) => new SecureHttp({ ...target, url }));
  }

  /**
   * Returns the response to a call such as `kv/range`.
   * @throws {EtcdError} {UnreachableError}
   */
  async call<T>(method: string, request: unknown, options: EtcdCall = {}): Promise<T> {
    const body = JSON.stringify(request);
    return await this.#anyMember(
      (member) => member.json<T>("POST", `/v3/${method}`, { ...options, body }),
      method,
    );
  }

  /**
   * Yields the messages of a streaming call such as `maintenance/snapshot` from the first member.
   */
  async *stream<T>(
    method: string,
    request: unknown,
    options: EtcdCall & { readonly idleMs?: number } = {},
  ): AsyncGenerator<T, void> {
    const [member] = this.#members;
    if (!member) throw new UnreachableError("Cannot reach etcd: no members given");
    const body = JSON.stringify(request);
    const lines = member.lines("POST", `/v3/${method}`, { ...options, body });
    try {
      while (true) {
        const { value, done } = await withEtcdErrors(method, () => lines.next());
        if (done) return;
        const message = JSON.parse(value) as { result?: T; error?: { message?: string } };
        if (message.result === undefined) throw etcdError(method, 0, message.error ?? {});
        yield message.result;
      }
    } finally {
      await lines.return();
    }
  }

  [Symbol.dispose](): void {
    for (const member of this.#members) member[Symbol.dispose]();
  }

  async #anyMember<T>(call: (member: SecureHttp) => Promise<T>, method: string): Promise<T> {
    let last: UnreachableError | undefined;
    for (const member of this.#members) {
      try {
        return await withEtcdErrors(method, () => call(member));
      } catch (error) {
        if (!(error instanceof UnreachableError)) throw error;
        last = error;
      }
    }
    throw last ?? new UnreachableError("Cannot reach etcd: no members given");
  }
}

/** Decodes text from base64. */
function fromBase64(encoded: string): string {
  return new TextDecoder().decode(Uint8Array.fromBase64(encoded));
}

/** Converts an HTTP error of `call` into an `EtcdError`. */
async function withEtcdErrors<T>(method: string, call: () => Promise<T>): Promise<T> {
  try {
    return await call();
  } catch (error) {
    if (error instanceof HttpError) throw etcdError(method, error.status, bodyOf(error), error);
    throw error;
  }
}

function bodyOf({ body }: HttpError): { code?: number; message?: string } {
  try {
    return JSON.parse(body);
  } catch {
    return { message: body.slice(0, 200) };
  }
}

function etcdError(
  method: string,
  status: number,
  { code, message }: { code?: number; message?: string },
  cause?: unknown,
): EtcdError {
  const why = message ?? `status ${status}`;
  return new EtcdError(code ?? 2, `Cannot call etcd ${method}: ${why}`, { cause });
}

interface RangeResponse {
  readonly header: { readonly revision: string; readonly cluster_id: string };
  readonly kvs?: readonly { readonly key: string; readonly value?: string }[];
}

/** A value with the revision of the store. `value` is undefined when the key does not exist. */
export interface KeyValue {
  readonly value: string | undefined;
  readonly revision: string;
}

/** Reads the current value of a key, which requires a majority of members. */
export async function readKey(
  etcd: EtcdClient,
  key: string,
  call: EtcdCall = {},
): Promise<KeyValue> {
  const { header, kvs } = await etcd.call<RangeResponse>(
    "kv/range",
    { key: base64(key) },
    call,
  );
  const [found] = kvs ?? [];
  return {
    value: found ? fromBase64(found.value ?? "") : undefined,
    revision: header.revision,
  };
}

/**
 * Reads the keys that start with an ASCII prefix from the called member, and the ID of its cluster.
 * This needs no quorum, so the values can be outdated.
 */
export async function readLocalKeys(
  etcd: EtcdClient,
  prefix: string,
  call: EtcdCall = {},
): Promise<{ readonly clusterId: string; readonly values: ReadonlyMap<string, string> }> {
  const end = prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1);
  const request = { key: base64(prefix), range_end: base64(end), serializable: true };
  const { header, kvs = [] } = await etcd.call<RangeResponse>("kv/range", request, call);
  const values = new Map(kvs.map(({ key, value = "" }) => [fromBase64(key), fromBase64(value)]));
  return { clusterId: header.cluster_id, values };
}

export async function writeKey(
  etcd: EtcdClient,
  key: string,
  value: string,
  call: EtcdCall = {},
): Promise<void> {
  await etcd.call("kv/put", { key: base64(key), value: base64(value) }, call);
}

export async function deleteKey(etcd: EtcdClient, key: string, call: EtcdCall = {}): Promise<void> {
  await etcd.call("kv/deleterange", { key: base64(key) }, call);
}

/**
 * Gives a key to `holder` for `ttlSeconds`, or with 0 deletes it, unless another holder has it.
 * Returns the holder afterwards. Unlike a mutex, it can be renewed through any member.
 */
export async function claimKey(
  etcd: EtcdClient,
  { name, holder, ttlSeconds }: { name: string; holder: string; ttlSeconds: number },
  call: EtcdCall = {},
): Promise<string | undefined> {
  const key = base64(name);
  const value = base64(holder);
  const lease = ttlSeconds > 0 &&
    (await etcd.call<{ ID: string }>("lease/grant", { TTL: ttlSeconds }, call)).ID;
  // Each comparison of a value fails for a key that does not exist.
  await etcd.call("kv/txn", {
    compare: [{ key, target: "VALUE", result: "NOT_EQUAL", value }],
    failure: [lease ? { request_put: { key, value, lease } } : { request_delete_range: { key } }],
  }, call);
  return (await readKey(etcd, name, call)).value;
}

/** gRPC code OutOfRange: the history was compacted already. */
const OUT_OF_RANGE = 11;

/** Removes all but the latest version of each key. Waits until the called member has done so. */
export async function compactHistory(etcd: EtcdClient, call: EtcdCall = {}): Promise<void> {
  const { revision } = await readKey(etcd, "health", call);
  try {
    await etcd.call("kv/compaction", { revision, physical: true }, call);
  } catch (error) {
    if (!(error instanceof EtcdError) || error.code !== OUT_OF_RANGE) throw error;
  }
}

/**
 * Resolves at the first change of a key after `revision`, or when `signal` is aborted. Throws
 * when the member becomes unreachable.
 */
export async function untilChanged(
  etcd: EtcdClient,
  key: string,
  { revision, signal }: { revision: string; signal: AbortSignal },
): Promise<void> {
  const request = {
    create_request: { key: base64(key), start_revision: String(BigInt(revision) + 1n) },
  };
  try {
    const answers = etcd.stream<{ events?: unknown[] }>("watch", request, { signal });
    for await (const { events } of answers) if (events?.length) return;
  } catch (error) {
    if (!signal.aborted) throw error;
  }
}

/**
 * Reads the key `health` like etcd's own health check. Throws unless a majority of members
 * agrees.
 */
export async function checkHealth(etcd: EtcdClient, call: EtcdCall = {}): Promise<void> {
  await readKey(etcd, "health", call);
}

export interface MutexOptions {
  readonly name: string;
  /** Time in seconds after which a crashed holder loses the mutex. Default: 60. */
  readonly ttlSeconds?: number;
  /** Time to wait for the mutex in milliseconds. Default: 120,000. */
  readonly waitMs?: number;
  readonly signal?: AbortSignal;
}

/**
 * Runs `work` while holding a mutex of the cluster, and returns its result. Aborts the signal of
 * `work` when the mutex is lost. Waiting callers get the mutex in order. Compatible with the
 * locks of etcd's client libraries.
 */
export async function withMutex<T>(
  etcd: EtcdClient,
  options: MutexOptions,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const { name, ttlSeconds = 60, waitMs = 120_000, signal } = options;
  const outer: EtcdCall = signal ? { signal } : {};
  // Computed before the request, so the lease cannot expire earlier than this in etcd.
  const expiresAtMs = performance.now() + ttlSeconds * 1000;
  const { ID: lease } = await etcd.call<{ ID: string }>("lease/grant", { TTL: ttlSeconds }, outer);
  const lost = new AbortController();
  const held = signal ? AbortSignal.any([signal, lost.signal]) : lost.signal;
  const keeping = keepAlive(etcd, { lease, ttlSeconds, expiresAtMs, lost });
  try {
    const request = { name: base64(name), lease };
    // A single limit for all members: an aborted call is not tried with the next member, but one
    // that timed out would be.
    const late = AbortSignal.timeout(waitMs);
    const waiting = { signal: AbortSignal.any([held, late]) };
    await lock(etcd, request, { ...waiting, timeoutMs: 2 * waitMs }).catch((cause) => {
      lost.signal.throwIfAborted();
      if (signal?.aborted || !late.aborted || cause instanceof EtcdError) throw cause;
      throw new Error(
        `Cannot lock "${name}": still held by another client after ${waitMs / 1000} s`,
        { cause },
      );
    });
    lost.signal.throwIfAborted();
    return await work(held);
  } finally {
    lost.abort();
    await keeping;
    // Revoking the lease also unlocks. If that fails, the lease expires by itself.
    const timeoutMs = Math.min(15_000, ttlSeconds * 1000);
    await etcd.call("lease/revoke", { ID: lease }, { timeoutMs }).catch(() => {});
  }
}

/**
 * Errors of requests that were lost in a change of the leader (etcd, api/v3rpc/rpctypes/error.go).
 */
const LEADER_CHANGED =
  /etcdserver: (leader changed|request timed out, possibly due to previous leader failure)/;
const LOCK_TRIES = 3;

/**
 * Waits for a lock. Repeats the request after a change of the leader, which the holder causes when
 * it stops its member for an upgrade. A request with the same lease has no further effect.
 */
async function lock(
  etcd: EtcdClient,
  request: { readonly name: string; readonly lease: string },
  call: EtcdCall,
): Promise<void> {
  for (let tries = 1;; tries++) {
    try {
      return void await etcd.call("lock/lock", request, call);
    } catch (error) {
      const isLost = error instanceof EtcdError && LEADER_CHANGED.test(error.message);
      if (!isLost || tries === LOCK_TRIES) throw error;
    }
  }
}

/** Renews a lease until `lost` is aborted. Aborts `lost` as soon as the lease expires. */
async function keepAlive(
  etcd: EtcdClient,
  { lease, ttlSeconds, lost, ...first }: {
    readonly lease: string;
    readonly ttlSeconds: number;
    readonly expiresAtMs: number;
    readonly lost: AbortController;
  },
): Promise<void> {
  const periodMs = ttlSeconds * 1000 / 3;
  let { expiresAtMs } = first;
  let pauseMs = periodMs;
  while (!lost.signal.aborted) {
    const untilExpiryMs = Math.max(0, expiresAtMs - performance.now());
    await systemClock.sleep(Math.min(pauseMs, untilExpiryMs), lost.signal);
    if (lost.signal.aborted) return;
    const askedMs = performance.now();
    const leftMs = Math.max(0, expiresAtMs - askedMs);
    const signal = AbortSignal.any([lost.signal, AbortSignal.timeout(Math.ceil(leftMs))]);
    const answer = leftMs === 0 ? undefined : await etcd.call<{ result?: { TTL?: string } }>(
      "lease/keepalive",
      { ID: lease },
      { signal, timeoutMs: periodMs },
    ).catch(() => undefined);
    if (answer?.result?.TTL !== undefined) expiresAtMs = askedMs + ttlSeconds * 1000;
    // Retry soon after a failure, because the lease lasts for at most two more periods.
    pauseMs = answer === undefined ? periodMs / 10 : periodMs;
    // For an expired lease, etcd responds without a TTL.
    const isExpired = answer !== undefined && answer.result?.TTL === undefined;
    if (isExpired || performance.now() >= expiresAtMs) {
      lost.abort(new Error("Cannot continue: the lock's lease has expired"));
    }
  }
}
