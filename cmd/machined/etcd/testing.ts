/** Restores snapshots with the real etcdutl, into the directory of a `TestEtcd`. */
import assert from "node:assert/strict";
import { etcdImageFor } from "$lib/config/mod.ts";
import type { ContainerSpec } from "$lib/containerd/mod.ts";
import { snapshot } from "$lib/etcd/mod.ts";
import {
  componentProgram,
  type MemberStart,
  type RunningMember,
  type TestEtcd,
} from "$lib/etcd/testing.ts";
import type { KnownCluster } from "./cluster_record.ts";
import { DataDirectory, ETCD_DATA_DIR, ETCD_SNAPSHOT, SnapshotFile } from "./data.ts";
import { recordPendingRestore, restoreSnapshot } from "./restore.ts";

export async function takeSnapshot(cluster: TestEtcd, member: RunningMember): Promise<Uint8Array> {
  using etcd = cluster.client(member);
  return await new Blob(await Array.fromAsync(snapshot(etcd))).bytes();
}

/** Runs the command of a container with the file `snapshot` and the data of the member `name`. */
export async function etcdutl(
  { directory }: TestEtcd,
  name: string,
  spec: ContainerSpec,
  version?: string,
): Promise<{ readonly code: number; readonly text: string }> {
  const [, ...args] = spec.args.map((text) =>
    text.replace(ETCD_SNAPSHOT, `${directory}/snapshot`).replace(
      ETCD_DATA_DIR,
      `${directory}/${name}`,
    )
  );
  const program = componentProgram(version ? `etcdutl@${version}` : "etcdutl")!;
  const { code, stderr } = await new Deno.Command(program, { args }).output();
  return { code, text: new TextDecoder().decode(stderr) };
}

/** Restores a snapshot like a node, and starts the member. `last` is what the node has on STATE. */
export async function restoreMember(
  cluster: TestEtcd,
  name: string,
  bytes: Uint8Array,
  { last, ...start }: Omit<MemberStart, "name"> & { readonly last?: KnownCluster } = {},
): Promise<RunningMember> {
  const data = new DataDirectory(`${cluster.directory}/${name}`);
  const snapshotFile = new SnapshotFile(`${cluster.directory}/snapshot`);
  await Deno.writeFile(snapshotFile.path, bytes);
  await restoreSnapshot({
    data,
    snapshotFile,
    clusterRecord: { last: async () => last },
    identity: { name, address: "127.0.0.1" },
    image: etcdImageFor(start.version ?? "3.6")!,
    nowMs: Date.now(),
    async run(spec) {
      const { code, text } = await etcdutl(cluster, name, spec, start.version);
      assert.equal(code, 0, text);
      assert.equal(await data.holdsMember(), false, "a power failure leaves no partial data");
    },
  }, { skipHashCheck: false, replacedClusters: [], highestRevision: 0 });
  const member = await cluster.start({ name, ...start });
  await cluster.healthy(member);
  const access = { local: async () => cluster.client(member) };
  await recordPendingRestore(data, access, new AbortController().signal);
  return member;
}
