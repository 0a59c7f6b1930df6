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
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, isNotFound } from "../client/errors.ts";
import { CONTROL_PLANE, imageRelease, KUBELET, PROXY } from "../commands/images.ts";
import type { Folder, FolderNode } from "../folder/mod.ts";
import { type NodeConfig, nodeConfigs, refusalText } from "../machine_configs.ts";
import { isUntrusted, kubernetesNodeOf, listedMembers } from "../output/evidence.ts";
import { ask } from "../reports.ts";
import { readReleaseSnapshot } from "../upgrade_wait.ts";
import type { Nodes } from "./nodes.ts";
import { compareVersions, type Facts, type NodeFacts, type Request } from "./plan.ts";
import { answers, hasQuorum, type NodeState, readStates } from "./state.ts";

/** @param isQuick asks all at once. A configuration can then be from before the end of its trial */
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
  const witness = states.find(hasQuorum);
  const members = witness ? await etcdMembers(nodes.client(witness.name)) : [];
  const listed = listedMembers(states);
  const isAt = ({ node, answer }: NodeState, address: string) =>
    node === address || answer?.addresses.includes(address);
  nodes.strays = [...listed?.nodes ?? [], ...members]
    .filter(({ name, address }, at, all) =>
      !states.some((state) => isAt(state, address) || state.name === name) &&
      all.findIndex((one) => one.address === address || one.name === name) === at
    )
    .map(({ name, address }) => {
      const isControlPlane = members.some((one) => one.address === address || one.name === name);
      return { name, address, isControlPlane };
    });
  const strays = await readStates(nodes.members().slice(states.length));
  const runsEtcd = states.some(({ answer, isOld }) => answer?.state?.etcd || isOld);
  // No kubelet may be newer than an API server, so new machines start with the running version.
  const [kubernetesVersion = folder.kubernetesVersion] = compared
    .flatMap(({ apiServer }) => apiServer ?? []).sort(compareVersions);
  const facts = await Promise.all([...states, ...strays].map(async (state, at) => {
    const entry = folder.nodes[at];
    // A new machine can take over the name of a node at another address.
    const listed = kubernetesNodeOf(state, states) ??
      kubernetesNodeOf({ node: state.name }, states);
    const member = members.find(({ name, address }) =>
      isAt(state, address) || name === listed?.name
    );
    const known: NodeFacts = { ...state, entry, listed, memberId: member?.id };
    if (answers(state)) {
      const wasInCluster = !runsEtcd && await hasClusterData(() => nodes.client(state.name));
      return { ...known, ...compared[at], wasInCluster };
    }
    if (!entry || !request.fresh.has(entry.host) || !isUntrusted(state.error ?? "")) return known;
    const given = request.fresh.get(entry.host);
    if (given) nodes.fingerprints.set(entry.host, given);
    using client = nodes.maintenance(entry);
    const fault = await ask(client, entry.address).then(
      ({ error, answer }) => answer?.state?.machineType ? "it is being installed" : error,
      refusalText,
    );
    if (fault !== undefined) return { ...known, fault };
    nodes.absent.add(entry.host);
    const wanted = folder.render(entry, { kubernetesVersion });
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
  return { nodes: facts, runsEtcd, backup, kubernetesVersion: folder.kubernetesVersion };
}

async function etcdMembers(client: Client) {
  const [answer] = await client.unary(MachineService.method.etcdMemberList, { queryLocal: true });
  return (answer?.message.details ?? []).map(({ id, hostname, peerUrls: [url = ""] }) => {
    const address = URL.parse(url)?.hostname.replace(/[[\]]/g, "") ?? "";
    return { id, name: hostname || address, address };
  });
}

/** Whether a node has data of etcd, or the list of control planes that only Kubernetes gives it. */
async function hasClusterData(client: () => Client): Promise<boolean> {
  const has = (root: string) =>
    Array.fromAsync(client().stream(MachineService.method.list, { root }))
      .then((found) => found.some(({ message }) => !message.error), (error) => {
        if (!isNotFound(error)) throw error;
        return false;
      });
  return await has("/var/lib/etcd/member") || await has("/system/state/control-planes");
}

/** @throws {Error} if the node does not answer */
export async function readConfig(client: Client): Promise<NodeConfig> {
  const [config] = await nodeConfigs(client, { namespace: "", type: "mc", id: "v1alpha1" });
  if (!config) throw new Error("Cannot read the machine configuration: the node has none");
  return config;
}

async function compare(
  nodes: Nodes,
  entry: FolderNode,
  { selected }: Request,
): Promise<Partial<NodeFacts> & { apiServer?: string }> {
  const client = () => nodes.client(entry.host);
  try {
    const { text, textOfNextBoot } = await readConfig(client());
    const { config, errors } = parseConfig(text, { own: true });
    if (!config) throw new Error(`Cannot read its configuration: ${errors[0]?.message}`);
    const facts = {
      running: { text, config },
      ...isControlPlane(config) && { apiServer: configuredKubernetes(config) },
      ...render(nodes.folder, entry, config),
    };
    const { wanted } = facts;
    const otherSecrets = [config, wanted.config].every(isControlPlane)
      ? Object.entries(secretsOf(config)).filter(([key, value]) =>
        value && !isDeepStrictEqual(value, Reflect.get(secretsOf(wanted.config), key))
      ).map(([key]) => key)
      : [];
    if (!selected.includes(entry.host)) return { ...facts, otherSecrets };
    const [nextBoot, release, check] = await Promise.all([
      textOfNextBoot(),
      wanted.installer === undefined ? undefined : readReleaseSnapshot(client())
        .catch((error) => isNotFound(error) ? undefined : Promise.reject(error)),
      planChange(config, wanted.config).length > 0 && checkConfig(client(), wanted.text),
    ]);
    const diff = check ? nodes.folder.redactDiff(configDiff(config, wanted.config)) : "";
    const change = check ? { ...check, diff } : undefined;
    return { ...facts, otherSecrets, release, change, isStaged: nextBoot !== text };
  } catch (error) {
    return { fault: refusalText(error) };
  }
}

/** Renders a node with the versions of Kubernetes that it runs: only an upgrade may change them. */
function render(folder: Folder, entry: FolderNode, running: MachineConfig) {
  const options = { installImage: running.machine.install?.image };
  const final = folder.render(entry, options);
  const [now, then] = [configuredImages(running), configuredImages(final.config)];
  const proxy = running.cluster.proxy?.disabled ? [] : [PROXY];
  const used = isControlPlane(running) ? [...CONTROL_PLANE, ...proxy, KUBELET] : [KUBELET];
  const isOther = (image: string) => imageRelease(image) !== folder.kubernetesVersion;
  const pinned = used.map(({ image }) => then[image]).filter(isOther);
  const held = used.map(({ image }) => [image, now[image]] as const)
    .filter(([key, image]) => imageRelease(image) && isOther(image) && !isOther(then[key]));
  const images = Object.fromEntries(held);
  const wanted = held.length > 0 ? folder.render(entry, { ...options, images }) : final;
  return { wanted, pinned, kubernetes: held.map(([, image]) => imageRelease(image)!) };
}

/** Returns what the node would do with a configuration. */
async function checkConfig(client: Client, text: string) {
  const request = { data: new TextEncoder().encode(text), auto: true };
  try {
    const [answer] = await client.unary(ConfigurationService.method.check, request);
    const { refusal, warnings, effects, reboots } = answer!.message;
    return { refusal, warnings, effects, reboots, isInvalid: false };
  } catch (error) {
    const { status, reason } = failureOf("", error);
    if (status !== "InvalidArgument") throw error;
    return { refusal: reason, warnings: [], effects: [], reboots: false, isInvalid: true };
  }
}
