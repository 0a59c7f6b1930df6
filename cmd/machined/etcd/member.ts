/**
 * Decides how etcd starts on this machine: from its existing data, as a new cluster, or as a new
 * member of an existing cluster. Also builds etcd's command line.
 */
import { isIP } from "node:net";
import type { Clock } from "$lib/clock/mod.ts";
import { ETCD_FLAGS } from "$lib/config/mod.ts";
import {
  addMember,
  type EtcdClient,
  EtcdError,
  isRunning,
  listMembers,
  type Member,
  memberStatus,
  promoteMember,
  removeMember,
  updateMember,
} from "$lib/etcd/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { type Problem, type ProblemCode, ProblemError, problemText } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { UNNAMED } from "../identity/names.ts";
import { etcdAddresses, type EtcdSubnets } from "../identity/subnets.ts";
import type { EtcdAccess } from "./access.ts";
import {
  clientUrl,
  type DataDirectory,
  ETCD_DATA_DIR,
  ETCD_PEER_PORT,
  ETCD_PKI_DIR,
  type MemberIdentity,
  peerUrl,
} from "./data.ts";
import { clusterRequirement, requireEtcd } from "./version.ts";

/**
 * When this machine may start a new cluster: if `requested` by `talosctl bootstrap`, or `ifAlone`
 * for the `init` machine type. A former member only does so if `forced` by `bootstrap --force`.
 */
export type NewClusterPolicy = "forced" | "requested" | "ifAlone" | "never";

export interface PrepareInput {
  readonly identity: MemberIdentity;
  /** The etcd image that the member will run. */
  readonly image: string;
  readonly data: Pick<
    DataDirectory,
    "holdsMember" | "leavingMember" | "recordLeaving" | "storageVersion" | "wipe"
  >;
  readonly access: Pick<EtcdAccess, "others" | "at" | "endpointAnswers">;
  readonly newCluster: NewClusterPolicy;
  /** Why the last bootstrap failed. If set, each start makes only one attempt to join a cluster. */
  readonly bootstrapFault?: Problem | undefined;
  /** Returns the URL of an etcd member on another machine, or undefined if none is found. */
  readonly findCluster: (signal: AbortSignal) => Promise<string | undefined>;
  /** Returns how many other control planes take priority if several are bootstrapped at once. */
  readonly countPreceding: (signal: AbortSignal) => Promise<number>;
  /** Whether this machine has been in a cluster before. A new one would split or replace it. */
  readonly wasMember: boolean;
  readonly clock: Pick<Clock, "monotonic" | "sleep">;
  /** `cause` is set if the line explains why this machine can't join. */
  readonly log: (line: string, cause?: Problem) => void;
}

/** How long the service keeps trying to join, each time it starts. */
const JOIN_LIMIT_MS = 10 * 60_000;
const RETRY_MS = 3_000;
/** How long etcd can take to respond after a bootstrap, on typical hardware. */
const START_MS = 15_000;
const SEARCH_PERIOD_MS = 1_000;
/** How many times an `init` machine looks for an existing cluster before starting a new one. */
const ATTEMPTS = 3;

/** Decides how this machine's member starts, and adds it to an existing cluster if necessary. */
export async function prepareMember(input: PrepareInput, signal: AbortSignal): Promise<MemberPlan> {
  const { identity, image, data, wasMember, log } = input;
  const newCluster = wasMember && input.newCluster !== "forced" ? "never" : input.newCluster;
  const alone = [`${identity.name}=${peerUrl(identity.address)}`];
  await finishLeaving(input, signal);
  if (await data.holdsMember()) {
    requireEtcd(image, { what: "this node's etcd data", version: await data.storageVersion() });
    // With existing data, etcd ignores these flags, but they still have to be valid.
    return { state: "existing", initialCluster: alone };
  }
  if (newCluster === "requested" || newCluster === "forced") {
    const other = await findOther(input, signal);
    if (other === undefined) return { state: "new", initialCluster: alone };
    log(`etcd is already running at ${other}: joining it instead of starting a new cluster`);
  }
  if (newCluster === "ifAlone" && await isAlone(input, signal)) {
    log(
      "no other etcd members were found through the control plane endpoint: starting a new cluster",
    );
    return { state: "new", initialCluster: alone };
  }
  return await joinUntilDone(input, signal);
}

/**
 * Returns the URL of a member on another machine, in case the user bootstrapped that one too. Waits
 * for higher-priority control planes, because there's no sign that they are starting a cluster
 * until their etcd responds.
 */
async function findOther(
  { findCluster, countPreceding, clock, log }: PrepareInput,
  signal: AbortSignal,
): Promise<string | undefined> {
  const found = await findCluster(signal);
  const waitMs = found === undefined ? START_MS * await countPreceding(signal) : 0;
  if (waitMs === 0) return found;
  log(`waiting ${waitMs / 1000} s in case another control plane node was also bootstrapped`);
  const endMs = clock.monotonic() + waitMs;
  while (clock.monotonic() < endMs) {
    await clock.sleep(SEARCH_PERIOD_MS, signal);
    signal.throwIfAborted();
    const other = await findCluster(signal);
    if (other !== undefined) return other;
  }
  return undefined;
}

/**
 * Erases this member's data if the cluster has removed it. A power failure can stop `leaveEtcd`
 * from doing so, and etcd won't start with a removed member's data.
 */
async function finishLeaving(
  { data, access, log }: PrepareInput,
  signal: AbortSignal,
): Promise<void> {
  const leaving = await data.leavingMember();
  if (leaving === undefined) return;
  try {
    using etcd = await access.at(await access.others(signal));
    const members = await listMembers(etcd, { signal });
    if (members.some(({ id }) => id === leaving)) return await data.recordLeaving("");
  } catch (error) {
    signal.throwIfAborted();
    // If all control planes lost power, the others won't respond until this one has started.
    return log(`Cannot check whether the cluster has removed this member: ${messageOf(error)}`);
  }
  log("this etcd member was removed from the cluster: erasing its data and rejoining");
  await data.wipe();
}

async function isAlone(
  { access, findCluster, clock }: PrepareInput,
  signal: AbortSignal,
): Promise<boolean> {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    if (attempt > 0) await clock.sleep(RETRY_MS, signal);
    signal.throwIfAborted();
    if (await access.endpointAnswers(signal) || await findCluster(signal)) return false;
  }
  return true;
}

/**
 * Classifies a failed attempt to join. Never suggests bootstrapping if a cluster was found.
 *
 * @param isFound whether Kubernetes or a control plane reported other members
 */
function joinCause(error: unknown, isFound: boolean, wasMember: boolean): ProblemCode {
  const kind = error instanceof UnreachableError ? error.kind : undefined;
  if (kind === "outsideValidity") return "time.wrongClock";
  if (kind === "untrusted" || kind === "wrongName") return "etcd.otherCluster";
  if (!isFound) return wasMember ? "etcd.dataLost" : "etcd.notBootstrapped";
  return kind === undefined ? "etcd.joinRefused" : "etcd.peersUnreachable";
}

async function joinUntilDone(
  { identity, image, access, clock, log, bootstrapFault, wasMember }: PrepareInput,
  signal: AbortSignal,
): Promise<MemberPlan> {
  const endMs = clock.monotonic() + JOIN_LIMIT_MS;
  let logged = "";
  while (true) {
    let isFound = false;
    try {
      const others = await access.others(signal);
      if (others.length === 0) throw new Error("no other control plane nodes were found");
      isFound = true;
      using etcd = await access.at(others);
      requireEtcd(image, await clusterRequirement(etcd, signal));
      return await joinCluster(etcd, access, identity, signal);
    } catch (error) {
      signal.throwIfAborted();
      // Retrying cannot help, because a new image needs a reboot.
      if (error instanceof ProblemError) throw error;
      if (bootstrapFault !== undefined) throw new ProblemError(bootstrapFault, { cause: error });
      const code = joinCause(error, isFound, wasMember);
      const detail = error instanceof UnreachableError ? error.reason : messageOf(error);
      const cause: Problem = { code, subject: "", detail };
      // When the cluster rejects this member, the error already includes advice.
      const reason = code === "etcd.joinRefused" ? detail : problemText(cause);
      if (clock.monotonic() > endMs) {
        throw new Error(`Cannot join etcd: ${reason}`, {
          cause: new ProblemError(cause, { cause: error }),
        });
      }
      if (reason !== logged) log(`Cannot join etcd yet: ${reason}`, cause);
      logged = reason;
    }
    await clock.sleep(RETRY_MS * (1 + Math.random()), signal);
    signal.throwIfAborted();
  }
}

/** How long to wait for a member to respond. */
const RESPONSE_MS = 5_000;

/**
 * Adds this machine to a running cluster as a non-voting learner, so the others keep quorum even if
 * it never starts. Only control planes can join, because only their configuration has etcd's CA
 * key. If this machine was a member before, that member is removed, since its data is gone.
 * `access` is used to make sure that it isn't actually another, running machine.
 *
 * @throws {Error} if a running member has the same name, or another member has the same address
 */
export async function joinCluster(
  etcd: EtcdClient,
  access: Pick<EtcdAccess, "at">,
  identity: MemberIdentity,
  signal: AbortSignal,
): Promise<MemberPlan> {
  const url = peerUrl(identity.address);
  const members = await listMembers(etcd, { signal });
  const known = knownMember(members, { ...identity, url });
  if (known?.name) {
    // It could be a running machine that used to have this one's address.
    if (await isAlive(known, access, signal)) {
      throw new Error(
        known.name === identity.name
          ? `another etcd member, at ${known.peerUrls.join(", ")}, is already named ` +
            `"${known.name}": give this node a different machine.network.hostname`
          : `etcd member "${known.name}" used to have this node's address and has not reported ` +
            "its new one yet",
      );
    }
    // It could be a powered-off machine, which would lose its data if we removed it.
    if (known.name !== identity.name) {
      throw new Error(
        `etcd member "${known.name}" is registered at this node's address and is not responding; ` +
          "give this node a different address, or run " +
          `"talosctl etcd remove-member ${known.name}" if that member is ` +
          "permanently lost",
      );
    }
    await removeMember(etcd, known.id, { signal });
  }
  // An unnamed member hasn't started yet, so it's left over from this machine's previous attempt.
  const joined = known && !known.name ? members : await addLearner(etcd, url, signal);
  return { state: "existing", initialCluster: initialCluster(joined, { ...identity, url }) };
}

/** Adds a non-voting member, and returns the new member list. */
async function addLearner(
  etcd: EtcdClient,
  url: string,
  signal: AbortSignal,
): Promise<readonly Member[]> {
  try {
    return (await addMember(etcd, url, { signal, learner: true })).members;
  } catch (cause) {
    if (!(cause instanceof EtcdError)) throw cause;
    throw new Error(
      `${cause.message}; members join one at a time, and only while all others are reachable; ` +
        'remove each lost member with "talosctl etcd remove-member NAME"',
      { cause },
    );
  }
}

/** Returns whether a member is running. If so, it's on another machine, as this one has no data. */
async function isAlive(
  { id, clientUrls }: Member,
  access: Pick<EtcdAccess, "at">,
  signal: AbortSignal,
): Promise<boolean> {
  if (clientUrls.length === 0) return false;
  using client = await access.at(clientUrls);
  // Check the ID, because a different member may have taken over the address.
  return await isRunning(client, { id, signal, timeoutMs: RESPONSE_MS });
}

/** Finds a machine's member by peer URL or, failing that, by name. */
function knownMember(
  members: readonly Member[],
  { name, url }: { readonly name: string; readonly url: string },
): Member | undefined {
  return members.find(({ peerUrls }) => peerUrls.includes(url)) ??
    members.find((member) => member.name === name);
}

/**
 * Updates this member's peer URL if the machine no longer has that address. etcd itself only
 * announces it on a member's first start. With a stale URL, peers can't connect to this member: two
 * members that both moved never find each other, and nobody can join a single-member cluster.
 *
 * @param addresses all of the machine's addresses, primary first. If empty, nothing is updated
 */
export async function reportAddress(
  etcd: EtcdClient,
  addresses: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  const address = primaryAddress(addresses);
  if (address === undefined) return;
  const { memberId } = await memberStatus(etcd, { signal });
  const own = (await listMembers(etcd, { signal })).find(({ id }) => id === memberId);
  const valid = addresses.map((one) => peerUrl(one));
  if (!own || own.peerUrls.some((url) => valid.includes(url))) return;
  await updateMember(etcd, memberId, peerUrl(address), { signal });
}

/**
 * Formats the members for `--initial-cluster`. Those that haven't started get a placeholder name.
 */
export function initialCluster(
  members: readonly Member[],
  own: { readonly name: string; readonly url: string },
): string[] {
  return members.flatMap(({ id, name, peerUrls }) => {
    const isOwn = peerUrls.includes(own.url);
    return peerUrls.map((url) => `${isOwn ? own.name : name || `member-${id}`}=${url}`);
  });
}

/** gRPC code FailedPrecondition: the member is not a learner, or is not in sync yet. */
const FAILED_PRECONDITION = 9;

/** Promotes a learner to a voting member. @throws {Error} saying why that isn't possible yet */
export async function promote(etcd: EtcdClient, id: string, signal: AbortSignal): Promise<void> {
  try {
    await promoteMember(etcd, id, { signal });
  } catch (error) {
    if (error instanceof EtcdError && error.code === FAILED_PRECONDITION) {
      if (error.message.includes("can only promote a learner member")) return;
      throw new Error(
        "this member is a learner that has not caught up with the leader yet; if this persists, " +
          `open port ${ETCD_PEER_PORT} between the control plane nodes`,
        { cause: error },
      );
    }
    throw error;
  }
}

/** How a member starts. */
export interface MemberPlan {
  /** `new` starts a cluster. `existing` is for a member that has data or was added to one. */
  readonly state: "new" | "existing";
  /** All members, including this one, as `name=url`. */
  readonly initialCluster: readonly string[];
}

/**
 * Returns etcd's command line. A new cluster gets a random token, and therefore a unique ID.
 * Otherwise, members of this machine's previous cluster would send it messages and make etcd fail.
 *
 * @throws {RangeError} if the configuration sets a flag that isn't allowed
 */
export function etcdArguments(
  { name, address, listen }: MemberIdentity,
  { state, initialCluster }: MemberPlan,
  extraArgs: Readonly<Record<string, string>>,
): string[] {
  const denied = Object.keys(extraArgs).find((flag) => ETCD_FLAGS.has(flag));
  if (denied !== undefined) {
    throw new RangeError(
      `Cannot start etcd: flag "${denied}" in cluster.etcd.extraArgs cannot be overridden`,
    );
  }
  const all = [isIP(address) === 6 ? "::" : "0.0.0.0"];
  const flags: Record<string, string> = {
    "name": name,
    "data-dir": ETCD_DATA_DIR,
    "listen-peer-urls": (listen ?? all).map(peerUrl).join(","),
    "listen-client-urls": (listen ? ["127.0.0.1", ...listen] : all).map(clientUrl).join(","),
    "initial-advertise-peer-urls": peerUrl(address),
    "advertise-client-urls": clientUrl(address),
    "initial-cluster-state": state,
    "initial-cluster": initialCluster.join(","),
    ...(state === "new" ? { "initial-cluster-token": crypto.randomUUID() } : {}),
    ...certificateFlags(""),
    ...certificateFlags("peer-"),
    ...extraArgs,
  };
  return [
    "/usr/local/bin/etcd",
    ...Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`),
  ];
}

function certificateFlags(prefix: "" | "peer-"): Record<string, string> {
  return {
    [`${prefix}client-cert-auth`]: "true",
    [`${prefix}cert-file`]: `${ETCD_PKI_DIR}/peer.crt`,
    [`${prefix}key-file`]: `${ETCD_PKI_DIR}/peer.key`,
    [`${prefix}trusted-ca-file`]: `${ETCD_PKI_DIR}/ca.crt`,
  };
}

/**
 * Returns this member's name and address. On a machine with several networks, users can select the
 * address by subnet, or with `initial-advertise-peer-urls` in `extraArgs`.
 *
 * @throws {Error} while the machine has no hostname or no reachable address
 */
export function memberIdentity(
  { hostname, addresses }: { readonly hostname: string; readonly addresses: readonly string[] },
  config: EtcdSubnets & { readonly extraArgs?: Readonly<Record<string, string>> } = {},
): MemberIdentity {
  const { extraArgs = {} } = config;
  const { advertised, listen } = etcdAddresses(config, addresses);
  if (advertised?.length === 0 || listen?.length === 0) {
    throw new Error(
      "Cannot start etcd: this node has no address in the subnets set in cluster.etcd",
    );
  }
  const [url = ""] = (extraArgs["initial-advertise-peer-urls"] ?? "").split(",");
  const chosen = URL.parse(url)?.hostname.replace(/^\[|\]$/g, "") ?? "";
  const address = isIP(chosen) === 0 ? advertised?.[0] ?? primaryAddress(addresses) : chosen;
  if (address === undefined) {
    throw new Error("Cannot start etcd: this node has no address that other nodes can reach");
  }
  if (hostname === UNNAMED) throw new Error("Cannot start etcd: this node has no hostname yet");
  const own = addresses.filter((one) => one === address || listen?.includes(one));
  return { name: hostname, address, ...listen ? { listen: own } : {} };
}

/** Returns whether the machine has lost the `used` address and has a different one instead. */
export function hasMoved(used: string | undefined, addresses: readonly string[]): boolean {
  return used !== undefined && !addresses.includes(used) && primaryAddress(addresses) !== undefined;
}

/** Returns the address to advertise: the first one that isn't link-local, preferring IPv4. */
export function primaryAddress(addresses: readonly string[]): string | undefined {
  const global = addresses.filter((address) => !/^(fe80:|169\.254\.)/i.test(address));
  return global.find((address) => isIP(address) === 4) ?? global.find((it) => isIP(it) === 6);
}
