/** Saves and erases the data of etcd members, for the commands that replace it. */
import { isIP } from "node:net";
import { join } from "node:path";
import { UsageError } from "$lib/cli/mod.ts";
import { retry } from "$lib/clock/mod.ts";
import type { NodeReport } from "$lib/diagnosis/mod.ts";
import { checkDatabase, type DatabaseContents, readContents } from "$lib/etcd/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import type { Session } from "../session.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { saveSnapshot, snapshotOf } from "./snapshot_file.ts";

const { etcdErase, read } = MachineService.method;

export interface ReplaceOptions {
  readonly yes: boolean;
  readonly saveDir: string;
  /** The time limit for each step, in milliseconds. */
  readonly timeout: number;
}

/** The data of an etcd member, saved in a file on this computer. */
export interface SavedData {
  readonly member: NodeReport;
  readonly path: string;
  /** False for a copy of the database file, which lacks the checksum and the write-ahead log. */
  readonly isSnapshot: boolean;
}

/** Returns the value of `--nodes` that selects a node. */
export function addressOf({ target, node }: NodeReport): string {
  return target ?? node;
}

/** Returns the name and the address of a node, for a question before it's erased. */
export function describeNode(member: NodeReport): string {
  const name = member.answer?.state?.nodeName;
  return name ? `${name} (${addressOf(member)})` : addressOf(member);
}

/** Returns a client whose changes only the machine that sent this report accepts. */
export function changing(client: Client, member: NodeReport): Client {
  return client.only(addressOf(member)).expecting(member.answer?.state?.nodeName);
}

export function waitOptions({ out, signal }: Session, { timeout }: ReplaceOptions): WaitOptions {
  return { timeoutMs: timeout, signal, say: (line) => out.note(line) };
}

/** Returns whether a control plane has etcd data. Commands ask this before erasing any member. */
export async function hasData(client: Client, member: NodeReport): Promise<boolean> {
  const node = addressOf(member);
  const [answer] = await retry(() => client.only(node).unary(etcdErase, {}), {
    // Retry while the node is booting, as it is right after it has got its configuration.
    isRetriable: (error) => failureOf(node, error).status === "FailedPrecondition",
    pauseMs: 1_000,
    limitMs: 120_000,
    signal: client.signal,
  });
  return answer?.message.hadData ?? false;
}

/** Returns a new path at which to save the data of a member. */
export function savePath(
  { host }: Session,
  member: NodeReport,
  { saveDir }: ReplaceOptions,
): string {
  const name = `${addressOf(member)}-${new Date().toISOString()}.db`.replace(/[^\w.-]/g, "");
  return join(saveDir || join(host.home, ".talos", "etcd"), name);
}

/**
 * Saves a snapshot of a member, or else its database file. Returns undefined if it has neither.
 *
 * @throws {Error} if its data cannot be saved
 */
export async function saveData(
  { out, signal }: Session,
  client: Client,
  member: NodeReport,
  path: string,
): Promise<SavedData | undefined> {
  const node = addressOf(member);
  const own = () => client.only(node).asControlPlane();
  try {
    await saveSnapshot(path, snapshotOf(own(), { fromDiskIfDown: true }));
    return { member, path, isSnapshot: true };
  } catch (error) {
    signal.throwIfAborted();
    out.note(
      `warning: cannot take a snapshot on ${node}, so only its database file will be copied. The ` +
        "copy has no write-ahead log, so the latest writes may be missing: " +
        failureOf(node, error).reason,
    );
  }
  try {
    await saveSnapshot(path, databaseFile(own()), false);
    return { member, path, isSnapshot: false };
  } catch (error) {
    if (failureOf(node, error).status !== "NotFound") throw error;
    out.note(`${node}: no etcd database to save`);
    return undefined;
  }
}

async function* databaseFile(client: Client): AsyncGenerator<Uint8Array> {
  const path = "/var/lib/etcd/member/snap/db";
  for await (const { message } of client.stream(read, { path })) yield message.bytes;
  if (client.failures.length > 0) throw new NodesError(client.failures);
}

/** Reads saved data. Returns undefined, with a warning, if it is damaged. */
export async function readSaved(
  { out }: Session,
  { member, path }: SavedData,
): Promise<DatabaseContents | undefined> {
  using file = await Deno.open(path);
  const { size } = await file.stat();
  try {
    const checked = checkDatabase(file, size);
    if ("fault" in checked) throw new Error(checked.fault);
    return readContents(file, size);
  } catch (error) {
    out.note(
      `warning: cannot tell whether ${addressOf(member)} has newer data, ` +
        `because its etcd database is corrupted: ${messageOf(error)}`,
    );
    return undefined;
  }
}

/** Asks whether to do `what`, unless `--yes` is given. @throws {Error} unless the user agrees */
export async function confirm(
  session: Session,
  what: string,
  { yes }: ReplaceOptions,
): Promise<void> {
  if (yes) return;
  if (!session.host.interactive) throw new UsageError(`${what}; add --yes to confirm`);
  if (!await session.confirm(`${what}. Continue?`)) throw new Error("Canceled; nothing was erased");
}

/**
 * Stops an etcd member and the pods of its control plane, and erases its data.
 *
 * @param next the control planes of the new etcd cluster, in case the node knows other addresses
 */
export async function eraseData(
  client: Client,
  member: NodeReport,
  next: readonly NodeReport[],
  wait: WaitOptions,
): Promise<void> {
  const controlPlanes = next.flatMap((one) => {
    const address = addressOf(one);
    return isIP(address) === 0 ? one.answer?.addresses.slice(0, 1) ?? [] : [address];
  });
  await changing(client, member).unary(etcdErase, { confirm: true, controlPlanes }, wait);
}
