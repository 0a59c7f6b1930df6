/** Replaces the data of etcd on all control planes. All checks come before the first change. */
import { join } from "node:path";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { UsageError } from "$lib/cli/mod.ts";
import { retry } from "$lib/clock/mod.ts";
import { secretsOf } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { saveSnapshot, snapshotOf } from "../commands/etcd.ts";
import { findControlPlanes } from "../nodes/control_planes.ts";
import { isUntrusted, listedMembers, type NodeReport } from "../output/evidence.ts";
import { askCluster } from "../reports.ts";
import type { Session } from "../session.ts";
import { type WaitOptions, waitUntil } from "../upgrade_wait.ts";
import { type Place, runningConfig } from "./place.ts";
import { refuseForeign, type Verified } from "./verify.ts";

const { bootstrap, etcdErase, etcdRecover, etcdStatus, read, serviceRestart } =
  MachineService.method;

export interface RestoreOptions {
  readonly force: boolean;
  readonly yes: boolean;
  readonly allowOtherCas: boolean;
  readonly skipUnreachable: boolean;
  readonly saveDir: string;
  readonly timeout: number;
}

const IF_ERASED = 'If they were erased, first run "talosctl sync --new HOST,HOST" or apply-config';

const addressOf = ({ target, node }: NodeReport) => target ?? node;
const isControlPlane = ({ answer }: NodeReport) => answer?.state?.machineType === "controlplane";
const hasQuorum = ({ answer }: NodeReport) => answer?.state?.etcd === EtcdState.QUORUM;

/** Returns the control planes, and those of them that have data. @throws {Error} with a refusal */
async function check(place: Place, client: Client, backup: Verified, options: RestoreOptions) {
  const { nodes, reports } = await findControlPlanes(client).catch((error) => {
    if (!isUntrusted(messageOf(error))) throw error;
    throw new Error(`Cannot log in to the control planes. ${IF_ERASED}.\n${messageOf(error)}`);
  });
  let init: string | undefined;
  for (const owner of nodes) {
    const config = await runningConfig(client.only(owner));
    await refuseForeign(backup, secretsOf(config), { ...options, owner });
    if (config.machine.type === "init") init = owner;
  }
  if (reports.some(hasQuorum) && !options.force) {
    throw new Error(
      "Cannot restore: etcd has a quorum, so the cluster has its data. To give up all changes " +
        "since the backup, add --force",
    );
  }
  const listed = (await place.folder())?.nodes.filter(({ role }) => role === "control-plane");
  const silent = reports.filter(({ node, isControlPlane, answer }) =>
    (isControlPlane || listed?.some(({ address }) => address === node)) && !answer?.state &&
    !reports.some(({ answer }) => answer?.state && answer.addresses.includes(node))
  );
  if (silent.length > 0 && !options.skipUnreachable) {
    const names = silent.map(({ node, error = "an old release" }) => `${node} (${error})`);
    const remedy = isUntrusted(names.join()) ? IF_ERASED : "Start them";
    throw new Error(
      `Cannot restore: these control planes may have newer data: ${names.join(", ")}. ${remedy}. ` +
        "If they are lost, add --skip-unreachable, and erase them before they start again",
    );
  }
  const withData: string[] = [];
  for (const node of nodes) {
    const [answer] = await retry(() => client.only(node).unary(etcdErase, {}), {
      // A node that has just got its configuration is still booting.
      isRetriable: (error) => failureOf(node, error).status === "FailedPrecondition",
      ...{ pauseMs: 1_000, limitMs: 120_000, signal: client.signal },
    });
    if (answer?.message.hadData) withData.push(node);
  }
  // A new node of type init would start an empty cluster. One with data has the image of etcd.
  return { nodes, withData, first: init ?? withData[0] ?? nodes[0]! };
}

/** Saves a snapshot of a member, or its database if it does not run. */
async function saveData({ host, out }: Session, client: Client, node: string, directory: string) {
  const name = `${node}-${new Date().toISOString()}.db`.replace(/[^\w.-]/g, "");
  const path = join(directory || join(host.home, ".talos", "etcd"), name);
  async function* database(own: Client) {
    const path = "/var/lib/etcd/member/snap/db";
    for await (const { message } of own.stream(read, { path })) yield message.bytes;
    if (own.failures.length > 0) throw new NodesError(own.failures);
  }
  try {
    await client.only(node).unary(etcdStatus, {}, { timeoutMs: 10_000 })
      .then(() => saveSnapshot(host.files, path, snapshotOf(client.only(node))))
      .catch(() => saveSnapshot(host.files, path, database(client.only(node)), false));
    out.note(`${node}: its present data is saved in "${path}"`);
  } catch (error) {
    if (failureOf(node, error).status !== "NotFound") throw error;
    out.note(`${node}: it has no database to save`);
  }
}

export async function restore(
  place: Place,
  backup: Verified,
  options: RestoreOptions,
): Promise<void> {
  const { session } = place;
  const { out, host, signal } = session;
  const client = await place.client();
  const { nodes, withData, first } = await check(place, client, backup, options);
  if (withData.length > 0 && !options.yes) {
    const what = `this replaces the data of etcd on ${withData.join(", ")} with ${backup.name}`;
    if (!host.interactive) throw new UsageError(`${what}: confirm it with --yes`);
    out.note(`${what}: continue? [y/N]`);
    if (!/^y(es)?$/i.test(await session.answer())) throw new Error("Nothing was erased");
  }
  const wait = { timeoutMs: options.timeout, signal, say: (line: string) => out.note(line) };
  async function* parts() {
    for await (const bytes of backup.chunks()) yield { bytes };
  }
  out.note(`${first}: uploading the snapshot`);
  await client.only(first).upload(etcdRecover, parts());
  for (const node of withData) await saveData(session, client, node, options.saveDir);
  try {
    out.note(`${nodes.join(", ")}: restoring etcd`);
    // None starts before all have stopped, because it would join the old members.
    for (const node of nodes) await client.only(node).unary(etcdErase, { confirm: true }, wait);
    for (const node of nodes.filter((node) => node !== first)) {
      await client.only(node).unary(serviceRestart, { id: "etcd" });
    }
    const request = { recoverEtcd: true, recoverSkipHashCheck: !backup.hasHash };
    await client.only(first).unary(bootstrap, request, wait);
  } catch (error) {
    out.note("the restore is not complete, and etcd may be stopped: run the command again");
    throw error;
  }
  await awaitCluster(client, wait).catch((error) => {
    signal.throwIfAborted();
    throw new Error(`etcd is restored. ${messageOf(error)}; "talosctl why" names the cause`);
  });
}

/** Whether a new worker has the name of a Node in the backup. It cannot prove that it is that one. */
function isNameTaken({ answer }: NodeReport, all: readonly NodeReport[]): boolean {
  return !!answer?.problems.some((one) => one.code === "kubelet.notApproved" && one.confirmed) &&
    !!listedMembers(all)?.nodes.some(({ name }) => name === answer?.hostname);
}

/** Restarts each kubelet, which registers its Node only then, and waits for all nodes that answer. */
async function awaitCluster(client: Client, wait: WaitOptions): Promise<void> {
  const restartedMs = new Map<string | undefined, number>();
  let reports: readonly NodeReport[] = [];
  await waitUntil("that the cluster works", async () => {
    ({ reports } = await askCluster(client));
    const members = listedMembers(reports);
    if (!members?.complete) return "waiting for Kubernetes";
    const up = reports.filter(({ answer }) => answer);
    const joining = up.filter((one) => isControlPlane(one) && !hasQuorum(one)).map(addressOf);
    if (joining.length > 0) return `waiting for ${joining.sort().join(", ")} to join etcd`;
    for (const one of up.filter(({ answer }) => !restartedMs.has(answer?.hostname))) {
      await client.only(addressOf(one)).unary(serviceRestart, { id: "kubelet" });
      restartedMs.set(one.answer?.hostname, performance.now());
    }
    // The backup has the Ready of its time, so only a new heartbeat shows that a kubelet works.
    const late = up.filter((one) => !isNameTaken(one, reports)).filter(({ answer }) =>
      !members.nodes.some(({ address, ready, heartbeatAge }) =>
        answer?.addresses.includes(address) && ready && heartbeatAge &&
        durationMs(heartbeatAge) < performance.now() - restartedMs.get(answer.hostname)!
      )
    ).map(addressOf);
    return late.length > 0 ? `waiting for ${late.sort().join(", ")} to be Ready` : undefined;
  }, wait);
  const taken = reports.flatMap((one) => isNameTaken(one, reports) ? one.answer!.hostname : []);
  if (taken.length > 0) {
    wait.say(`warning: erased workers join only after "kubectl delete node ${taken.join(" ")}"`);
  }
  for (const { node } of reports.filter(({ error }) => error)) {
    wait.say(
      `warning: ${node} does not answer; if it is gone, remove it with "kubectl delete node"`,
    );
  }
}
