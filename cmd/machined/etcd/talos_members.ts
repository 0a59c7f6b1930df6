/**
 * Finds the etcd members that run Talos. It reads nothing from Kubernetes, where a worker could
 * claim to be anything. A member counts as ours only with proof, which is kept in etcd so that it
 * still holds while that machine is off.
 */
import type { TLSSocket } from "node:tls";
import {
  type EtcdClient,
  listMembers,
  type Member,
  memberLabel,
  memberStatus,
  readLocalKeys,
  writeKey,
} from "$lib/etcd/mod.ts";
import { dialTls, socketPeer } from "$lib/grpc/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";

/** This prefix is followed by the ID of each member that has proved to be ours. */
const KEY_PREFIX = "talos:v1:provenMembers/";
const DIAL_MS = 3_000;

/** `unknown` if the machine API at an address doesn't respond. */
export type MemberSystem = "ours" | "talos" | "unknown";

export type IdentifyHost = (host: string) => Promise<MemberSystem>;

/** Identifies a machine by its API certificate. */
export function identifyByCertificate(
  ca: () => string | undefined,
  port = APID_PORT,
): IdentifyHost {
  return async (host) => {
    const identity = { ca: ca() ?? "" };
    if (identity.ca === "") return "unknown";
    const socket = await dialTls({ host, port, identity: () => identity })(DIAL_MS).catch(() => {});
    if (!socket) return "unknown";
    // The server ends the connection, because we send no client certificate.
    socket.on("error", () => {});
    const { isControlPlane } = socketPeer(socket as TLSSocket);
    socket.destroy();
    return isControlPlane ? "ours" : "talos";
  };
}

export interface IdentifiedMember {
  readonly id: string;
  readonly name: string;
  readonly system: MemberSystem;
}

/**
 * Returns the system of each member, and records the proof for those that are ours.
 *
 * @param etcd a client for this machine's member
 * @throws {Error} if etcd has no quorum
 */
export async function identifyMembers(
  etcd: EtcdClient,
  identify: IdentifyHost,
  signal: AbortSignal,
): Promise<IdentifiedMember[]> {
  const members = await listMembers(etcd, { signal });
  const { memberId } = await memberStatus(etcd, { signal });
  const { values: proven } = await readLocalKeys(etcd, KEY_PREFIX, { signal });
  return await Promise.all(members.map(async (member): Promise<IdentifiedMember> => {
    const { id } = member;
    const name = memberLabel(member);
    if (proven.has(KEY_PREFIX + id)) return { id, name, system: "ours" };
    const system = id === memberId ? "ours" : await identify(hostOf(member));
    if (system === "ours") await writeKey(etcd, KEY_PREFIX + id, "", { signal });
    return { id, name, system };
  }));
}

/** Returns a sentence about a member that runs Talos or might, or undefined if all are ours. */
export function describeTalosMember(members: readonly IdentifiedMember[]): string | undefined {
  const talos = members.find(({ system }) => system === "talos");
  if (talos) return `etcd member ${talos.name} runs Talos`;
  const silent = members.find(({ system }) => system === "unknown");
  return silent && `etcd member ${silent.name} is not responding and may be running Talos`;
}

/** Like `describeTalosMember()`, for the current members. See `identifyMembers()`. */
export async function findTalosMember(
  etcd: EtcdClient,
  identify: IdentifyHost,
  signal: AbortSignal,
): Promise<string | undefined> {
  return describeTalosMember(await identifyMembers(etcd, identify, signal));
}

function hostOf({ peerUrls: [url = ""] }: Member): string {
  return URL.parse(url)?.hostname.replace(/^\[|\]$/g, "") ?? "";
}
