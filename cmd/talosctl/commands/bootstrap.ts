import { flag } from "$lib/cli/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { fileChunks } from "../files.ts";
import { findObstacles, isOfConfiguration } from "../nodes/obstacles.ts";
import { findRunningEtcd } from "../nodes/running_etcd.ts";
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
  description: `Start etcd and Kubernetes on a new cluster

Run this once per cluster, on a single control plane node. That node creates the etcd cluster, and
the other control plane nodes join it.

The command refuses if the node has already been part of a cluster, or if another control plane node
in your talosconfig or cluster folder is running etcd. With --force, it creates an empty cluster
anyway, and waits until etcd is running.

With --recover-from, etcd restores a file saved by 'talosctl etcd snapshot FILE', and the command
checks Kubernetes on this node. To restore and check all control plane nodes, use
'talosctl backup restore' instead.`,
  flags: {
    force: flag.boolean("create a new etcd cluster even if one is already known"),
    recoverFrom: flag.string("snapshot file to load into the new etcd cluster"),
    recoverSkipHashCheck: flag.boolean(
      "accept a raw copy of the etcd database, which has no checksum",
    ),
  },
  async run({ force, recoverFrom, recoverSkipHashCheck }, session: Session) {
    const client = await session.oneNodeClient("bootstrap", session.changingClient());
    const { bootstrap, etcdRecover } = MachineService.method;
    if (recoverFrom !== "") {
      // A restore usually follows a reset, which returns early in the next boot.
      const { awaitEtcdService } = await import("../nodes/reset_wait.ts");
      await awaitEtcdService(client, (line) => session.out.note(line));
    }
    const outlook = await checkStart(client, session);
    if (!force) await refuseSecondCluster(client, session, { needsQuorum: recoverFrom !== "" });
    if (recoverFrom === "") {
      const answers = await client.unary(bootstrap, { force }, force ? REPAIR : {});
      if (force) session.out.line("etcd is running as a new, empty cluster");
      else {session.out.result(
          answers,
          `${outlook}; run "talosctl health" to wait until it is ready`,
        );}
      return;
    }
    await client.upload(etcdRecover, chunksOf(recoverFrom));
    await client.unary(bootstrap, { recoverEtcd: true, recoverSkipHashCheck, force }, REPAIR);
    const { awaitOwnRestore } = await import("../backup/restore_wait.ts");
    const say = (line: string) => session.out.note(line);
    await awaitOwnRestore(client, { timeoutMs: KUBERNETES_MS, signal: session.signal, say });
    session.out.line(`etcd was restored from "${recoverFrom}"`);
  },
});

/** The node does this check too, but a blank one knows only the hosts in its configuration. */
async function refuseSecondCluster(
  client: Client,
  session: Session,
  search: { readonly needsQuorum: boolean },
): Promise<void> {
  const member = await findRunningEtcd(client, await session.selection.knownNodes(), search);
  if (member === undefined) return;
  throw new Error(
    `Cannot bootstrap: the cluster is already bootstrapped: etcd is running on ${member}. ` +
      "If this node doesn't join it automatically, add that node's IP address to " +
      "cluster.apiServer.certSANs in this node's configuration. To start a separate cluster " +
      "anyway, add --force",
  );
}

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
      "Cannot bootstrap: etcd cannot start with this configuration; fix the problem and try again",
    );
  }
  return "the cluster will start once this problem is fixed";
}

async function* chunksOf(
  path: string,
): AsyncGenerator<{ readonly bytes: Uint8Array }> {
  for await (const bytes of fileChunks(path)) yield { bytes };
}
