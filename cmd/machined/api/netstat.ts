/** `Netstat`: the sockets of the host and of pods. */
import { Code, ConnectError } from "@connectrpc/connect";
import { readlink } from "node:fs/promises";
import { parseCmdline, parseSockets } from "$lib/procfs/mod.ts";
import { NODE_FILES, ROLES } from "$lib/role/mod.ts";
import { type NetstatRequest, NetstatRequest_Filter as Filter } from "$proto/machine/machine_pb.ts";
import type { MachineApi } from "./handlers.ts";
import type { ProcReader } from "./statistics.ts";

const PROTOCOLS = ["tcp", "tcp6", "udp", "udp6", "udplite", "udplite6", "raw", "raw6"] as const;
/** Limits for the memory of PID 1. Clients refuse responses over 4 MiB by default. */
const MAX_RECORDS = 20_000;
/** A read allocates its whole limit, so the small one is tried first. */
const TABLE_BYTES = [64 << 10, 16 << 20] as const;

/** Returns a name for the network namespace of a process. Empty for that of the host. */
export async function ownNetwork(pid: number): Promise<string> {
  const [own, host] = await Promise.all(
    [pid, "self"].map((name) => readlink(`/proc/${name}/ns/net`).catch(() => "")),
  );
  return own === host ? "" : own!.replace(/^net:\[(\d+)\]$/, "net-$1");
}

/** Lists sockets, with their processes if the client asks for them. */
export function netstatApi(proc: ProcReader): MachineApi<"netstat"> {
  return {
    async netstat(request, { signal }) {
      const { filter, feature, l4proto } = request;
      const pids = (await proc.listProc()).filter((name) => /^\d+$/.test(name)).map(Number);
      const records = [];
      for (const [netns, pid] of await namespaces(request, pids)) {
        for (const protocol of PROTOCOLS.filter((name) => l4proto?.[name])) {
          signal.throwIfAborted();
          const text = await readTable(proc, `${pid}/net/${protocol}`);
          for (const row of parseSockets(text)) {
            if (filter === (row.remoteport === 0 ? Filter.CONNECTED : Filter.LISTENING)) continue;
            if (records.push({ ...row, l4proto: protocol, netns }) > MAX_RECORDS) throw tooMany();
          }
        }
      }
      const inodes = new Set(records.map(({ inode }) => inode));
      const found = await owners(proc, feature?.pid ? pids : [], inodes, signal);
      // The client of 1.12 crashes on a record without `process`.
      const connectrecord = records.map((one) => ({ ...one, process: found.get(one.inode) ?? {} }));
      return { messages: [{ connectrecord }] };
    },
  };
}

async function readTable({ readProc }: ProcReader, path: string): Promise<string> {
  for (const limit of TABLE_BYTES) {
    // The kernel can lack a protocol, and a pod can end meanwhile.
    const text = await readProc(path, limit).catch(() => "");
    if (text.length < limit) return text;
  }
  throw tooMany();
}

function tooMany(): ConnectError {
  const message = "Cannot list sockets: too many results; filter by protocol or pod";
  return new ConnectError(message, Code.ResourceExhausted);
}

/** Returns one process of each requested namespace, by the name of the namespace. */
async function namespaces({ netns }: NetstatRequest, pids: readonly number[]) {
  const found = new Map<string, number | "self">(
    netns?.hostnetwork === false ? [] : [["", "self"]],
  );
  if (!netns?.allnetns && !netns?.netns.length) return found;
  for (const pid of pids) {
    const name = await ownNetwork(pid);
    const isWanted = name !== "" && (netns.allnetns || netns.netns.includes(name));
    if (isWanted && !found.has(name)) found.set(name, pid);
  }
  return found;
}

/** Returns the first process that has each of these sockets open, by inode. */
async function owners(
  { listProc, readProc, readProcLink }: ProcReader,
  pids: readonly number[],
  inodes: ReadonlySet<bigint>,
  signal: AbortSignal,
) {
  const found = new Map<bigint, { pid: number; name: string }>();
  for (const pid of pids) {
    let name: string | undefined;
    for (const fd of await listProc(`${pid}/fd`).catch(() => [])) {
      signal.throwIfAborted();
      const target = await readProcLink(`${pid}/fd/${fd}`).catch(() => "");
      const inode = BigInt(/^socket:\[(\d+)\]$/.exec(target)?.[1] ?? -1);
      if (!inodes.has(inode) || found.has(inode)) continue;
      name ??= await programName(readProc, pid);
      found.set(inode, { pid, name });
    }
  }
  return found;
}

/**
 * Returns the name of a process. All daemons of the node are one program, so they are named by
 * their role.
 */
export async function programName(readProc: ProcReader["readProc"], pid: number): Promise<string> {
  const read = (file: string) => readProc(`${pid}/${file}`).catch(() => "");
  const name = (await read("comm")).trim();
  const args = ["deno", "talos-node"].includes(name) ? parseCmdline(await read("cmdline")) : [];
  const at = args.findIndex((one) => one === NODE_FILES.bundle || one === NODE_FILES.compiled);
  return ROLES.find((role) => role === args[at + 1]) ?? name;
}
