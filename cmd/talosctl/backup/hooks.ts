/** The backup functions that other commands call, for example to save a backup before a change. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, type NodeFailure, NodesError } from "../client/errors.ts";
import { humanBytes } from "../output/format.ts";

const SAVE = { timeoutMs: 60 * 60_000 };

/**
 * Asks one control plane after the other for a backup, until one succeeds, and returns a line that
 * reports it. Returns undefined if no control plane that answers has `cluster.backup`.
 *
 * @throws {NodesError} if all attempts fail
 */
export async function backUp(
  client: Client,
  nodes: readonly string[],
  request = { beforeChange: false },
): Promise<string | undefined> {
  const failures: NodeFailure[] = [];
  for (const node of nodes) {
    try {
      const [saved] = await client.only(node).unary(
        MachineService.method.etcdBackup,
        request,
        SAVE,
      );
      return `saved backup ${saved!.message.name} (${humanBytes(saved!.message.size)})`;
    } catch (error) {
      client.signal.throwIfAborted();
      failures.push(failureOf(node, error));
    }
  }
  const real = failures.filter(({ status }) => status !== "NotFound");
  const isUnset = real.length < failures.length &&
    real.every((one) => one.status === "Unavailable");
  if (real.length === 0 || isUnset) return undefined;
  throw new NodesError(real.filter((one, i) => one.reason !== real[i - 1]?.reason));
}

/** Saves a backup if the cluster has `cluster.backup`. @throws {Error} if that fails */
export async function backUpFirst(
  client: Client,
  controlPlanes: readonly string[],
  say: (line: string) => void,
): Promise<void> {
  const line = await backUp(client, controlPlanes, { beforeChange: true }).catch((cause) => {
    if (!(cause instanceof NodesError)) throw cause;
    throw new Error(
      "Cannot take a backup before the change (use --skip-backup to continue without one): " +
        cause.message,
    );
  });
  if (line) say(line);
}

/**
 * Returns the name of the newest backup in the bucket of a configuration. It prefers those that the
 * cluster has signed. @throws {BucketError}
 */
export async function newestBackup(
  { cluster }: MachineConfig,
  signal: AbortSignal,
  isLocalCluster = false,
): Promise<string | undefined> {
  const { backup } = cluster;
  if (!backup) return undefined;
  const { listBackups } = await import("$lib/backup/mod.ts");
  const { signedBy } = await import("./choose.ts");
  const { openBucket } = await import("./place.ts");
  const { AWS_CA_BUNDLE, AWS_ENDPOINT_URL, AWS_ENDPOINT_URL_S3 } = Deno.env.toObject();
  const env = { AWS_CA_BUNDLE, AWS_ENDPOINT_URL, AWS_ENDPOINT_URL_S3 };
  using bucket = await openBucket(backup.s3, env, signal, isLocalCluster);
  const [signed] = await signedBy(bucket, cluster);
  return (signed ?? (await listBackups(bucket))[0])?.name;
}
