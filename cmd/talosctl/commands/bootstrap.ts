import { flag } from "$lib/cli/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { fileChunks } from "../files.ts";
import { findObstacles, isOfConfiguration } from "../nodes/obstacles.ts";
import { diagnosisLines } from "../output/diagnosis.ts";
import { command, type Session } from "../session.ts";

/** The node answers when it has pulled the image, restored the data and started etcd. */
const REPAIR = { timeoutMs: 30 * 60_000 };

/**
 * How long to wait for Kubernetes. After /var was erased, the node has to pull the images of
 * Kubernetes again.
 */
const KUBERNETES_MS = 15 * 60_000;

export const bootstrapCommand = command({
  description:
    `Bootstrap the cluster: the node starts a new etcd cluster, which the other control plane nodes
join. Run it once for each cluster, on one node. With --recover-from, etcd starts from a snapshot
that 'talosctl etcd snapshot' has saved. A node that was part of a cluster starts an empty one
only with --force, and the command then waits until etcd runs. After --recover-from, it also checks
Kubernetes on this node. 'talosctl backup restore' restores and checks all control planes.`,
  flags: {
    force: flag.boolean("start a new cluster although the node knows of another one"),
    recoverFrom: flag.string("recover etcd cluster from the snapshot"),
    recoverSkipHashCheck: flag.boolean(
      "skip integrity check when recovering etcd (use when recovering from data directory copy)",
    ),
  },
  async run({ force, recoverFrom, recoverSkipHashCheck }, session: Session) {
    const client = await session.oneNodeClient("bootstrap", session.changingClient());
    const { bootstrap, etcdRecover } = MachineService.method;
    const outlook = await checkStart(client, session);
    if (recoverFrom === "") {
      const answers = await client.unary(bootstrap, { force }, force ? REPAIR : {});
      if (force) session.out.line("etcd runs with an empty cluster");
      else session.out.result(answers, `${outlook}; "talosctl health" waits for it`);
      return;
    }
    await client.upload(etcdRecover, chunksOf(recoverFrom));
    await client.unary(bootstrap, { recoverEtcd: true, recoverSkipHashCheck, force }, REPAIR);
    const { awaitOwnRestore } = await import("../backup/restore_wait.ts");
    const say = (line: string) => session.out.note(line);
    await awaitOwnRestore(client, { timeoutMs: KUBERNETES_MS, signal: session.signal, say });
    session.out.line(`etcd is restored from "${recoverFrom}"`);
  },
});

/**
 * Prints what keeps etcd from starting, and returns what the user can expect after the request.
 *
 * @throws {Error} if the configuration has to change. Other causes can end by themselves.
 */
async function checkStart(client: Client, session: Session): Promise<string> {
  const obstacles = await findObstacles(client, {
    service: "etcd",
    mayRepair: ({ code }) => problemType(code).area === "etcd",
    flags: session.selection.flags,
  });
  if (obstacles.causes.length === 0) return "the cluster is starting";
  session.out.note(diagnosisLines(obstacles).join("\n"));
  if (obstacles.causes.some((cause) => cause.confirmed && isOfConfiguration(cause))) {
    throw new Error(
      "Cannot bootstrap: etcd cannot start with this configuration; correct it, and try again",
    );
  }
  return "the cluster starts only when this problem has ended";
}

async function* chunksOf(
  path: string,
): AsyncGenerator<{ readonly bytes: Uint8Array }> {
  for await (const bytes of fileChunks(path)) yield { bytes };
}
