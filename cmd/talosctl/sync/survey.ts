/** Asks the nodes for all that a plan needs, and compares them with the folder. Changes nothing. */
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
  kubernetesNodeOf,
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
import type { Folder, FolderNode } from "../folder/mod.ts";
import { changeWarnings, checkConfig, readConfig, refusalText } from "../nodes/machine_configs.ts";
import { ask } from "../nodes/reports.ts";
import { judgeTalosNodes, listEtcdMembers } from "../nodes/talos_nodes.ts";
import { readReleaseSnapshot } from "../nodes/upgrade_wait.ts";
import { readNodeExtensions } from "./extensions.ts";
import type { Nodes } from "./nodes.ts";
import type { Facts, NodeFacts, Request } from "./plan.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { readStates } from "../rollout/state.ts";
import { possibleTakeover } from "../rollout/takeover.ts";
import { findStrays, memberOf, withoutOtherMachine } from "./strays.ts";

/** The effects on a worker that gets the configuration of a control plane. */
const PROMOTION = {
  refusal: "",
  warnings: ["the node checks this configuration only when it gets it, and cannot roll it back"],
  effects: [],
  reboots: true,
  isInvalid: false,
};

/**
 * Returns the facts for a plan.
 *
 * @param isQuick whether to read states and configurations concurrently. A configuration can then
 * be from before the end of its trial.
 */
export async function survey(nodes: Nodes, request: Request, isQuick = false): Promise<Facts> {
  const { folder, session } = nodes;
  nodes.strays = [];
  nodes.absent.clear();
  const asked = readStates(nodes.members());
  if (!isQuick) await asked;
  const [states, compared] = await Promise.all([
    asked,
    Promise.all(folder.nodes.map((node) => compare(nodes, node, request))),
  ]);
  const members = await etcdMembers(nodes, states);
  const takeover = await findTakeover(nodes, states, compared.some(({ change }) => change));
  const listed = listedMembers(states);
  nodes.strays = findStrays(states, listed, members);
  const strays = (await readStrays(nodes, states))
    .map((state) => withoutOtherMachine(state, listed));
  nodes.talosVersions.clear();
  for (const { name, talosVersion } of [...states, ...strays]) {
    if (talosVersion) nodes.talosVersions.set(name, talosVersion);
  }
  const runsEtcd = states.some(({ answer, isEtcdMember }) => answer?.state?.etcd || isEtcdMember);
  // No kubelet may be newer than an API server, so new machines start with the running version.
  const [kubernetesVersion = folder.kubernetesVersion] = compared
    .flatMap(({ apiServer }) => apiServer ?? []).concat(talosKubernetes(states)).sort(
      compareVersions,
    );
  const etcdImage = compared.find((node) => node.etcdImage)?.etcdImage;
  const facts = await Promise.all([...states, ...strays].map(async (state, at) => {
    const entry = folder.nodes[at];
    // A new machine can take over the name of a node at another address.
    const byName = kubernetesNodeOf({ node: state.name }, states);
    const own = entry ? kubernetesNodeOf(state, states) ?? byName : byName;
    const member = memberOf(state, own, members);
    const known: NodeFacts = { ...state, entry, listed: own, memberId: member?.id };
    if (isTalos(state)) return known;
    if (answers(state)) {
      const wasInCluster = !runsEtcd && await hasClusterData(() => nodes.client(state.name));
      return { ...known, ...compared[at], wasInCluster };
    }
    if (!entry || !request.fresh.has(entry.host) || !isUntrusted(state)) return known;
    const given = request.fresh.get(entry.host);
    if (given) nodes.fingerprints.set(entry.host, given);
    using client = nodes.maintenance(entry);
    const fault = await ask(client, entry.address).then(
      maintenanceFault,
      refusalText,
    );
    if (fault !== undefined) return { ...known, fault };
    nodes.absent.add(entry.host);
    const wanted = folder.render(entry, { kubernetesVersion, etcdImage });
    return { ...known, wanted, fingerprint: nodes.fingerprints.get(entry.host)! };
  }));
  session.signal.throwIfAborted();
  const config = facts.find(({ wanted }) => wanted?.config.cluster.backup)?.wanted?.config;
  const backup = config && !runsEtcd && !facts.some(({ wasInCluster }) => wasInCluster)
    ? await (await import("../backup/hooks.ts")).newestBackup(
      config,
      session.signal,
      !!folder.data.localCluster,
    )
    : undefined;
  return {
    nodes: facts,
    runsEtcd,
    backup,
    ...takeover,
    kubernetesVersion: folder.kubernetesVersion,
  };
}

/** Returns why a machine can't get its first configuration, or undefined if it can. */
function maintenanceFault({ error, answer, talosVersion }: NodeReport): string | undefined {
  if (talosVersion) return `it runs Talos ${talosVersion}; boot it from our image first`;
  return answer?.state?.machineType ? "it is being installed" : error;
}

/** Reads the nodes that the folder lacks. The other nodes' states help to judge Talos nodes. */
async function readStrays(nodes: Nodes, states: readonly NodeState[]): Promise<NodeState[]> {
  const strays = await readStates(nodes.members().slice(states.length));
  if (!strays.some(isTalos)) return strays;
  const all = await judgeTalosNodes([...states, ...strays], ({ name }) => nodes.client(name));
  return all.slice(states.length);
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
  // A plan that may repair Kubernetes must not wait for it.
  if (hasChanges && !listedMembers(states)) return { takeoverFault: "Kubernetes does not respond" };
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
 * Returns whether a node has been in a cluster: it has data of etcd, or the list of control planes
 * that it can only get from Kubernetes.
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

/** Reads the configuration of a node, and whether it has proved to be a control plane. */
async function readWithProof(client: () => Client) {
  try {
    return { ...await readConfig(client().asControlPlane()), isProven: true };
  } catch (error) {
    if (!isUnproven(error)) throw error;
    return { ...await readConfig(client()), isProven: false };
  }
}

/**
 * Returns why a node must get nothing from the folder, although it has a certificate of the
 * cluster.
 */
function identityFault(
  { host, address, role }: FolderNode,
  { fresh, promote = [] }: Request,
  { isProven, differs }: { readonly isProven: boolean; readonly differs: boolean },
): string | undefined {
  // A node has another key once it is configured, so its fingerprint cannot be checked any more. It
  // is accepted if it already matches the folder, as it does in a repeated run.
  const lacksRole = role === "control-plane" && !isProven;
  if (fresh.get(host) && (differs || lacksRole)) {
    return `the machine at ${address} is not the one in maintenance mode with the given ` +
      "fingerprint: a configured node of the cluster answers there; check the address, or if " +
      `that is the right node, leave ${host} out of --new`;
  }
  if (!lacksRole || promote.includes(host)) return undefined;
  return `the folder makes it a control plane, but a worker answers at ${address}; if you trust ` +
    `that machine with all keys of the cluster, add --promote ${host}`;
}

function demotionFault({ host }: FolderNode): string {
  return "the folder makes it a worker, but it is a control plane with the keys of the cluster; " +
    `erase it with "sync --remove ${host}", switch it on, and add it with "sync --new ${host}"`;
}

async function compare(
  nodes: Nodes,
  entry: FolderNode,
  request: Request,
): Promise<Partial<NodeFacts> & { apiServer?: string; etcdImage?: string | undefined }> {
  const client = () => nodes.client(entry.host);
  try {
    const { text, textOfNextBoot, isProven } = await readWithProof(client);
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
    const [nextBoot, release, extensions, check, downgradeRefusal] = await Promise.all([
      textOfNextBoot(),
      readReleaseSnapshot(client())
        .catch((error) => isNotFound(error) ? undefined : Promise.reject(error)),
      readNodeExtensions(client),
      // A promoted worker is not asked to check its configuration, because that has the keys of the
      // cluster. Only `sync` sends them, after the user has seen the plan.
      isPromoted ? PROMOTION : differs && checkNode(client(), wanted, terms),
      running === current ? undefined : checkDowngrade(client(), running, terms),
    ]);
    const diff = check
      ? nodes.folder.redactDiff(configDiff(config, wanted.config), config.machine.files)
      : "";
    const change = check ? { ...check, diff } : undefined;
    const isStaged = nextBoot !== text;
    return {
      ...facts,
      otherSecrets,
      release,
      extensions,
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
  /** Whether the run would begin with a takeover of Talos' add-ons, if one is possible. */
  readonly afterTakeover: boolean;
}

function parseRunning(text: string): Running {
  const { config, errors } = parseConfig(text, { own: true });
  if (!config) throw new Error(`Cannot read its configuration: ${errors[0]?.message}`);
  return { text, config };
}

/**
 * Like `render()`. A downgrade is the first step of a run, so the folder is then compared with the
 * configuration that the node has after it.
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

/** Returns why a node would refuse its configuration with the lower version, or an empty text. */
async function checkDowngrade(
  client: Client,
  lowered: Running,
  terms: CheckTerms,
): Promise<string> {
  const { refusal, isInvalid } = await checkNode(client, lowered, terms);
  return isInvalid ? `${refusal}\nchange that first, with the running version` : refusal;
}

/**
 * Renders the configuration of a node with the versions of Kubernetes that it runs now, because
 * only their own steps may change them. It keeps its installer and etcd unless the folder names
 * others.
 */
function render(
  folder: Folder,
  entry: FolderNode,
  running: MachineConfig,
  runsControlPlane: boolean,
) {
  const options = {
    installImage: running.machine.install?.image,
    // A worker must not choose a program that gets the keys of etcd once it is promoted.
    etcdImage: runsControlPlane ? running.cluster.etcd?.image : undefined,
  };
  const final = folder.render(entry, options);
  const now = configuredImages(running);
  const then = configuredImages(final.config);
  const proxy = running.cluster.proxy?.disabled ? [] : [PROXY];
  const used = runsControlPlane ? [...CONTROL_PLANE, ...proxy, KUBELET] : [KUBELET];
  const isOther = (image: string) => imageRelease(image) !== folder.kubernetesVersion;
  const pinned = used.map(({ image }) => then[image]).filter(isOther);
  const held = used.map(({ image }) => [image, now[image]] as const)
    .filter(([key, image]) => imageRelease(image) && isOther(image) && !isOther(then[key]));
  const images = Object.fromEntries(held);
  const wanted = held.length > 0 ? folder.render(entry, { ...options, images }) : final;
  return { wanted, pinned, kubernetes: held.map(([, image]) => imageRelease(image)!) };
}

/** Returns what the node would do with a configuration. */
async function checkNode(client: Client, { text }: Running, terms: CheckTerms) {
  const check = await checkConfig(client, text, terms);
  const { refusal, effects, reboots, isInvalid } = check;
  return { refusal, warnings: changeWarnings(check), effects, reboots, isInvalid };
}
