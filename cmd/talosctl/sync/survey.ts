/** Collects what a plan needs from the nodes and compares it with the folder. Changes no node. */
import { isDeepStrictEqual } from "node:util";
import {
  configDiff,
  configuredImages,
  configuredKubernetes,
  isControlPlane,
  type MachineConfig,
  parseConfig,
  planChange,
  secretsOf,
} from "$lib/config/mod.ts";
import {
  type EtcdMember,
  hasQuorum,
  isTalos,
  isUntrusted,
  listedMembers,
  type NodeReport,
} from "$lib/diagnosis/mod.ts";
import { answers, type NodeState } from "$lib/rollout/state.ts";
import { compareVersions, imageRelease, parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { isUnproven } from "../client/control_plane.ts";
import { isNotFound } from "../client/errors.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import { CONTROL_PLANE, downgradedConfig, KUBELET, PROXY } from "../kubernetes/images.ts";
import type { Folder, FolderNode, RenderOptions } from "../folder/mod.ts";
import { configuredNodeName } from "../folder/node_names.ts";
import { changeWarnings, checkConfig, readConfig, refusalText } from "../nodes/machine_configs.ts";
import { ask } from "../nodes/reports.ts";
import { judgeTalosNodes, listEtcdMembers } from "../nodes/talos_nodes.ts";
import { readReleaseSnapshot } from "../nodes/upgrade_wait.ts";
import { readNodeExtensions } from "./extensions.ts";
import { type Identified, identifyEntry, identifyStray } from "./identity.ts";
import { readKernelArguments } from "./kernel_arguments.ts";
import { moveFault } from "./new_machines.ts";
import type { Nodes } from "./nodes.ts";
import type { Facts, NodeFacts, Request } from "./plan.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { readStates } from "../rollout/state.ts";
import { possibleTakeover } from "../rollout/takeover.ts";
import { findStrays, memberOf } from "./strays.ts";

/** Stands in for the dry run on a worker that is being promoted to a control plane. */
const PROMOTION = {
  refusal: "",
  warnings: ["the node can neither validate this configuration in advance nor roll it back"],
  effects: [],
  reboots: true,
  isInvalid: false,
};

const NO_ADDRESS = "Kubernetes lists no IP address for it";

/** How a node's configuration compares with the folder. */
interface Comparison extends Partial<NodeFacts> {
  /** The API server's version. Like `etcdImage`, it is only set for a proven control plane. */
  readonly apiServer?: string;
  readonly etcdImage?: string | undefined;
}

/** A node with its state. Nodes that aren't in the folder have no entry or comparison. */
interface SurveyedNode {
  readonly state: Identified;
  readonly entry?: FolderNode;
  readonly comparison?: Comparison;
}

/**
 * Gathers the facts for a plan. Also refreshes what `nodes` knows about the cluster: which nodes
 * are missing from the folder, which are in maintenance mode, and which run Talos.
 *
 * @param isQuick read states and configurations concurrently. A configuration may then be one that
 * was still on trial.
 */
export async function survey(nodes: Nodes, request: Request, isQuick = false): Promise<Facts> {
  const { folder, session } = nodes;
  // `states` has what the machines have reported, even those at the address of another node.
  const { inFolder, states } = await surveyFolder(nodes, request, isQuick);
  const members = await etcdMembers(nodes, states);
  const hasChanges = inFolder.some(({ comparison }) => comparison?.change);
  const takeover = await findTakeover(nodes, states, hasChanges);
  const all = [...inFolder, ...await surveyStrays(nodes, inFolder, states, members)];
  const machines = all.map(({ state }) => state);
  nodes.talosVersions.clear();
  for (const { name, nodeName, otherMachine, talosVersion } of machines) {
    nodes.nodeNames.set(name, nodeName);
    if (talosVersion) nodes.talosVersions.set(name, talosVersion);
    if (otherMachine) nodes.absent.add(name);
  }
  const runsEtcd = states.some(({ answer, isEtcdMember }) => answer?.state?.etcd || isEtcdMember);
  const versions = runningVersions(folder, inFolder);
  const facts = await Promise.all(all.map(async ({ state, entry, comparison }) => {
    const memberId = memberOf(state, machines, members)?.id;
    const known: NodeFacts = { ...state, entry, memberId };
    if (entry && request.moving?.has(entry.host)) {
      const moving = await surveyMove(nodes, { entry, state }, request, versions);
      if (moving) return { ...known, ...moving };
    }
    if (isTalos(state)) return known;
    if (answers(state)) {
      const wasInCluster = !runsEtcd && await hasClusterData(() => nodes.client(state.name));
      return { ...known, ...comparison, wasInCluster };
    }
    if (!entry || !request.fresh.has(entry.host) || !isUntrusted(state)) return known;
    return { ...known, ...await surveyNewMachine(nodes, entry, request, versions) };
  }));
  session.signal.throwIfAborted();
  const backup = runsEtcd ? undefined : await findBackup(nodes, facts);
  const { kubernetesVersion } = folder;
  const lacksMembers = members.length === 0;
  return { nodes: facts, runsEtcd, lacksMembers, backup, ...takeover, kubernetesVersion };
}

/** Starts a survey from scratch, with only the folder's nodes. */
async function surveyFolder(
  nodes: Nodes,
  request: Request,
  isQuick: boolean,
): Promise<{ inFolder: SurveyedNode[]; states: NodeState[] }> {
  const { folder } = nodes;
  nodes.strays = [];
  nodes.absent.clear();
  const reading = readStates(nodes.members());
  const names = new Map(folder.nodes.map((one) => [one.host, configuredNodeName(folder, one)]));
  if (!isQuick) await reading;
  const inFolder = await Promise.all(folder.nodes.map(async (entry, index) => {
    const identified = reading
      .then((states) => identifyEntry(states[index]!, states, names, request.remove));
    const [state, comparison] = await Promise.all([
      identified,
      compare(nodes, entry, request, identified),
    ]);
    return { entry, state, comparison };
  }));
  return { inFolder, states: await reading };
}

/** New machines join with the versions that already run: no kubelet may outrun an API server. */
function runningVersions(folder: Folder, surveyed: readonly SurveyedNode[]) {
  const ours = surveyed.flatMap(({ comparison }) => comparison?.apiServer ?? []);
  const all = [...ours, ...talosKubernetes(surveyed.map(({ state }) => state))];
  const [kubernetesVersion = folder.kubernetesVersion] = all.sort(compareVersions);
  const etcdImage = surveyed.map(({ comparison }) => comparison?.etcdImage).find(Boolean);
  return { kubernetesVersion, etcdImage };
}

/** Checks that a machine named by `--new` is in maintenance mode, and renders its configuration. */
async function surveyNewMachine(
  nodes: Nodes,
  entry: FolderNode,
  { fresh, moving }: Request,
  versions: RenderOptions,
): Promise<Partial<NodeFacts>> {
  const given = fresh.get(entry.host);
  if (given) nodes.fingerprints.set(entry.host, given);
  const currentAddress = moving?.get(entry.host);
  using client = nodes.maintenance(entry, currentAddress);
  const fault = await ask(client, currentAddress ?? entry.address)
    .then(maintenanceFault, refusalText);
  if (fault !== undefined) return { fault };
  nodes.absent.add(entry.host);
  const wanted = nodes.folder.render(entry, versions);
  return { wanted, currentAddress, fingerprint: nodes.fingerprints.get(entry.host)! };
}

/**
 * Like `surveyNewMachine()`, for a machine that will move. Returns undefined if it seems to have
 * moved already, as it has when `sync` is run again.
 */
async function surveyMove(
  nodes: Nodes,
  { entry, state }: Required<Pick<SurveyedNode, "entry" | "state">>,
  request: Request,
  versions: RenderOptions,
): Promise<Partial<NodeFacts> | undefined> {
  const machine = await surveyNewMachine(nodes, entry, request, versions);
  if (!machine.wanted) return answers(state) ? undefined : machine;
  const fault = moveFault(entry, machine.wanted.config, state);
  return fault === undefined ? machine : { fault, isWrongMachine: true };
}

/** Returns the newest backup in the configured bucket, unless a node has been in a cluster. */
async function findBackup({ folder, session }: Nodes, facts: readonly NodeFacts[]) {
  const config = facts.find(({ wanted }) => wanted?.config.cluster.backup)?.wanted?.config;
  if (!config || facts.some(({ wasInCluster }) => wasInCluster)) return undefined;
  const { newestBackup } = await import("../backup/hooks.ts");
  return await newestBackup(config, session.signal, !!folder.data.localCluster);
}

/** Returns why a machine can't get its first configuration, or undefined if it can. */
function maintenanceFault({ error, answer, talosVersion }: NodeReport): string | undefined {
  if (talosVersion) return `the machine runs Talos ${talosVersion}; boot it into this OS first`;
  return answer?.state?.machineType ? "installation is already in progress" : error;
}

/** Finds and reads the cluster's nodes that aren't in the folder. */
async function surveyStrays(
  nodes: Nodes,
  inFolder: readonly SurveyedNode[],
  states: readonly NodeState[],
  members: readonly EtcdMember[],
): Promise<SurveyedNode[]> {
  const entries = inFolder.map(({ state }) => state);
  nodes.strays = findStrays(entries, listedMembers(states)?.nodes ?? [], members);
  const unreachable = nodes.strays.filter(({ address }) => address === "")
    .map(({ name, isControlPlane }) => ({ name, node: "", isControlPlane, error: NO_ADDRESS }));
  for (const { name } of unreachable) nodes.absent.add(name);
  let strays = await readStates(nodes.members().slice(states.length));
  if (strays.some(isTalos)) {
    // A Talos node's role and health are partly inferred from what the other nodes report.
    const all = await judgeTalosNodes([...states, ...strays], ({ name }) => nodes.client(name));
    strays = all.slice(states.length);
  }
  return [...strays, ...unreachable].map((state) => ({ state: identifyStray(state, states) }));
}

/** Returns etcd's members, preferably according to one of our control planes. */
async function etcdMembers(nodes: Nodes, states: readonly NodeState[]): Promise<EtcdMember[]> {
  const working = states.filter(hasQuorum);
  const witness = working.find((state) => !isTalos(state));
  if (witness) return await listEtcdMembers(nodes.client(witness.name));
  const talos = await findTalosControlPlane(working.map(({ name }) => nodes.client(name)));
  return talos ? await listEtcdMembers(talos.client) : [];
}

async function findTakeover(
  nodes: Nodes,
  states: readonly NodeState[],
  hasChanges: boolean,
): Promise<Pick<Facts, "takeover" | "takeoverFault">> {
  const working = states.filter((state) => hasQuorum(state) && !isTalos(state));
  if (working.length === 0) return {};
  // The pending changes may be what fixes Kubernetes, so don't wait for it to respond.
  if (hasChanges && !listedMembers(states)) {
    return { takeoverFault: "Kubernetes is not responding" };
  }
  const members = nodes.members().filter(({ name }) => working.some((one) => one.name === name));
  try {
    return { takeover: await possibleTakeover(new ClusterCalls(() => members)) };
  } catch (error) {
    return { takeoverFault: refusalText(error) };
  }
}

/** Talos doesn't tell us its API server's version, but upgrades it before the kubelet. */
function talosKubernetes(states: readonly NodeState[]): string[] {
  return states.filter((state) => isTalos(state) && state.isControlPlane)
    .flatMap(({ listed }) => imageRelease(`:${listed?.kubeletVersion}`) ?? []);
}

/**
 * Returns whether a node has ever been part of a cluster: it has etcd data, or the control plane
 * list that it can only have gotten from Kubernetes.
 */
async function hasClusterData(client: () => Client): Promise<boolean> {
  const has = (root: string) =>
    Array.fromAsync(client().stream(MachineService.method.list, { root }))
      .then((found) => found.some(({ message }) => !message.error), (error) => {
        if (!isNotFound(error)) throw error;
        return false;
      });
  return await has("/var/lib/etcd/member") || await has("/system/state/control-planes");
}

/** Reads a node's configuration. `isProven` is set if it authenticated as a control plane. */
async function readWithProof(client: () => Client) {
  try {
    return { ...await readConfig(client().asControlPlane()), isProven: true };
  } catch (error) {
    if (!isUnproven(error)) throw error;
    return { ...await readConfig(client()), isProven: false };
  }
}

/** Returns why a node must not be sent its configuration, despite having a valid certificate. */
function identityFault(
  { host, address, role }: FolderNode,
  { fresh, moving, promote = [] }: Request,
  { isProven, differs }: { readonly isProven: boolean; readonly differs: boolean },
): string | undefined {
  // A node's key changes once it is configured, so the fingerprint can no longer be verified.
  // Accept the node only if it already matches the folder, as it does when `sync` is run again.
  const lacksRole = role === "control-plane" && !isProven;
  if (fresh.get(host) && (differs || lacksRole)) {
    return `the machine at ${address} is already a configured cluster node, not the machine in ` +
      "maintenance mode with the given fingerprint; check the address, " +
      `or if this is the right node, remove ${host} from --new`;
  }
  if (moving?.has(host) && differs) {
    return `a node with another configuration already has the address ${address}; choose an ` +
      `unused address in the cluster folder, or if that node is ${host}, remove ${host} from --new`;
  }
  if (!lacksRole || promote.includes(host)) return undefined;
  return `the cluster folder lists a control plane node, but ${address} is a worker; ` +
    `if you trust that machine with all cluster keys, add --promote ${host}`;
}

function demotionFault({ host, address }: FolderNode): string {
  return "the cluster folder lists this node as a worker, but it is a control plane node and " +
    "holds the cluster keys; copy the data in /var with " +
    `"talosctl copy -n ${address} /var - > var.tar.gz", ` +
    `then wipe it with "talosctl sync --remove ${host}", ` +
    `power it on, and add it back with "talosctl sync --new ${host}"`;
}

async function compare(
  nodes: Nodes,
  entry: FolderNode,
  request: Request,
  identified: Promise<Identified>,
): Promise<Comparison> {
  const client = () => nodes.client(entry.host);
  try {
    const { text, textOfNextBoot, isProven } = await readWithProof(client);
    // Even a dry run would hand the configuration to the other machine.
    const { otherMachine, nodeName } = await identified;
    if (otherMachine) return {};
    const checking = () => client().expecting(nodeName);
    const current = parseRunning(text);
    const runsControlPlane = isProven && isControlPlane(current.config);
    const { running, ...rendered } = renderAfterDowngrade(
      nodes.folder,
      entry,
      current,
      runsControlPlane,
    );
    const { config } = running;
    const facts = {
      running,
      ...runsControlPlane &&
        { apiServer: configuredKubernetes(config), etcdImage: config.cluster.etcd?.image },
      ...rendered,
    };
    const { wanted } = facts;
    const differs = planChange(config, wanted.config).length > 0;
    const fault = identityFault(entry, request, { isProven, differs });
    if (fault !== undefined) return { fault, isWrongMachine: true };
    if (runsControlPlane && !isControlPlane(wanted.config)) return { fault: demotionFault(entry) };
    const isPromoted = isControlPlane(wanted.config) && !isProven;
    const otherSecrets = runsControlPlane && isControlPlane(wanted.config)
      ? Object.entries(secretsOf(config)).filter(([key, value]) =>
        value && !isDeepStrictEqual(value, Reflect.get(secretsOf(wanted.config), key))
      ).map(([key]) => key)
      : [];
    if (!request.selected.includes(entry.host)) return { ...facts, otherSecrets };
    const terms = {
      ...request,
      afterTakeover: request.selected.length === nodes.folder.nodes.length,
    };
    const findChange = async () => {
      if (!isPromoted && !differs) return undefined;
      // No dry run on a worker that is being promoted: the configuration contains the cluster's
      // keys, which only `sync` may send, after the user has seen the plan.
      const check = isPromoted ? PROMOTION : await checkNode(checking(), wanted, terms);
      const diff = configDiff(config, wanted.config);
      return { ...check, diff: nodes.folder.redactDiff(diff, config.machine.files) };
    };
    const [nextBoot, release, extensions, kernel, change, downgradeRefusal] = await Promise.all([
      textOfNextBoot(),
      readReleaseSnapshot(client())
        .catch((error) => isNotFound(error) ? undefined : Promise.reject(error)),
      readNodeExtensions(client),
      readKernelArguments(client),
      findChange(),
      running === current ? undefined : checkDowngrade(checking(), running, terms),
    ]);
    const isStaged = nextBoot !== text;
    return {
      ...facts,
      otherSecrets,
      release,
      extensions,
      kernel,
      change,
      isPromoted,
      isStaged,
      downgradeRefusal,
    };
  } catch (error) {
    return { fault: refusalText(error) };
  }
}

type Running = NonNullable<NodeFacts["running"]>;

interface CheckTerms extends Pick<Request, "skipWorkloadCheck"> {
  /** Whether the rollout would start by taking over Talos' add-ons, if there are any. */
  readonly afterTakeover: boolean;
}

function parseRunning(text: string): Running {
  const { config, errors } = parseConfig(text, { own: true });
  if (!config) throw new Error(`Cannot parse the node's configuration: ${errors[0]?.message}`);
  return { text, config };
}

/**
 * Like `render()`, but accounts for a Kubernetes downgrade. That is the first step of a rollout, so
 * the folder is compared with the configuration that the node will have afterwards.
 */
function renderAfterDowngrade(
  folder: Folder,
  entry: FolderNode,
  current: Running,
  runsControlPlane: boolean,
) {
  const rendered = render(folder, entry, current.config, runsControlPlane);
  const to = folder.kubernetesVersion;
  const goesDown = rendered.kubernetes.some((version) => compareVersions(version, to) > 0);
  if (!goesDown) return { ...rendered, running: current };
  const running = parseRunning(downgradedConfig(current.text, parseKubernetesRelease(to)));
  const { wanted } = render(folder, entry, running.config, runsControlPlane);
  return { ...rendered, wanted, running };
}

/** Returns why the node would reject its downgraded configuration, or an empty string. */
async function checkDowngrade(
  client: Client,
  lowered: Running,
  terms: CheckTerms,
): Promise<string> {
  const { refusal, isInvalid } = await checkNode(client, lowered, terms);
  return isInvalid ? `${refusal}\nfix this before changing the Kubernetes version` : refusal;
}

/**
 * Renders a node's configuration with the Kubernetes versions it currently runs, because only the
 * upgrade and downgrade steps may change those. The node also keeps its installer and etcd images
 * unless the folder sets them.
 */
function render(
  folder: Folder,
  entry: FolderNode,
  running: MachineConfig,
  runsControlPlane: boolean,
) {
  const options = {
    installImage: running.machine.install?.image,
    // A worker must not pick the image that will receive etcd's keys after its promotion.
    etcdImage: runsControlPlane ? running.cluster.etcd?.image : undefined,
  };
  const final = folder.render(entry, options);
  const runningImages = configuredImages(running);
  const finalImages = configuredImages(final.config);
  const proxy = running.cluster.proxy?.disabled ? [] : [PROXY];
  const used = runsControlPlane ? [...CONTROL_PLANE, ...proxy, KUBELET] : [KUBELET];
  const isOther = (image: string) => imageRelease(image) !== folder.kubernetesVersion;
  const pinned = used.map(({ image }) => finalImages[image]).filter(isOther);
  const outdated = used.map(({ image }) => [image, runningImages[image]] as const)
    .filter(([key, image]) => imageRelease(image) && isOther(image) && !isOther(finalImages[key]));
  const images = Object.fromEntries(outdated);
  const wanted = outdated.length > 0 ? folder.render(entry, { ...options, images }) : final;
  return { wanted, pinned, kubernetes: outdated.map(([, image]) => imageRelease(image)!) };
}

/** Asks the node what applying a configuration would do, without applying it. */
async function checkNode(client: Client, { text }: Running, terms: CheckTerms) {
  const check = await checkConfig(client, text, terms);
  const { refusal, effects, reboots, isInvalid } = check;
  return { refusal, warnings: changeWarnings(check), effects, reboots, isInvalid };
}
