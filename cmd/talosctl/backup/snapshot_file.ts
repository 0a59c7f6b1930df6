/** Downloads a snapshot of etcd to a file. */
import { dirname } from "node:path";
import { SnapshotCheck } from "$lib/etcd/snapshot_check.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { fileReason, keepPrevious, SECRET, writeAll } from "../files.ts";

/** Yields the snapshot of one node. */
export async function* snapshotOf(
  client: Client,
  { fromDiskIfDown = false } = {},
): AsyncGenerator<Uint8Array> {
  const stream = client.stream(MachineService.method.etcdSnapshot, { fromDiskIfDown });
  for await (const { message } of stream) yield message.bytes;
  if (client.failures.length > 0) throw new NodesError(client.failures);
}

/**
 * Saves a snapshot and returns its size. It writes a temporary file and renames it only if the
 * checksum is right, so that an incomplete snapshot never looks like a backup. It keeps the
 * file that it replaces.
 *
 * @throws {Error} if the snapshot is damaged or cannot be written
 */
export async function saveSnapshot(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
  hasHash = true,
): Promise<number> {
  // Write to the target of a symbolic link, which may lead to a larger disk, and keep the link.
  const target = await Deno.realPath(path).catch(() => path);
  // The name is random, because another process may write a snapshot to the same path.
  const part = `${target}.${crypto.randomUUID()}.part`;
  const check = new SnapshotCheck();
  const old = await statIfPresent(path);
  if (old && !old.isFile) throw new Error(`Cannot write "${path}": not a regular file`);
  try {
    await Deno.mkdir(dirname(path), { recursive: true });
    using file = await Deno.open(part, { write: true, createNew: true, mode: SECRET });
    for await (const chunk of chunks) {
      check.push(chunk);
      await writeAll(file, chunk);
    }
    if (hasHash) check.requireValid();
    await file.sync();
    await keepPrevious(target);
    await Deno.rename(part, target);
    return check.size;
  } catch (error) {
    await Deno.remove(part).catch(() => {});
    if (!(error instanceof Error) || !isFileError(error)) throw error;
    throw new Error(`Cannot write "${path}": ${fileReason(error)}`, { cause: error });
  }
}

function isFileError(error: Error): boolean {
  return Object.values(Deno.errors).some((kind) => error instanceof kind) ||
    /os error \d+/.test(error.message);
}
