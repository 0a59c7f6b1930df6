import { exactly, group } from "$lib/cli/mod.ts";
import { checkDatabase, storageVersion } from "$lib/etcd/database.ts";
import { SnapshotCheck } from "$lib/etcd/snapshot_check.ts";
import {
  EtcdMemberAlarm_Type,
  type EtcdStatus,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { command, type Session, tableCommand } from "../session.ts";
import { humanBytes, nodeRows } from "../output/format.ts";
import { saveSnapshot, snapshotOf } from "../backup/snapshot_file.ts";
import { fileChunks } from "../files.ts";
import { etcdMembers } from "./_completion.ts";

const membersCommand = tableCommand({
  summary: "List the etcd members",
  async run(_flags, session: Session) {
    const client = await session.client();
    const answers = await client.unary(MachineService.method.etcdMemberList, { queryLocal: true });
    const rows = answers.map(({ node, message }) => [node, message.members.join(",")]);
    const table = [["NODE", "MEMBERS"], ...rows];
    const showsNode = session.out.encode || answers.some(({ named }) => named);
    session.out.table(showsNode ? table : table.map((row) => row.slice(1)));
  },
});

const leaveCommand = command({
  summary: "Remove nodes from the etcd cluster and erase their etcd data",
  async run(_flags, session: Session) {
    const client = await session.changingClient();
    // The last two members must not leave at the same time, because the cluster could lose its
    // data.
    await client.unaryEach(MachineService.method.etcdLeaveCluster, {}, { inTurn: true });
  },
});

const forfeitCommand = command({
  summary: "Transfer etcd leadership to another member",
  async run(_flags, session: Session) {
    await (await session.changingClient()).unary(MachineService.method.etcdForfeitLeadership, {});
  },
});

const removeCommand = command({
  summary: "Remove a failed member from etcd",
  description: `Remove a failed member from etcd

This is for a member that cannot leave on its own because its node is down or cut off from etcd.
Run it on a healthy control plane node. For a working member, use 'talosctl etcd leave', which also
stops etcd and erases its data.`,
  args: exactly("<hostname>"),
  async run(_flags, session: Session, [member = ""]) {
    const client = await session.client();
    // With several nodes, one would remove the member, and the others would not find it.
    const one = client.nodes.length > 1 ? client.withoutNodes() : client;
    await one.unary(MachineService.method.etcdRemoveMember, { member });
  },
  complete: async (session, args) => args.length > 0 ? [] : await etcdMembers(session),
});

function alarmCommand(summary: string, method: "etcdAlarmList" | "etcdAlarmDisarm") {
  return tableCommand({
    summary,
    async run(_flags, session: Session) {
      const answers = await (await session.client()).unary(MachineService.method[method], {});
      const rows = nodeRows(
        answers,
        ({ memberAlarms }) =>
          memberAlarms.map((
            one,
          ) => [memberId(one.memberId), EtcdMemberAlarm_Type[one.alarm] ?? ""]),
      );
      session.out.table([["NODE", "MEMBER", "ALARM"], ...rows]);
    },
  });
}

const alarmGroup = group<Session>({
  summary: "List and clear etcd alarms",
  children: [
    { names: ["disarm"], load: async () => alarmCommand("Clear all alarms", "etcdAlarmDisarm") },
    { names: ["list"], load: async () => alarmCommand("List active alarms", "etcdAlarmList") },
  ],
});

const defragCommand = command({
  summary: "Defragment a member's database; the member is unavailable until it finishes",
  async run(_flags, session: Session) {
    const client = await session.changingClient();
    const options = { inTurn: true, timeoutMs: 10 * 60_000 };
    await client.unaryEach(MachineService.method.etcdDefragment, {}, options);
  },
});

export const etcdCommand = group<Session>({
  children: [
    { names: ["alarm"], load: () => Promise.resolve(alarmGroup) },
    { names: ["check-snapshot"], load: () => Promise.resolve(checkSnapshotCommand) },
    { names: ["defrag"], load: () => Promise.resolve(defragCommand) },
    { names: ["forfeit-leadership"], load: () => Promise.resolve(forfeitCommand) },
    { names: ["leave"], load: () => Promise.resolve(leaveCommand) },
    { names: ["members"], load: () => Promise.resolve(membersCommand) },
    { names: ["recover"], load: async () => (await import("./etcd_recovery.ts")).recoverCommand },
    { names: ["rejoin"], load: async () => (await import("./etcd_recovery.ts")).rejoinCommand },
    { names: ["remove-member"], load: () => Promise.resolve(removeCommand) },
    { names: ["snapshot"], load: () => Promise.resolve(snapshotCommand) },
    { names: ["status"], load: () => Promise.resolve(statusCommand) },
  ],
});

const HEADER = [
  ...["NODE", "MEMBER", "DB SIZE", "IN USE", "LEADER", "RAFT INDEX", "RAFT TERM"],
  ...["RAFT APPLIED INDEX", "LEARNER", "ERRORS"],
] as const;

const statusCommand = tableCommand({
  summary: "Show each member's database size, leader and Raft state",
  async run(_flags, session: Session) {
    const client = await session.client();
    const answers = await client.unary(MachineService.method.etcdStatus, {});
    session.out.table([HEADER, ...nodeRows(answers, statusRows)]);
  },
});

/** Returns the row of a member without the node, or none if there is no status. */
function statusRows({ memberStatus: status }: EtcdStatus): string[][] {
  if (!status) return [];
  return [[
    memberId(status.memberId),
    humanBytes(status.dbSize),
    `${humanBytes(status.dbSizeInUse)} (${share(status.dbSizeInUse, status.dbSize)})`,
    status.leader === 0n ? "none" : memberId(status.leader),
    String(status.raftIndex),
    String(status.raftTerm),
    String(status.raftAppliedIndex),
    String(status.isLearner),
    status.errors.join(", "),
  ]];
}

/** Formats a member ID in hexadecimal, as etcd does. */
function memberId(id: bigint): string {
  return id.toString(16).padStart(16, "0");
}

function share(part: bigint, whole: bigint): string {
  return whole === 0n ? "0.00%" : `${(Number(part) / Number(whole) * 100).toFixed(2)}%`;
}

const snapshotCommand = command({
  summary: "Save an etcd snapshot to a local file",
  description: `Save an etcd snapshot to a local file

The snapshot is verified as it is downloaded. To restore it, use 'talosctl backup restore' or
'talosctl bootstrap --recover-from FILE'.

An existing file is renamed to <path>.previous-1. The last three such files are kept.

Pass - as <path> to write to stdout. In that case, discard the output unless the exit status is 0.`,
  args: exactly("<path>"),
  async run(_flags, session: Session, [path = ""]) {
    const client = await session.oneNodeClient("etcd snapshot");
    if (path === "-" || path === "/dev/stdout") {
      const check = new SnapshotCheck();
      for await (const chunk of snapshotOf(client)) {
        check.push(chunk);
        session.out.write(chunk);
      }
      return check.requireValid();
    }
    const size = await saveSnapshot(path, snapshotOf(client));
    session.out.line(`etcd snapshot saved to "${path}" (${size} bytes)`);
  },
});

/** Says which etcd a node needs in order to restore a snapshot with this storage version. */
async function versionAdvice(version: string | undefined): Promise<string> {
  if (version === undefined) return "etcd version: not recorded, which is normal before 3.6";
  const { IMPLICIT_ETCD_IMAGE, oldEtcdFault, etcdImageFor } = await import("$lib/config/mod.ts");
  const line = `etcd version: ${version}`;
  if (!oldEtcdFault(IMPLICIT_ETCD_IMAGE, { what: "the snapshot", version })) return line;
  const image = etcdImageFor(version);
  if (!image) throw new Error(`This release cannot restore a snapshot from etcd ${version}`);
  return `${line}; to restore it, every control plane node needs "image: ${image}" under ` +
    "cluster.etcd";
}

const checkSnapshotCommand = command({
  summary: "Verify an etcd snapshot or a copy of the etcd database",
  description: `Verify an etcd snapshot or a copy of the etcd database

Checks the file's checksum and structure offline, and prints its revision and etcd version. If you
have several files from the same cluster, the one with the highest revision is the newest.`,
  args: exactly("<path>"),
  async run(_flags, { out }: Session, [path = ""]) {
    const check = new SnapshotCheck();
    for await (const chunk of fileChunks(path)) check.push(chunk);
    const { hasHash } = check;
    using file = await Deno.open(path);
    const found = hasHash && check.fault()
      ? { fault: "checksum mismatch" }
      : checkDatabase(file, check.size);
    if ("fault" in found) {
      throw new Error(`"${path}" is corrupted: ${found.fault}; use another file`);
    }
    out.line(
      hasHash
        ? `"${path}" is intact (revision ${found.revision})`
        : `"${path}" has a valid structure (revision ${found.revision}) but no checksum; ` +
          "restore it with --recover-skip-hash-check",
    );
    out.line(await versionAdvice(storageVersion(file, check.size)));
  },
});
