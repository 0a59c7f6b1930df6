/**
 * A process that reads and writes one key in etcd and acquires the upgrade lock repeatedly, until
 * its stdin ends. Tests use it to check both in a bad network. It prints each result to stdout as a
 * line of JSON. All times are milliseconds of the kernel's monotonic clock.
 *
 * Arguments: the machine's name, the URL of its member, CA file, certificate file, key file, writes
 * per second, seconds of the lock's lease.
 */
import { clockTime } from "$ffi/clock.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { EtcdClient, memberStatus, readKey, withMutex, writeKey } from "$lib/etcd/mod.ts";
import type { Operation } from "./linearizable.ts";
import { UPGRADE_MUTEX } from "../quorum.ts";

/** A result that the process prints. */
export type Report =
  | { readonly type: "ready" }
  | ({ readonly type: "operation" } & Omit<Operation, "toMs"> & {
    /** null if there was no response. */
    readonly toMs: number | null;
  })
  | { readonly type: "lock"; readonly fromMs: number; readonly toMs: number }
  | {
    readonly type: "status";
    readonly atMs: number;
    readonly leader: string;
    readonly id: string;
  };

/** Milliseconds of a clock that all processes of this host share. */
export function nowMs(): number {
  return Number(clockTime("MONOTONIC")) / 1e6;
}

const REGISTER = "test/register";
const CALL_MS = 4_000;
/** Limit of simultaneous operations. */
const MAX_OPERATIONS = 40;
const READS_PER_SECOND = 15;
const STATUS_MS = 50;

if (import.meta.main) {
  const [name = "", url = "", ca = "", crt = "", key = "", rate = "", ttl = ""] = Deno.args;
  const read = (path: string) => Deno.readTextFileSync(path);
  const client = { crt: read(crt), key: read(key) };
  const etcd = new EtcdClient({ endpoints: [url], ca: read(ca), client });
  const over = new AbortController();
  const { signal } = over;
  const out = new TextEncoder();
  const print = (report: Report): void => {
    Deno.stdout.writeSync(out.encode(`${JSON.stringify(report)}\n`));
  };
  let busy = 0;
  let written = 0;
  const operate = async (kind: Operation["kind"]): Promise<void> => {
    if (busy >= MAX_OPERATIONS || signal.aborted) return;
    busy++;
    const fromMs = nowMs();
    let value = kind === "write" ? `${name}${++written}` : undefined;
    let toMs: number | null = null;
    try {
      const call = { timeoutMs: CALL_MS };
      if (value !== undefined) await writeKey(etcd, REGISTER, value, call);
      else value = (await readKey(etcd, REGISTER, call)).value ?? "";
      toMs = nowMs();
    } catch {
      // A write without a response may have happened. A read without one has no result.
    } finally {
      busy--;
    }
    if (value !== undefined) print({ type: "operation", kind, value, fromMs, toMs });
  };
  const repeatLocking = async (): Promise<void> => {
    while (!signal.aborted) {
      const options = { name: UPGRADE_MUTEX, ttlSeconds: Number(ttl), waitMs: 10_000, signal };
      await withMutex(etcd, options, async (lost) => {
        const fromMs = nowMs();
        const endMs = fromMs + 200 + Math.random() * 1_500;
        // A suspended process does not use the lock, so the time of its suspension must not count.
        let toMs = fromMs;
        while (!lost.aborted && nowMs() < endMs) {
          toMs = nowMs();
          await systemClock.sleep(20, lost);
        }
        print({ type: "lock", fromMs, toMs });
      }).catch(() => {});
      await systemClock.sleep(50, signal);
    }
  };
  const watchLeader = async (): Promise<void> => {
    while (!signal.aborted) {
      const status = await memberStatus(etcd, { timeoutMs: 1_000 }).catch(() => undefined);
      if (status) {
        print({ type: "status", atMs: nowMs(), leader: status.leader, id: status.memberId });
      }
      await systemClock.sleep(STATUS_MS, signal);
    }
  };
  const timers = [
    setInterval(() => void operate("write"), 1_000 / Number(rate)),
    setInterval(() => void operate("read"), 1_000 / READS_PER_SECOND),
  ];
  print({ type: "ready" });
  const ending = Deno.stdin.readable.pipeTo(new WritableStream()).then(() => over.abort());
  await Promise.all([ending, repeatLocking(), watchLeader()]);
  for (const timer of timers) clearInterval(timer);
  while (busy > 0) await new Promise((resolve) => setTimeout(resolve, 20));
  etcd[Symbol.dispose]();
}
