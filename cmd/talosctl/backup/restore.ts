/** Replaces the data of etcd on all control planes. All checks come before the first change. */
import { configuredEtcd, etcdMinorVersion, secretsOf } from "$lib/config/mod.ts";
import { hasQuorum, isTalos, isUntrusted, type NodeReport } from "$lib/diagnosis/mod.ts";
import { clusterIdsIn, type DatabaseContents } from "$lib/etcd/mod.ts";
import { messageOf, shellWord } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import { fileChunks } from "../files.ts";
import { findKubectlContext } from "../kubernetes/kubectl_context.ts";
import { findControlPlanes } from "../nodes/control_planes.ts";
import type { Session } from "../session.ts";
import { type EtcdImages, oldestNodes, refuseOldEtcd } from "./etcd_versions.ts";
import { lossLines } from "./losses.ts";
import {
  addressOf,
  changing,
  confirm,
  describeNode,
  eraseData,
  hasData,
  readSaved,
  type ReplaceOptions,
  saveData,
  type SavedData,
  savePath,
  waitOptions,
} from "./members.ts";
import { type Place, runningConfig } from "./place.ts";
import { checkRestored } from "./restore_check.ts";
import { awaitRestore } from "./restore_wait.ts";
import { refuseForeign, type Verified } from "./verify.ts";

const { bootstrap, etcdRecover, serviceRestart } = MachineService.method;

export interface RestoreOptions extends ReplaceOptions {
  readonly force: boolean;
  readonly allowOtherCas: boolean;
  readonly skipUnreachable: boolean;
}

export interface RecoverOptions extends ReplaceOptions {
  readonly force: boolean;
  /** The control plane whose data is kept. If empty, the one with the newest data is chosen. */
  readonly from: string;
}

/** The state of the cluster before a restore. */
interface Survey {
  readonly session: Session;
  readonly client: Client;
  readonly reports: readonly NodeReport[];
  /** The control planes that answer. */
  readonly members: readonly NodeReport[];
  readonly silent: readonly NodeReport[];
  /**
   * The control plane of type `init`, if any. It must be restored first, because it would otherwise
   * start an empty cluster.
   */
  readonly init: NodeReport | undefined;
  readonly images: EtcdImages;
}

/** The saved data of a member. `contents` is undefined if it is damaged. */
interface Present extends SavedData {
  readonly contents: DatabaseContents | undefined;
}

/** The snapshot from which the new cluster starts. */
interface Source {
  readonly name: string;
  readonly hasHash: boolean;
  readonly contents: DatabaseContents;
  /** The ID of the etcd cluster that saved the snapshot, if the name of the backup contains it. */
  readonly clusterId?: string | undefined;
  /** Tells the user how to continue after an interruption. */
  readonly howToRepeat: string;
  chunks(): AsyncIterable<Uint8Array>;
}

const IF_ERASED = 'If they were wiped, first run "talosctl sync --new HOST,HOST" or apply-config';

/** Restores a backup, and returns the line that reports the result. */
export async function restoreBackup(
  place: Place,
  backup: Verified,
  options: RestoreOptions,
): Promise<string> {
  const survey = await surveyCluster(place, { backup, allowOtherCas: options.allowOtherCas });
  if (survey.members.some(hasQuorum) && !options.force) {
    throw new Error(
      "Cannot restore: etcd has quorum, so the cluster still has its data. " +
        "To restore anyway and lose all changes since the backup, add --force",
    );
  }
  if (!options.skipUnreachable) refuseSilent(survey.silent);
  // A backup is in a folder that is named after the ID of its etcd cluster, in hexadecimal.
  const folder = /^([0-9a-f]{16})\//.exec(backup.name)?.[1];
  const source = {
    ...backup,
    contents: backup.contents(),
    clusterId: folder && BigInt(`0x${folder}`).toString(),
    howToRepeat: "run the command again",
  };
  checkVersions(survey, source);
  const present = await savePresent(survey, options);
  if (reportLosses(survey.session, present, source) && !survey.members.some(hasQuorum)) {
    survey.session.out.note(
      'to keep the cluster\'s current data, run "talosctl etcd recover" instead',
    );
  }
  return await replaceCluster(survey, present, source, options);
}

/**
 * Restarts the cluster from the data of one of its members, and returns the line with the result.
 */
export async function recoverFromMember(place: Place, options: RecoverOptions): Promise<string> {
  const survey = await surveyCluster(place);
  const { session, members, silent } = survey;
  if (members.some(hasQuorum) && !options.force) {
    throw new Error(
      "Cannot recover: etcd still has quorum. If a control plane node has lost contact with it, " +
        'run "talosctl why" for advice. To start a new etcd cluster anyway, add --force',
    );
  }
  const candidates = members.filter((one) =>
    [addressOf(one), one.node, one.answer?.hostname, ""].includes(options.from)
  );
  if (candidates.length === 0) {
    const names = members.map(addressOf).join(", ");
    throw new Error(`Cannot recover from "${options.from}": set --from to one of ${names}`);
  }
  const present = await savePresent(survey, options);
  const newest = newestOf(present.filter(({ member }) => candidates.includes(member)));
  if (!newest?.contents) {
    throw new Error(
      `Cannot recover: no usable etcd data on ${candidates.map(addressOf).join(", ")}; ` +
        'start another control plane node, or run "talosctl backup restore --identity FILE"',
    );
  }
  const { member, path, contents, isSnapshot } = newest;
  session.out.note(
    `${addressOf(member)}: etcd data is at revision ${contents.revision}. ` +
      "If this member was a follower, the most recent acknowledged writes may be missing",
  );
  if (silent.length > 0) {
    const names = silent.map(({ node }) => node).join(", ");
    session.out.note(
      `any writes stored only on these unreachable control plane nodes will be lost: ${names}`,
    );
  }
  const flags = `--force --skip-unreachable${isSnapshot ? "" : " --skip-hash-check"}`;
  const source = {
    name: `the data on ${addressOf(member)}`,
    hasHash: isSnapshot,
    contents,
    howToRepeat: `run "talosctl backup restore ${shellWord(path)} ${flags}"`,
    chunks: () => fileChunks(path),
  };
  checkVersions(survey, source);
  reportLosses(session, present, source);
  return await replaceCluster(survey, present, source, options);
}

/** @throws {Error} if a member could not open `source`, or join the member that restores it */
function checkVersions({ session, images, init }: Survey, source: Source): void {
  refuseOldEtcd(images, { what: source.name, version: source.contents.storageVersion });
  if (init) {
    const version = etcdMinorVersion(images.get(addressOf(init)) ?? "");
    refuseOldEtcd(images, { what: `joining the init node ${addressOf(init)}`, version });
  }
  for (const [node, image] of images) {
    if (etcdMinorVersion(image)) continue;
    session.out.note(
      `warning: cannot tell whether ${node} can open ${source.name}, because the tag of its ` +
        "cluster.etcd.image does not name an etcd version",
    );
  }
}

function newestOf(present: readonly Present[]): Present | undefined {
  const revisionOf = ({ contents }: Present) => contents?.revision ?? -1n;
  return present.toSorted((a, b) => Number(revisionOf(b) - revisionOf(a)))[0];
}

/** Finds the control planes. @throws {Error} if the backup in `check` is of another cluster */
async function surveyCluster(
  place: Place,
  check?: { readonly backup: Verified; readonly allowOtherCas: boolean },
): Promise<Survey> {
  const client = await place.client();
  const { nodes, reports } = await findControlPlanes(client).catch((error) => {
    if (!isUntrusted({ error: messageOf(error) })) throw error;
    throw new Error(
      `Cannot authenticate to the control plane nodes. ${IF_ERASED}.\n${messageOf(error)}`,
    );
  });
  await refuseTalosControlPlanes(client, reports);
  await findKubectlContext(place.session);
  const members = nodes.flatMap((node) => reports.find((one) => addressOf(one) === node) ?? []);
  let init: NodeReport | undefined;
  const images = new Map<string, string>();
  for (const member of members) {
    const owner = addressOf(member);
    const config = await runningConfig(client.only(owner).asControlPlane());
    if (check) await refuseForeign(check.backup, secretsOf(config), { ...check, owner });
    if (config.machine.type === "init") init = member;
    images.set(owner, configuredEtcd(config));
  }
  const listed = (await place.folder())?.nodes.filter(({ role }) => role === "control-plane");
  const silent = reports.filter(({ node, isControlPlane, isProven }) => {
    const isExpected = isControlPlane || listed?.some(({ address }) => address === node);
    const answersElsewhere = members.some(({ answer }) => answer?.addresses.includes(node));
    return isExpected && !isProven && !answersElsewhere;
  });
  return { session: place.session, client, reports, members, silent, init, images };
}

/** A Talos control plane would keep serving its own data, and talosctl can't erase that. */
async function refuseTalosControlPlanes(
  client: Client,
  reports: readonly NodeReport[],
): Promise<void> {
  const talos = reports.filter(isTalos);
  // Without etcd, our control planes may not know all endpoints.
  const candidates = [client.withoutNodes(), ...talos.map((one) => client.only(addressOf(one)))];
  const running = talos.find(({ isEtcdMember }) => isEtcdMember)?.node ??
    (await findTalosControlPlane(candidates))?.address;
  if (running === undefined) return;
  // The user may still decide against a restore, so the advice must not cost etcd its quorum.
  const alternative = reports.some(hasQuorum) ? "" : "shut it down or ";
  throw new Error(
    `Cannot restore: control plane node ${running} is still running Talos and would keep its own ` +
      `etcd data; ${alternative}reset it with Talos' own talosctl first`,
  );
}

function refuseSilent(silent: readonly NodeReport[]): void {
  if (silent.length === 0) return;
  const names = silent.map(({ node, error = "not a control plane node" }) => `${node} (${error})`);
  const remedy = silent.some(isUntrusted) ? IF_ERASED : "Start them";
  throw new Error(
    `Cannot restore: these control plane nodes may have newer data: ${names.join(", ")}. ` +
      `${remedy}. If they are permanently lost, add --skip-unreachable`,
  );
}

/** Saves and reads the data of all control planes that have some. */
async function savePresent(survey: Survey, options: ReplaceOptions): Promise<Present[]> {
  const { session, client, members } = survey;
  const present: Present[] = [];
  for (const member of members) {
    if (!await hasData(client, member)) continue;
    const saved = await saveData(session, client, member, savePath(session, member, options));
    if (saved) present.push({ ...saved, contents: await readSaved(session, saved) });
  }
  return present;
}

/** Warns about the data of the members that `source` lacks. Returns whether it lacks any. */
function reportLosses({ out }: Session, present: readonly Present[], source: Source): boolean {
  // The members of one cluster differ by a few writes, so the newest one stands for all.
  const clusters = Map.groupBy(present, ({ member }) => member.answer?.state?.etcdCluster?.id);
  const reports = [...clusters.values()].flatMap((same) => {
    const newest = newestOf(same);
    const [summary, ...objects] = newest?.contents
      ? lossLines(newest.contents, source.contents)
      : [];
    if (!newest || summary === undefined) return [];
    const node = addressOf(newest.member);
    return [`warning: compared with ${source.name}, ${node} ${summary}`, ...objects];
  });
  for (const line of reports) out.note(line);
  return reports.length > 0;
}

/** Asks the user, erases all members, and starts them from `source`. Returns the result. */
async function replaceCluster(
  survey: Survey,
  present: readonly Present[],
  source: Source,
  options: ReplaceOptions,
): Promise<string> {
  const { session, client, members } = survey;
  const { out } = session;
  await confirmAndKeep(survey, present, source, options);
  using heartbeat = session.heartbeat;
  heartbeat.begin("restoring etcd");
  const wait = { ...waitOptions(session, options), say: heartbeat.waiting };
  // Prefer a control plane with data as the first member, because it has the image of etcd.
  const candidates = [...present.map(({ member }) => member), ...members];
  const oldest = oldestNodes(survey.images);
  const first = survey.init ?? candidates.find((one) => oldest.includes(addressOf(one)))!;
  async function* parts() {
    for await (const bytes of source.chunks()) yield { bytes };
  }
  out.note(`${addressOf(first)}: uploading the snapshot`);
  await changing(client, first).upload(etcdRecover, parts());
  // The question and the upload can have taken long. Erase either all members, or none.
  for (const member of members) await changing(client, member).confirmNames();
  const replaced = replacedBy(members, present, source);
  try {
    out.note(`${members.map(addressOf).join(", ")}: restoring etcd`);
    // Erase all members before any starts again, because it would otherwise join the old ones.
    for (const member of members) await eraseData(client, member, members, wait);
    for (const member of members.filter((one) => one !== first)) {
      await changing(client, member).unary(serviceRestart, { id: "etcd" });
    }
    const request = {
      recoverEtcd: true,
      recoverSkipHashCheck: !source.hasHash,
      ...replaced,
    };
    await changing(client, first).unary(bootstrap, request, wait);
  } catch (error) {
    out.note(
      `the restore did not finish, and etcd may be stopped; to retry, ${source.howToRepeat}`,
    );
    throw error;
  }
  const expected = { before: survey.reports, above: replaced.highestRevision };
  heartbeat.begin("waiting for the nodes");
  const areNodesReady = await awaitRestore(client, expected, wait);
  heartbeat.begin("checking the cluster");
  const works = await checkRestored(client, wait);
  if (!areNodesReady) return `etcd was restored from ${source.name}, but see the warnings above`;
  const restored = `the cluster was restored from ${source.name}`;
  return works ? restored : `${restored}, but the problems listed above remain`;
}

/**
 * Asks the user for confirmation if there is data to replace. If the user declines, the saved
 * copies of that data are deleted.
 */
async function confirmAndKeep(
  { session, client }: Survey,
  present: readonly Present[],
  source: Source,
  options: ReplaceOptions,
): Promise<void> {
  if (present.length === 0) return;
  const names = present.map(({ member }) => describeNode(member)).join(", ");
  try {
    await confirm(
      session,
      `This will replace the etcd data on ${names} with ${source.name}`,
      options,
    );
  } catch (error) {
    for (const { path } of present) await Deno.remove(path);
    throw error;
  }
  for (const { member, path } of present) {
    // Save the data again, because a cluster with a quorum has kept writing while the user read the
    // question.
    if (hasQuorum(member) && !options.yes) await saveData(session, client, member, path);
    session.out.note(`${addressOf(member)}: saved the current etcd data to "${path}"`);
  }
}

/** Returns the fields of `BootstrapRequest` that describe the clusters before the restore. */
function replacedBy(members: readonly NodeReport[], present: readonly Present[], source: Source) {
  const databases = [source.contents, ...present.flatMap(({ contents }) => contents ?? [])];
  const ids = [
    source.clusterId,
    ...members.map(({ answer }) => answer?.state?.etcdCluster?.id),
    ...present.flatMap(({ contents }) => contents ? clusterIdsIn(contents.history) : []),
  ].filter((id) => id !== undefined);
  return {
    replacedClusters: [...new Set(ids)].slice(0, MAX_CLUSTERS),
    highestRevision: databases.map(({ revision }) => revision).reduce((a, b) => a > b ? a : b),
  };
}

/** A node accepts at most this many cluster IDs in one request. */
const MAX_CLUSTERS = 100;
