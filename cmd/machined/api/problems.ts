/** Answers `talosctl why`: the problems of this node, what has changed, and the other nodes. */
import { isIP } from "node:net";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import type { ServiceImpl } from "@connectrpc/connect";
import { callOrigin, roleFault } from "$lib/access/mod.ts";
import { systemClock, unlessAborted } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import type { StateReader } from "$lib/cosi/mod.ts";
import type { ClusterHistory } from "$lib/etcd/mod.ts";
import { readNodeList } from "$lib/health/mod.ts";
import { type Problem, problemRemedy } from "$lib/problems/mod.ts";
import { ConfigChange, currentProblems, NODE_UPGRADE, UpgradeStatus } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { hideSecrets, limitItems, messageOf } from "$lib/text/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { EtcdState, type InspectService, type MembersSchema } from "$proto/inspect/inspect_pb.ts";
import { currentTrial } from "../config/change_status.ts";
import { hostNames, ownNodeName } from "../identity/names.ts";
import { findOverload } from "../kubernetes/control_plane/api_faults.ts";
import { enabledAddons } from "../kubernetes/control_plane/config.ts";
import { settingsHashes } from "../kubernetes/control_plane/leaders.ts";
import { ApiReadiness } from "../kubernetes/endpoint/api_readiness.ts";
import { ADDON_CHECK } from "../kubernetes/manifests/addons.ts";
import type { Machine } from "../machine.ts";
import { serviceProblems } from "../process/consequences.ts";
import { dialHealth } from "../process/daemons.ts";

/** How long a call waits for fresh checks. */
const WAIT_MS = 4_000;
/** How long it waits for the list of nodes, if etcd works. */
const LIST_MS = 13_000;
/**
 * How long a call with probes waits for them and for health checks. A scheduler that does nothing
 * shows after 10 seconds, and so does a daemon that does not answer.
 */
const PROBES_MS = 13_000;
/** Calls within this time share their checks, so that readers cannot keep the node busy. */
const FRESH_MS = 2_000;
/** How long it waits for the API of a node that was deleted, which is usually off. */
const DIAL_MS = 500;
const KERNEL_CRASH = 'kernel panic, see "talosctl dmesg --boot -1"';

/** Returns the method `Problems`. */
export function problemsApi(
  machine: Pick<
    Machine,
    | "restore"
    | "bootLogs"
    | "checks"
    | "config"
    | "etcd"
    | "lastFailure"
    | "probes"
    | "runtime"
    | "services"
  >,
): Pick<ServiceImpl<typeof InspectService>, "problems"> {
  const { checks, config, etcd, probes, runtime: { state } } = machine;
  let fresh = {
    atMs: -Infinity,
    checked: Promise.resolve<unknown>(undefined),
    etcd: Promise.resolve(EtcdState.UNSPECIFIED),
  };
  const probe = async (isOperator: boolean, isForWhy: boolean) => {
    const round = probes.request(isOperator, isForWhy);
    await Promise.all([round, etcd.stalls.sampleDuring(round)]);
    // This check looks for the cause of what the probes have found.
    if (probes.hasFailed) await checks.repeat([ADDON_CHECK]);
  };
  const measureLoad = async (signal: AbortSignal) => {
    using readiness = new ApiReadiness(state, etcd.access);
    return await findOverload((path, signal) => readiness.readOwn(path, signal), signal);
  };
  return {
    async problems(request, context) {
      const { signal } = context;
      const isOperator =
        roleFault("Probes", ["os:operator"], callOrigin(context).roles) === undefined;
      if (!request.probes) probes.repeatFailed(isOperator);
      const running = config.running.value?.config;
      const controlPlane = running !== undefined && isControlPlane(running);
      const nowMs = systemClock.monotonic();
      if (nowMs - fresh.atMs >= FRESH_MS) {
        const checked = Promise.all([checks.repeat(), machine.restore.refresh()]);
        fresh = { atMs: nowMs, checked, etcd: etcdState(machine) };
      }
      const limit = AbortSignal.any([signal, AbortSignal.timeout(WAIT_MS)]);
      const probesLimit = AbortSignal.timeout(request.probes ? PROBES_MS : WAIT_MS);
      const [listed, overload, member, ofSilent] = await Promise.all([
        request.members && controlPlane
          ? clusterMembers(etcd, AbortSignal.any([signal, listLimit(fresh.etcd, limit)]))
          : undefined,
        request.measure && controlPlane ? measureLoad(probesLimit) : [],
        fresh.etcd,
        machine.services.checkHealth(probesLimit),
        unlessAborted(fresh.checked, limit).catch(() => {}),
        request.probes &&
        unlessAborted(probe(isOperator, request.measure), probesLimit).catch(() => {}),
      ]);
      const { hostname, addresses } = hostNames(running);
      const known = await currentProblems(state, { unconfirmed: true });
      // Without etcd, the requests of any account pile up.
      const ofLoad = member === EtcdState.QUORUM ? overload : [];
      // Read only now, because a problem may have ended while the probes ran.
      const ofServices = [...machine.services.problems(), ...ofSilent];
      const found = [
        ...serviceProblems(ofServices, running !== undefined),
        ...ofLoad,
        ...etcd.stalls.problems,
      ];
      const problems = checks.withOverdue(known, found).map((one) => ({
        code: one.code,
        subject: one.subject,
        summary: one.type.summary,
        detail: one.detail,
        remedy: problemRemedy(one),
        advice: adviceMessage(one),
        explains: [...one.explains],
        age: durationFromMs(Math.round(one.ageMs)),
        confirmed: one.isConfirmed,
      }));
      const failure = machine.bootLogs.hasCrashed ? KERNEL_CRASH : machine.lastFailure;
      const changes = await recentChanges(state, failure);
      // The disk can be broken, which the problems of the node then say.
      const cluster = await etcd.clusterRecord.current().catch(() => undefined);
      const own = {
        machineType: running ? controlPlane ? "controlplane" : "worker" : "",
        nodeName: running ? ownNodeName(running) : "",
        version: buildInfo().tag,
        etcd: member,
        trial: await currentTrial(state),
        addons: controlPlane ? enabledAddons(running) : [],
        settingsHashes: controlPlane ? settingsHashes(running) : {},
        ...cluster && { etcdCluster: clusterMessage(cluster) },
        restore: machine.restore.progress(cluster?.restoreRevision ?? 0),
      };
      return {
        messages: [{
          hostname,
          addresses: [...addresses],
          problems,
          changes,
          state: own,
          probed: request.probes ? probes.checked : [],
          skipped: request.probes ? probes.skipped : {},
          probeErrors: request.probes ? probes.errors : {},
          ...listed && { members: listed },
        }],
      };
    },
  };
}

/** Asks the member now: its last health check can be a minute old. */
async function etcdState(
  { etcd, services }: Pick<Machine, "etcd" | "services">,
): Promise<EtcdState> {
  if (services.status("etcd")?.state !== "Running") return EtcdState.UNSPECIFIED;
  try {
    // The read continues after the timeout, so that a stall is measured in full.
    await unlessAborted(etcd.stalls.time(), AbortSignal.timeout(WAIT_MS));
    return EtcdState.QUORUM;
  } catch {
    return EtcdState.NO_QUORUM;
  }
}

function clusterMessage({ id, restoreRevision, replaced }: ClusterHistory) {
  return { id, restoreRevision: BigInt(restoreRevision), replaced: [...replaced] };
}

/**
 * Returns the deadline for the list of nodes. A slow machine or a large cluster needs longer than
 * `limit`, but without etcd no answer is expected.
 */
export function listLimit(member: Promise<EtcdState>, limit: AbortSignal): AbortSignal {
  const withoutEtcd = new AbortController();
  limit.addEventListener("abort", async () => {
    if (await member !== EtcdState.QUORUM) withoutEtcd.abort(limit.reason);
  });
  return AbortSignal.any([withoutEtcd.signal, AbortSignal.timeout(LIST_MS)]);
}

/** Asks Kubernetes for the nodes. Without it, only the control planes are known. */
async function clusterMembers(
  { access, controlPlaneNames, knownNodes }: Machine["etcd"],
  signal: AbortSignal,
): Promise<MessageInitShape<typeof MembersSchema>> {
  try {
    using kube = await access.anyKube();
    const { listed, members } = await readNodeList(kube, signal);
    const nowMs = systemClock.now();
    const removed = await Promise.all(
      (await knownNodes.update(listed, nowMs)).map(async ({ name, address, removedMs }) => ({
        name,
        address,
        age: durationFromMs(Math.max(0, nowMs - removedMs)),
        listens: await dialHealth({ host: address, port: APID_PORT })(AbortSignal.timeout(DIAL_MS))
          .then(() => true, () => false),
      })),
    );
    const { controlPlanes, workers, nodes } = members;
    return { controlPlanes, workers, complete: true, nodes, removed };
  } catch (error) {
    const saved = await controlPlaneNames.read().catch(() => []);
    return {
      controlPlanes: saved.filter((name) => isIP(name) !== 0),
      error: signal.aborted ? "the API server did not respond in time" : messageOf(error),
    };
  }
}

/** Number of fields that the description of a change names. */
const MAX_FIELDS = 3;

/**
 * Returns the start of the node, with an upgrade that it was part of, and the configuration
 * changes.
 */
async function recentChanges(
  state: StateReader,
  lastFailure: string | undefined,
  clock = systemClock,
) {
  const change = (kind: string, description: string, ageMs: number) => (
    { kind, description: hideSecrets(description), age: durationFromMs(Math.round(ageMs)) }
  );
  const upgrade = await state.resource(UpgradeStatus, NODE_UPGRADE);
  // The resource changes when the release of this boot passes its trial.
  const isUpgrade = upgrade !== undefined && upgrade.spec.message === "" &&
    (upgrade.spec.state === "trial" || upgrade.metadata.version > 1);
  const failure = upgrade?.spec.state === "rolledBack" ? upgrade.spec.message : lastFailure;
  const start = isUpgrade
    ? change("upgrade", `upgrade to ${upgrade.spec.version}`, clock.monotonic())
    : change("boot", failure ? `boot after a failure (${failure})` : "boot", clock.monotonic());
  const history = (await state.list(ConfigChange)).map(({ spec }) => spec);
  const [running, previous] = history.filter(({ state }) => state === "kept")
    .sort((a, b) => b.number - a.number);
  const configs = history.flatMap((spec) => {
    const { number, time, fields, state } = spec;
    if (time === undefined || state === "staged") return [];
    const named = limitItems(fields, MAX_FIELDS).join(", ");
    const verdict = state === "rolledBack" ? ", rolled back" : "";
    const text = `configuration ${number}${named && ` (${named})`}${verdict}`;
    const ageMs = Math.max(0, clock.now() - Date.parse(time));
    return [{
      ...change("configuration", text, ageMs),
      fields: [...fields],
      rolledBack: state === "rolledBack",
      previous: spec === running ? previous?.number ?? 0 : 0,
    }];
  });
  return [start, ...configs];
}

/** Returns the advice of a problem for the API. A remedy that is only text gets no name. */
function adviceMessage({ remedy }: Problem) {
  return typeof remedy === "string" ? { name: "", args: {} } : remedy;
}
