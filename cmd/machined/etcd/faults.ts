/** Explains errors of etcd that do not name their cause. */
import { ContainerExitError } from "$lib/containerd/mod.ts";
import { type EtcdClient, listMembers } from "$lib/etcd/mod.ts";
import { advice, type Problem, ProblemError } from "$lib/problems/mod.ts";
import type { LogStore, Service } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type ContainerHost, type NodeContainer, runContainer } from "../containers/containers.ts";
import { ETCD_PEER_PORT, peerUrl } from "./data.ts";

/** Log lines that show why etcd exits. Its last line does not name the cause. */
const CAUSES: readonly (readonly [RegExp, Problem])[] = [
  // etcd then logs the end of its connections, and exits with code 0.
  [/permanently removed from the cluster/, {
    code: "etcd.removed",
    subject: "",
    detail: "this etcd member was removed from the cluster",
  }],
  [/cannot fetch cluster info from peer urls/, {
    code: "etcd.peersUnreachable",
    subject: "",
    detail: `no other etcd member is responding on port ${ETCD_PEER_PORT}`,
    remedy: advice("etcd.openPeerPort"),
  }],
];

/** Like `runContainer`, but gives the reason if etcd exits because of the cluster. */
export function runMember(
  host: ContainerHost,
  logs: Pick<LogStore, "writer">,
  container: NodeContainer,
  runIn: typeof runContainer = runContainer,
): Service["run"] {
  return async (signal, report) => {
    let reason: Problem | undefined;
    const watched = {
      writer(id: string) {
        const write = logs.writer(id);
        return (line: string) => {
          reason ??= CAUSES.find(([pattern]) => pattern.test(line))?.[1];
          write(line);
        };
      },
    };
    try {
      await runIn(host, watched, container)(signal, report);
    } catch (cause) {
      if (reason === undefined || signal.aborted) throw cause;
      throw new ProblemError(reason, { cause });
    }
  };
}

/** Matches the errors of etcdutl for a snapshot that it cannot use. */
const DAMAGED =
  /panic|fatal error|bucket|invalid database|checksum error|version mismatch|file size too small|seek /;
/**
 * Matches errors whose cause is on the node. They can come with the same panics as a bad snapshot.
 */
const NODE_FAULT =
  /no space left|input\/output error|permission denied|out of memory|cannot allocate/;

/** Explains why a snapshot was not restored. */
export function restoreProblem(error: unknown): Problem {
  const reason = messageOf(error);
  const line = error instanceof ContainerExitError ? error.output.replace(/^Error: /, "") : "";
  const problem = { code: "etcd.restoreFailed", subject: "" } as const;
  if (line.includes("snapshot missing hash")) {
    return {
      ...problem,
      detail: "the file has no checksum, so it is incomplete or was not saved by talosctl",
      remedy: advice("etcd.skipHashCheck"),
    };
  }
  const damage = line.includes("expected sha256")
    ? "checksum mismatch"
    : DAMAGED.test(line) && !NODE_FAULT.test(line) && line;
  if (!damage) return { ...problem, detail: reason };
  const remedy = advice("etcd.otherSnapshot");
  return { ...problem, detail: `the snapshot is damaged (${damage})`, remedy };
}

/** The leader ID that etcd reports when there is no leader. */
export const NO_LEADER = "0";

/**
 * Adds the likely cause to the error of a read. `leader` is the leader's ID according to the local
 * member.
 */
export function readFault(error: unknown, leader: string, note?: string): Error {
  const code = leader === NO_LEADER ? "etcd.noQuorum" : "etcd.slow";
  const detail = note ? `${note}: ${messageOf(error)}` : messageOf(error);
  return new ProblemError({ code, subject: "", detail }, { cause: error });
}

const LIST_MS = 1_000;

/**
 * Returns a note if etcd knows its local member by an address that the machine no longer has.
 * Without a quorum, the member cannot report its new one.
 */
export async function oldAddressNote(
  etcd: EtcdClient,
  memberId: string,
  addresses: readonly string[],
): Promise<string | undefined> {
  if (addresses.length === 0) return undefined;
  const members = await listMembers(etcd, { linearizable: false, timeoutMs: LIST_MS }).catch(
    () => [],
  );
  const urls = members.find(({ id }) => id === memberId)?.peerUrls;
  if (!urls || addresses.some((address) => urls.includes(peerUrl(address)))) return undefined;
  return `this node has a new address, but etcd still lists the old one (${urls.join(", ")})`;
}
