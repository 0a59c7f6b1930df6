/** Upgrades the Kubernetes components of a cluster, node by node. */
import { kubeReader } from "$lib/health/mod.ts";
import {
  condition,
  isControlPlaneNode,
  isNode,
  type KubeClient,
  type KubeNode,
  type Members,
  podReady,
  TYPES,
} from "$lib/kube/mod.ts";
import { type KubernetesRelease, releaseText } from "$lib/version/kubernetes.ts";
import { CONTAINERD_NAMESPACES } from "$lib/role/paths.ts";
import { ImageNamespace, MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { isNotFound, type NodeFailure, NodesError } from "../client/errors.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import { checkConfig, readConfig } from "../nodes/machine_configs.ts";
import { type Component, CONTROL_PLANE, KUBELET, PROXY } from "./images.ts";
import { PULL_MS } from "../nodes/containers.ts";
import { objectsOfNewKinds } from "./new_kinds.ts";
import { type DaemonSet, proxyContainer, rollOutProxy } from "./proxy_rollout.ts";
import { asStep, patchImage, type UpgradeDeps } from "./upgrade_steps.ts";
import { removedApis } from "./removed_apis.ts";
import { prepareUpgrade, silenceText, type UpgradeOptions } from "./upgrade_checks.ts";
import { provenMembers } from "../nodes/control_planes.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";

const PROXY_DAEMON_SET = { namespace: "kube-system", name: "kube-proxy" };

export function upgradeDeps(
  client: Client,
  kube: KubeClient,
  to: KubernetesRelease,
  { say, warn }: Pick<UpgradeDeps, "say" | "warn">,
): UpgradeDeps {
  const { signal } = client;
  const reader = kubeReader(kube, signal);
  return {
    prove: (members) => provenMembers(client, members, "upgrade Kubernetes"),
    config: (node) => readConfig(client.only(node)),
    async isOnTrial(node) {
      const changes = await readChanges(client.only(node)).catch((error) => {
        if (!isNotFound(error)) throw error;
      });
      return changes?.some(({ state }) => state === "trial") ?? false;
    },
    async validate(node, text) {
      const check = await checkConfig(client.only(node), text, { immediate: true });
      if (check.isInvalid) throw new Error(check.refusal);
      return check.valueWarnings;
    },
    refusal: async (node, text) => (await checkConfig(client.only(node), text)).refusal,
    async kubeletImage(node) {
      const request = { namespace: CONTAINERD_NAMESPACES.system };
      const [answer] = await client.only(node).unary(MachineService.method.containers, request);
      return answer?.message.containers
        .find(({ id, status }) => id === "kubelet" && status === "RUNNING")?.image;
    },
    objectsOfNewKinds: (release) => objectsOfNewKinds(kube, release, { signal }),
    pull: (node, image, store) => pull(client.only(node), image, store),
    removedApis: (from) => removedApis(kube, { from, to }, { signal }),
    nodes: () => reader.nodes(),
    pods: () => reader.pods("tier=control-plane"),
    proxy: () => kube.find<DaemonSet>(TYPES.daemonSets, PROXY_DAEMON_SET, { signal }),
    async setProxyImage(name, image) {
      const patch = { spec: { template: { spec: { containers: [{ name, image }] } } } };
      await kube.patch(TYPES.daemonSets, PROXY_DAEMON_SET, patch, { kind: "strategic", signal });
    },
    say,
    warn,
  };
}

/** Pulls an image, unless the node has it and only the registry is missing. */
async function pull(client: Client, reference: string, store: "pods" | "system"): Promise<void> {
  const { imageList, imagePull } = MachineService.method;
  const namespace = store === "pods" ? ImageNamespace.NS_CRI : ImageNamespace.NS_SYSTEM;
  try {
    await client.unary(imagePull, { namespace, reference }, { timeoutMs: PULL_MS });
  } catch (error) {
    const images = await Array.fromAsync(client.stream(imageList, { namespace })).catch(() => []);
    if (!images.some(({ message }) => message.name === reference)) throw error;
  }
}

/** The upgrade has left out nodes that were down. */
export class SkippedNodesError extends NodesError {}

/**
 * Upgrades Kubernetes by component and node: changes the image in the configuration and waits for
 * the new version. Skips finished steps, so that an interrupted upgrade can continue. No component
 * may be newer than any API server, so these are first.
 *
 * @throws {Error} with the last status of a component that is not updated in time
 */
export async function upgradeKubernetes(deps: UpgradeDeps, options: UpgradeOptions): Promise<void> {
  const members = await prepareUpgrade(deps, options);
  await deps.backUp?.(members.controlPlane);
  for (const component of CONTROL_PLANE) {
    deps.say(`upgrading ${component.name} to ${releaseText(options.to)}`);
    for (const node of members.controlPlane) {
      const work = () => upgradePod(deps, options, component, node);
      await asStep(deps, options, { node, component }, work);
    }
  }
  await upgradeProxy(deps, options, members);
  await upgradeKubelets(deps, options, members);
}

async function upgradePod(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  component: Component,
  node: string,
): Promise<void> {
  const { after } = await patchImage(deps, options, component, node);
  if (options.dryRun) return;
  const say = (line: string): void => deps.say(` > "${node}": ${line}`);
  say(`waiting for the ${component.name} pod to be updated`);
  await waitUntil(`the new ${component.name} on ${node}`, async () => {
    const name = nodeAt(await deps.nodes(), node)?.metadata.name ?? node;
    const found = (await deps.pods()).filter(({ metadata, spec }) =>
      spec?.nodeName === name && metadata.labels?.["k8s-app"] === component.name
    );
    const pod = found.find(({ spec }) => spec?.containers?.[0]?.image === after);
    if (!pod) return `${component.name}: waiting for the pod to run "${after}"`;
    return podReady(pod) ? undefined : `${component.name}: waiting for its pod to become ready`;
  }, { ...options, say });
  deps.say(` < "${node}": successfully updated`);
}

/** Returns the Node with an address. A worker can give its Node that of a control plane. */
function nodeAt(nodes: readonly KubeNode[], address: string): KubeNode | undefined {
  const found = nodes.filter((one) => isNode(one, address));
  return found.find(isControlPlaneNode) ?? found[0];
}

async function upgradeProxy(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  members: Members,
): Promise<void> {
  const found = await deps.proxy();
  if (!found) return deps.say("skipping kube-proxy, which is disabled");
  deps.say(`upgrading the kube-proxy DaemonSet to ${releaseText(options.to)}`);
  const previousProxy = proxyContainer(found)?.image;
  let image = "";
  // The configuration also determines the manifest that is applied after a reboot.
  for (const node of members.controlPlane) {
    await asStep(deps, options, { node, component: PROXY, previousProxy }, async () => {
      image = (await patchImage(deps, options, PROXY, node)).after;
    });
  }
  if (options.dryRun) return;
  await rollOutProxy(deps, options, image);
}

async function upgradeKubelets(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  members: Members,
): Promise<void> {
  deps.say(`upgrading the kubelets to ${releaseText(options.to)}`);
  const skipped: NodeFailure[] = [];
  for (const node of [...members.controlPlane, ...members.workers]) {
    const say = (line: string): void => deps.say(` > "${node}": ${line}`);
    try {
      await deps.config(node);
    } catch (error) {
      options.signal.throwIfAborted();
      // The other nodes do not depend on it.
      say("skipped; run the command again when the node is back up");
      const reason = await silenceText(deps, node, error);
      skipped.push({ node, reason: `Cannot upgrade Kubernetes: ${reason}` });
      continue;
    }
    const work = () => upgradeKubelet(deps, options, members, node);
    await asStep(deps, options, { node, component: KUBELET }, work);
  }
  if (skipped.length > 0) throw new SkippedNodesError(skipped);
}

async function upgradeKubelet(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  members: Members,
  node: string,
): Promise<void> {
  const version = `v${releaseText(options.to)}`;
  const say = (line: string): void => deps.say(` > "${node}": ${line}`);
  await patchImage(deps, options, KUBELET, node);
  if (options.dryRun) return;
  say("waiting for the kubelet to be updated");
  await waitUntil(`the new kubelet on ${node}`, async () => {
    const found = nodeAt(await deps.nodes(), node);
    const running = found?.status?.nodeInfo?.kubeletVersion ?? "unknown";
    if (running !== version) {
      return `kubelet: waiting for the new version (current version: ${running})`;
    }
    const ready = condition(found?.status?.conditions, "Ready");
    if (!ready) return "kubelet: waiting for the Node to become Ready";
    // The kubelet of another minor version restarts all static pods.
    const pods = (await deps.pods()).filter(({ spec }) => spec?.nodeName === found?.metadata.name);
    const expected = members.controlPlane.includes(node) ? CONTROL_PLANE.length : 0;
    if (pods.filter(podReady).length >= expected) return undefined;
    return "kubelet: waiting for the control plane pods to be ready";
  }, { ...options, say });
  deps.say(` < "${node}": successfully updated`);
}
