import { isDeepStrictEqual } from "node:util";
import { filesystemSpace } from "$ffi/mount.ts";
import { aborted, type Clock, systemClock } from "$lib/clock/mod.ts";
import { IMPLICIT_ETCD_IMAGE } from "$lib/config/mod.ts";
import { type ContainerImage, type ContainerSpec, ensureImage } from "$lib/containerd/mod.ts";
import { find, get, type StateReader, until } from "$lib/cosi/mod.ts";
import { checkHealth, memberStatus } from "$lib/etcd/mod.ts";
import { inspectCertificate, keyFingerprints, signerOf } from "$lib/pki/mod.ts";
import { advice, type Problem, problemText } from "$lib/problems/mod.ts";
import {
  currentProblems,
  ETCD_SECRETS,
  EtcdSecrets,
  K8S_CERTS,
  KubernetesSecrets,
  ROOT_ETCD,
  type RootEtcdSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import type { LogStore, RunReport, Service } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { clusterEnvironment, type Environment } from "../settings/environment.ts";
import type { ConfigStore } from "../config/store.ts";
import type { Containers } from "../containers/containers.ts";
import { type HostNames, UNNAMED, WAITING_FOR_NAME } from "../identity/names.ts";
import { etcdAddresses } from "../identity/subnets.ts";
import type { ControlPlaneNames } from "../identity/trust.ts";
import { replaceFiles } from "../process/files.ts";
import { CA_WARNING_MS, dialHealth } from "../process/daemons.ts";
import {
  countPreceding,
  type EtcdAccess,
  type EtcdParts,
  findCluster,
  findOthers,
} from "./access.ts";
import { checkOrigin, ETCD_PKI_DIR, ETCD_UID, type MemberIdentity } from "./data.ts";
import { NO_LEADER, oldAddressNote, readFault, runMember } from "./faults.ts";
import {
  etcdArguments,
  hasMoved,
  memberIdentity,
  type MemberPlan,
  type NewClusterPolicy,
  prepareMember,
  promote,
  reportAddress,
} from "./member.ts";
import { findReplacement, replacedProblem } from "./replacement.ts";
import { recordPendingRestore } from "./restore.ts";
import { SpaceRepair } from "./space.ts";

export interface EtcdServiceDeps {
  readonly machine: {
    readonly config: Pick<ConfigStore, "running">;
    readonly runtime: {
      readonly state: StateReader;
    };
    readonly logs: LogStore;
    readonly containers: Containers;
    /**
     * Switches the pods of the control plane, which must not run without an etcd member of their
     * cluster.
     */
    readonly controlPlane: { switchOff(): Promise<void>; switchOn(): void };
    readonly etcd: EtcdParts & {
      readonly controlPlaneNames: Pick<ControlPlaneNames, "candidates" | "read">;
    };
  };
  readonly hostNames: () => HostNames;
  /** Where the certificates are written. Default: `ETCD_PKI_DIR`. */
  readonly pkiDirectory?: string;
  /** Runs the health check's read, and measures how long it takes. */
  readonly timeRead?: (read: () => Promise<void>) => Promise<void>;
}

/** How long to wait for a connection to another control plane. */
const DIAL_MS = 2_000;

/** The service `etcd`. It continues with its data, starts a new cluster, or joins one. */
export function etcdService(deps: EtcdServiceDeps): Service {
  const { machine, pkiDirectory = ETCD_PKI_DIR, timeRead = (read) => read() } = deps;
  const { access, controlPlaneNames, memberRecord, data } = machine.etcd;
  const { containerd, images } = machine.containers;
  const log = machine.logs.writer("etcd");
  const candidates = () => controlPlaneNames.candidates(machine.config.running.value?.config);
  const members = {
    local: () => access.local(),
    at: (endpoints: readonly string[]) => access.at(endpoints),
    endpointAnswers: (signal: AbortSignal) => access.endpointAnswers(signal),
    others: async (signal: AbortSignal) => await findOthers(access, await candidates(), signal),
  };
  const space = new SpaceRepair({
    access,
    extraArgs: () => etcdConfig(machine)?.extraArgs ?? {},
    availableBytes: () => filesystemSpace(data.path).availableBytes,
  });
  let prepared: { identity: MemberIdentity; plan: MemberPlan; ca: string } | undefined;
  const environment = () => clusterEnvironment(machine.config.running.value?.config);
  let started: MemberStart | undefined;
  const currentSubnets = () => {
    const { advertisedSubnets = [], listenSubnets = [] } = etcdConfig(machine) ?? {};
    return JSON.stringify([advertisedSubnets, listenSubnets]);
  };
  /** The subnets with which etcd was last started. */
  let subnets = "";
  /** Once subnets have chosen the address, no other address of the machine is valid for peers. */
  let isChosen = false;
  // etcd would not start again.
  const lacksAddress = () =>
    Object.values(etcdAddresses(etcdConfig(machine), deps.hostNames().addresses))
      .some(({ length }) => length === 0);
  const hasConfiguredUrl = () =>
    "initial-advertise-peer-urls" in (etcdConfig(machine)?.extraArgs ?? {});
  /** The addresses of this machine at the last successful report to the cluster. */
  let reported = "";
  const report = async (signal: AbortSignal) => {
    const addresses = isChosen && prepared
      ? [prepared.identity.address]
      : deps.hostNames().addresses;
    if (reported === addresses.join() || hasConfiguredUrl()) return;
    try {
      using etcd = await access.local();
      await reportAddress(etcd, addresses, signal);
      reported = addresses.join();
    } catch (error) {
      log(`Cannot report this member's address yet: ${messageOf(error)}`);
    }
  };
  return {
    id: "etcd",
    dependsOn: ["cri", "networkd", "timed"],
    apiRestart: true,
    isOutdated: () =>
      started !== undefined && !lacksAddress() &&
      (subnets !== currentSubnets() || isOutdated(started, deps.hostNames(), environment())),
    async prepare(signal, { preparing }) {
      started = undefined;
      const { state } = machine.runtime;
      const issued = new AbortController();
      const waiting = AbortSignal.any([signal, issued.signal]);
      void reportMissingSecrets({ state, hostNames: deps.hostNames, preparing }, waiting);
      const ca = await writeSecrets(state, pkiDirectory, signal).finally(() => issued.abort());
      await data.make();
      await checkOrigin(data, ca);
      await stayStoppedIfReplaced(deps, preparing, signal);
      if (!await data.holdsMember()) await machine.controlPlane.switchOff();
      const identity = memberIdentity(deps.hostNames(), etcdConfig(machine));
      subnets = currentSubnets();
      isChosen ||= identity.listen !== undefined;
      const isOwn = deps.hostNames().addresses.includes(identity.address);
      started = {
        name: identity.name,
        address: isOwn ? identity.address : undefined,
        env: environment(),
      };
      const newCluster = newClusterPolicy(deps);
      // Pull before joining: a cluster accepts one new member at a time, and others would have to
      // wait.
      await ensureImage(containerd, etcdImage(machine), images, signal, preparing);
      const plan = await prepareMember({
        identity,
        image: etcdImage(machine).reference,
        data,
        access: members,
        newCluster,
        bootstrapFault: machine.etcd.bootstrap.fault,
        wasMember: await wasMember(machine.etcd, ca),
        clock: systemClock,
        log(line, cause) {
          log(line);
          preparing(line, cause);
        },
        // A member that has just started has no majority yet.
        findCluster: async (signal) =>
          await findCluster(access, await candidates(), signal, { needsMajority: false }),
        async countPreceding(signal) {
          const dial = async (to: { host: string; port: number }) => {
            await dialHealth(to)(AbortSignal.any([signal, AbortSignal.timeout(DIAL_MS)]));
          };
          return await countPreceding(await candidates(), deps.hostNames().addresses, dial);
        },
      }, signal);
      machine.etcd.bootstrap.fault = undefined;
      // The member may never become healthy. etcd also starts if STATE is full.
      if (plan.state === "existing") await memberRecord.record(ca).catch(() => {});
      prepared = { identity, plan, ca };
      reported = "";
      machine.controlPlane.switchOn();
    },
    run: runMember(machine.containers, machine.logs, {
      id: "etcd",
      image: () => etcdImage(machine),
      spec() {
        if (!prepared) throw new Error("Cannot start etcd: setup has not finished");
        const extra = etcdConfig(machine)?.extraArgs ?? {};
        const env = environment();
        return {
          ...containerSpec(etcdArguments(prepared.identity, prepared.plan, extra), data.path),
          env,
        };
      },
    }),
    health: {
      initialDelayMs: 1_000,
      startPeriodMs: 1_000,
      periodMs: 20_000,
      timeoutMs: 15_000,
      async check(signal) {
        // Before the check of the member, which fails if the others refuse the certificate.
        if (prepared) {
          await renewCertificate(machine.runtime.state, pkiDirectory, prepared.ca, signal);
        }
        const leaving = await data.leavingMember();
        const addresses = hasConfiguredUrl() ? [] : deps.hostNames().addresses;
        await timeRead(() => checkMember(members, signal, addresses));
        // This machine is still a member. If a user removes it later, it must not join again by
        // itself.
        if (leaving !== undefined) await data.recordLeaving("").catch(() => {});
        if (prepared) {
          // etcd is healthy even if STATE is full.
          await memberRecord.record(prepared.ca).catch(() => {});
          machine.etcd.bootstrap.forced = false;
          await report(signal);
        }
        const next = etcdConfig(machine)?.ca.crt;
        const restart = prepared && restartProblem(prepared.ca, next, systemClock.now());
        const full = await space.check(signal);
        // The API server starts when this check passes, and its manifests depend on the record.
        await recordPendingRestore(data, access, signal);
        return [full, restart].filter((one) => one !== undefined);
      },
    },
  };
}

/** How long silent peers can delay the start. ReplacementController asks them again later. */
const PEERS_MS = 2_000;

/** Returns at once, unless a restore has replaced the member. Then it rejects at `signal`. */
async function stayStoppedIfReplaced(
  { machine, hostNames }: EtcdServiceDeps,
  preparing: RunReport["preparing"],
  signal: AbortSignal,
): Promise<void> {
  const limit = AbortSignal.any([signal, AbortSignal.timeout(PEERS_MS)]);
  const replacement = await findReplacement(machine.etcd, limit);
  if (!replacement) return;
  await machine.controlPlane.switchOff();
  const problem = replacedProblem(hostNames().hostname, replacement);
  preparing(problemText(problem), problem);
  await aborted(signal);
  signal.throwIfAborted();
}

/** What etcd reads only when it starts. `address` is undefined if it is not one of the machine. */
interface MemberStart {
  readonly name: string;
  readonly address: string | undefined;
  readonly env: Environment;
}

/**
 * Returns whether etcd has to restart. It then publishes its name and its URL for clients, and gets
 * the current certificate. The first health check reports its URL for peers.
 */
export function isOutdated(started: MemberStart, host: HostNames, env: Environment): boolean {
  return (host.hostname !== UNNAMED && host.hostname !== started.name) ||
    hasMoved(started.address, host.addresses) || !isDeepStrictEqual(started.env, env);
}

/**
 * Returns whether this machine has been part of a cluster. Only a running Kubernetes reports the
 * names of control planes. They also cover workers.
 */
export async function wasMember(
  { memberRecord, controlPlaneNames }: EtcdServiceDeps["machine"]["etcd"],
  ca: string,
): Promise<boolean> {
  return await memberRecord.wasMember(ca) || (await controlPlaneNames.read()).length > 0;
}

/** Time limits of the read in a health check: while the member knows no leader, and otherwise. */
const ELECTION_MS = 5_000;
const READ_MS = 13_000;

/**
 * Checks that a majority responds through this member. Makes a learner a voting member first.
 *
 * @param addresses the addresses of the machine, to explain a lost quorum after a move
 */
export async function checkMember(
  access: Pick<EtcdAccess, "local" | "at" | "others">,
  signal: AbortSignal,
  addresses: readonly string[] = [],
): Promise<void> {
  using etcd = await access.local();
  const { learner, memberId, leader } = await memberStatus(etcd, { signal });
  if (learner) {
    using others = await access.at(await access.others(signal));
    await promote(others, memberId, signal);
  }
  // Without a quorum, reads queue up until the limit of the whole check, which hides the cause.
  const timeoutMs = leader === NO_LEADER ? ELECTION_MS : READ_MS;
  await checkHealth(etcd, { signal, timeoutMs }).catch(async (error: unknown) => {
    if (leader !== NO_LEADER) throw readFault(error, leader);
    throw readFault(error, leader, await oldAddressNote(etcd, memberId, addresses));
  });
}

/** How often to check why there are no certificates yet. */
const SECRETS_CHECK_MS = 5_000;

/**
 * Reports until `signal` why the certificates are not issued yet. The service waits for them
 * without a time limit.
 */
export async function reportMissingSecrets(
  { state, hostNames, preparing, clock = systemClock }: {
    readonly state: StateReader;
    readonly hostNames: EtcdServiceDeps["hostNames"];
    readonly preparing: (message: string) => void;
    readonly clock?: Pick<Clock, "sleep">;
  },
  signal: AbortSignal,
): Promise<void> {
  while (true) {
    await clock.sleep(SECRETS_CHECK_MS, signal);
    if (signal.aborted) return;
    const cause = (await currentProblems(state, { unconfirmed: true })).find(({ code, subject }) =>
      code === "time.wrongClock" ||
      (code === "controller.failing" && subject.startsWith("secrets."))
    );
    if (cause) preparing(`Waiting for certificates: ${cause.detail}`);
    else if (hostNames().hostname === UNNAMED) preparing(WAITING_FOR_NAME);
  }
}

/**
 * Waits for the certificates, and writes those that etcd needs. Returns the CAs.
 *
 * @param running the CAs of an etcd that runs. Their file stays, and shows which ones it accepts
 */
async function writeSecrets(
  state: StateReader,
  directory: string,
  signal: AbortSignal,
  running?: string,
): Promise<string> {
  await until(state, EtcdSecrets, ETCD_SECRETS, signal);
  await until(state, KubernetesSecrets, K8S_CERTS, signal);
  const { etcdPeer } = await get(state, EtcdSecrets, ETCD_SECRETS);
  const { etcdCA } = await get(state, RootSecrets, ROOT_ETCD) as RootEtcdSpec;
  const place = { directory, fileMode: 0o500, uid: ETCD_UID, owns: () => true };
  const { crt, key } = etcdPeer;
  const ca = running ?? etcdCA.crt;
  await replaceFiles(place, { "ca.crt": ca, "peer.crt": crt, "peer.key": key });
  return ca;
}

/**
 * Writes the current certificate of the member, which changes with the addresses of the machine:
 * the other members only accept one that contains its address. etcd reads it for each connection,
 * but the CA only when it starts. So this does nothing if `ca`, with which etcd runs, did not sign
 * the certificate.
 */
export async function renewCertificate(
  state: StateReader,
  directory: string,
  ca: string,
  signal: AbortSignal,
): Promise<void> {
  const secrets = await find(state, EtcdSecrets, ETCD_SECRETS);
  if (!secrets || await signerOf(secrets.etcdPeer.crt, ca) === undefined) return;
  await writeSecrets(state, directory, signal, ca);
}

/**
 * Returns a problem if etcd runs with other CAs than those in the configuration, or with an earlier
 * certificate that expires soon.
 *
 * @param ca the CA with which etcd runs, PEM
 * @param next the CA in the configuration, PEM
 */
export function restartProblem(
  ca: string,
  next: string | undefined,
  nowMs: number,
): Problem | undefined {
  const about = { code: "etcd.restartNeeded", subject: "" } as const;
  const keysOf = (pem: string) => keyFingerprints(pem).toSorted().join();
  if (next && keysOf(ca) !== keysOf(next)) {
    return { ...about, detail: "etcd must restart to load the new CAs in cluster.etcd.ca" };
  }
  const { notAfter } = inspectCertificate(ca);
  if (ca === next || notAfter.getTime() - nowMs > CA_WARNING_MS) return undefined;
  const detail = "etcd still uses the previous cluster.etcd.ca certificate, which expires at " +
    notAfter.toISOString();
  return { ...about, detail, remedy: advice("etcd.rebootBeforeExpiry") };
}

/** Returns the image from the configuration, or the default. */
export function etcdImage(machine: Pick<EtcdServiceDeps["machine"], "config">): ContainerImage {
  return { reference: etcdConfig(machine)?.image ?? IMPLICIT_ETCD_IMAGE };
}

function newClusterPolicy({ machine }: EtcdServiceDeps): NewClusterPolicy {
  const { requested, forced } = machine.etcd.bootstrap;
  if (requested) return forced ? "forced" : "requested";
  return machine.config.running.value?.config.machine.type === "init" ? "ifAlone" : "never";
}

function etcdConfig({ config }: Pick<EtcdServiceDeps["machine"], "config">) {
  return config.running.value?.config.cluster.etcd;
}

function containerSpec(args: readonly string[], data: string): ContainerSpec {
  return {
    args,
    user: { uid: ETCD_UID, gid: ETCD_UID },
    mounts: [
      { destination: ETCD_PKI_DIR, source: ETCD_PKI_DIR, options: ["rbind", "ro"] },
      { destination: data, source: data, options: ["rbind", "rw"] },
    ],
    cgroup: "/podruntime/etcd",
    // If memory runs out, the kernel should end other processes first.
    oomScoreAdj: -997,
  };
}
