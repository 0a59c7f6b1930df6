/**
 * Makes a snapshot of a member that does not answer. etcd serves no client until it has had a
 * quorum, and its database file alone can lack writes that are only in the write-ahead log. So a
 * copy of the member starts as a cluster of its own, which applies that log to the database.
 */
import { createHash } from "node:crypto";
import { join } from "node:path/posix";
import type { ContainerSpec } from "$lib/containerd/mod.ts";
import { removeIfPresent } from "$lib/files/mod.ts";
import { entriesIn } from "../process/files.ts";
import { type DataDirectory, ETCD_UID } from "./data.ts";

export interface DiskSnapshotDeps {
  readonly data: Pick<DataDirectory, "path" | "uid">;
  /** Runs `work` while the member is stopped. */
  readonly whileStopped: (work: () => Promise<void>) => Promise<void>;
  /** Runs a container with the image of etcd until `signal` is aborted. Rejects if it exits. */
  readonly run: (
    spec: ContainerSpec,
    onLine: (line: string) => void,
    signal: AbortSignal,
  ) => Promise<void>;
}

/** etcd logs this when it has applied all committed entries (server/embed/serve.go). */
const READY = "ready to serve client requests";
/** Time to read a database of some gigabytes from a slow disk. */
const START_MS = 10 * 60_000;

/** Yields a snapshot in the format of etcd: the database, then its SHA-256. */
export async function* snapshotFromDisk(
  { data, whileStopped, run }: DiskSnapshotDeps,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
  const copy = `${data.path}.copy`;
  await removeIfPresent(copy, { recursive: true });
  try {
    await whileStopped(() => copyTree(data.path, copy, data.uid));
    const ready = new AbortController();
    const onLine = (line: string) => line.includes(READY) && ready.abort();
    const over = AbortSignal.any([signal, ready.signal, AbortSignal.timeout(START_MS)]);
    await run(replayContainer(copy), onLine, over);
    if (!ready.signal.aborted) throw new Error("Timed out reading etcd's write-ahead log");
    const hash = createHash("sha256");
    const database = await Deno.open(join(copy, "member", "snap", "db"));
    for await (const chunk of database.readable) {
      hash.update(chunk);
      yield chunk;
    }
    yield new Uint8Array(hash.digest());
  } finally {
    await removeIfPresent(copy, { recursive: true });
  }
}

async function copyTree(from: string, to: string, uid: number | undefined): Promise<void> {
  const own = async (path: string) => uid !== undefined && await Deno.chown(path, uid, uid);
  await Deno.mkdir(to, { mode: 0o700 });
  await own(to);
  // etcd owns the directory, so a link in it must not be followed with the rights of root.
  for (const { name, isDirectory, isFile } of await entriesIn(from)) {
    if (isDirectory) await copyTree(join(from, name), join(to, name), uid);
    // etcd allocates its next log file in advance, as a `.tmp` file of 64 MB.
    if (!isFile || name.endsWith(".tmp")) continue;
    await Deno.copyFile(join(from, name), join(to, name));
    await own(join(to, name));
  }
}

/**
 * Returns the container that starts the copy. It listens only on sockets in the copy, and has no
 * certificate, so neither clients nor the other members can mistake it for the real member.
 */
function replayContainer(copy: string): ContainerSpec {
  return {
    args: [
      "/usr/local/bin/etcd",
      `--data-dir=${copy}`,
      "--force-new-cluster",
      `--listen-client-urls=unix://${copy}/client.sock`,
      "--advertise-client-urls=http://unused.invalid:2379",
      `--listen-peer-urls=unix://${copy}/peer.sock`,
      // A negative value turns the limit off. The member may have had a higher one than the
      // default.
      "--quota-backend-bytes=-1",
    ],
    user: { uid: ETCD_UID, gid: ETCD_UID },
    mounts: [{ destination: copy, source: copy, options: ["rbind", "rw"] }],
    cgroup: "/podruntime/etcd-copy",
  };
}
