/**
 * A process that acquires the upgrade lock and prints `checking`, then holds the lock until it is
 * killed or loses it, which it prints as `lost`. Tests use it as a machine that loses power or
 * stops responding.
 *
 * Arguments: the URL of a member, CA file, certificate file, key file, seconds of the lease.
 */
import { aborted } from "$lib/clock/mod.ts";
import { EtcdClient } from "$lib/etcd/mod.ts";
import { acquireUpgradeLock } from "../quorum.ts";

const [url = "", ca = "", crt = "", key = "", ttl = ""] = Deno.args;
const read = (path: string) => Deno.readTextFileSync(path);
const client = { crt: read(crt), key: read(key) };
const etcd = new EtcdClient({ endpoints: [url], ca: read(ca), client });
const signal = new AbortController().signal;
const encoder = new TextEncoder();
await acquireUpgradeLock(etcd, async (lost) => {
  await Deno.stdout.write(encoder.encode("checking\n"));
  // The test kills the process here. The timer keeps it running until then.
  const timer = setTimeout(() => {}, 1_200_000);
  await aborted(lost);
  clearTimeout(timer);
  await Deno.stdout.write(encoder.encode("lost\n"));
}, { signal, waitMs: 60_000, ttlSeconds: Number(ttl) });
