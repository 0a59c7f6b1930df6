import { exactly, group } from "$lib/cli/mod.ts";
import { checkDatabase } from "$lib/etcd/database.ts";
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
  summary: "Get the list of etcd cluster members",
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
  summary: "Tell nodes to leave etcd cluster",
  async run(_flags, session: Session) {
    const client = await session.changingClient();
    // The last two members must not leave at the same time, because the cluster could lose its
    // data.
    await client.unaryEach(MachineService.method.etcdLeaveCluster, {}, { inTurn: true });
  },
});

const forfeitCommand = command({
  summary: "Tell node to forfeit etcd cluster leadership",
  async run(_flags, session: Session) {
    await (await session.changingClient()).unary(MachineService.method.etcdForfeitLeadership, {});
  },
});

const removeCommand = command({
  summary: "Remove the node from etcd cluster",
  description: `Use this command only if you want to remove a member which is in broken state.
If there is no access to the node, or the node can't access etcd to call etcd leave.
Always prefer etcd leave over this command.`,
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
  summary: "Manage etcd alarms",
  children: [
    { names: ["disarm"], load: async () => alarmCommand("Disarm all alarms", "etcdAlarmDisarm") },
    { names: ["list"], load: async () => alarmCommand("List the alarms", "etcdAlarmList") },
  ],
});

const defragCommand = command({
  summary: "Shrink the database of a member, which does not respond meanwhile",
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
  summary: "Get the status of etcd cluster member",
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
  summary: "Stream snapshot of the etcd node to the path",
  description: `Take a snapshot of the node's etcd, check it and save it.
'talosctl bootstrap --recover-from' starts a cluster from it.

If '-' is given for <path>, the snapshot is written to stdout. It is valid only if the exit code is 0.`,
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

const checkSnapshotCommand = command({
  summary: "Check that a snapshot or a copy of the database of etcd is intact",
  description:
    `Check the checksum and the structure of a file for 'talosctl bootstrap --recover-from'.
It needs no node. Of several files from one cluster, that with the highest revision is the newest.`,
  args: exactly("<path>"),
  async run(_flags, { out }: Session, [path = ""]) {
    const check = new SnapshotCheck();
    for await (const chunk of fileChunks(path)) check.push(chunk);
    const { hasHash } = check;
    using file = await Deno.open(path);
    const found = hasHash && check.fault()
      ? { fault: "its checksum is wrong" }
      : checkDatabase(file, check.size);
    if ("fault" in found) throw new Error(`"${path}" is damaged: ${found.fault}; use another file`);
    out.line(
      hasHash
        ? `"${path}" is intact, with revision ${found.revision}`
        : `"${path}" has an intact structure, with revision ${found.revision}. It has no ` +
          "checksum: restore it with --recover-skip-hash-check",
    );
  },
});
