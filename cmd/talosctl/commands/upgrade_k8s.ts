/** Upgrades the Kubernetes components of a cluster, node by node. */
import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import {
  condition,
  isNode,
  type KubeNode,
  type KubePod,
  kubeReader,
  type Members,
  membersOf,
  podReady,
} from "$lib/health/mod.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import type { Client } from "../client/client.ts";
import { type NodeFailure, NodesError } from "../client/errors.ts";
import { KubeAccess } from "./health.ts";
import { machineConfigOf, type NodeConfig, refusalText } from "../machine_configs.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";
import {
  changeImage,
  type Component,
  CONTROL_PLANE,
  type ImageChange,
  imageRelease,
  KUBELET,
  type KubernetesRelease,
  parseKubernetesRelease,
  pathFault,
  PROXY,
  releaseText,
} from "./images.ts";
import { waitUntil } from "../upgrade_wait.ts";

/** `talosctl upgrade-k8s` */
export const upgradeK8sCommand = command({
  description:
    `Command runs upgrade of Kubernetes components between specified versions, node by node.
Run the command again to continue an interrupted upgrade.`,
  flags: {
    dryRun: flag.boolean("print what would be changed, change nothing"),
    endpoint: flag.string("the cluster control plane endpoint"),
    from: flag.string("the Kubernetes control plane version to upgrade from", { required: true }),
    to: flag.string("the Kubernetes control plane version to upgrade to", {
      fallback: KUBERNETES_VERSION,
    }),
    waitTimeout: flag.duration("timeout to wait for each component of each node", {
      fallback: parseDurationMs("15m"),
    }),
  },
  async run({ from, to, dryRun, endpoint, waitTimeout }, session: Session) {
    const options = {
      from: parseKubernetesRelease(from),
      to: parseKubernetesRelease(to),
      dryRun,
      timeoutMs: waitTimeout,
      signal: session.signal,
    };
    // The first selected node may be a worker or down, and every endpoint gives access to the whole cluster.
    const client = (await session.client()).withoutNodes();
    using access = new KubeAccess(client, endpoint || await localKubernetes(session));
    const kube = await access.client();
    await upgradeKubernetes(depsOf(session, client, kube), options);
  },
});

const PROXY_DAEMON_SET = { namespace: "kube-system", name: "kube-proxy" };

function depsOf({ out, signal }: Session, client: Client, kube: KubeClient): UpgradeDeps {
  const reader = kubeReader(kube, signal);
  return {
    config: (node) => machineConfigOf(client, node),
    nodes: () => reader.nodes(),
    pods: () => reader.pods("tier=control-plane"),
    proxy: () => kube.find<DaemonSet>(TYPES.daemonSets, PROXY_DAEMON_SET, { signal }),
    async setProxyImage(name, image) {
      const patch = { spec: { template: { spec: { containers: [{ name, image }] } } } };
      await kube.patch(TYPES.daemonSets, PROXY_DAEMON_SET, patch, { kind: "strategic", signal });
    },
    say: (line) => out.line(line),
  };
}

/** Dependencies of an upgrade. */
export interface UpgradeDeps {
  config(node: string): Promise<NodeConfig>;
  nodes(): Promise<readonly KubeNode[]>;
  /** Returns the pods of the control plane. */
  pods(): Promise<readonly KubePod[]>;
  /** Returns the DaemonSet of kube-proxy, or undefined if it is disabled. */
  proxy(): Promise<DaemonSet | undefined>;
  setProxyImage(container: string, image: string): Promise<void>;
  say(line: string): void;
}

/** Options for an upgrade. */
export interface UpgradeOptions {
  readonly from: KubernetesRelease;
  readonly to: KubernetesRelease;
  readonly dryRun: boolean;
  /** Timeout for one component on one node. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly pollMs?: number;
}

/**
 * Upgrades Kubernetes by component and node: changes the image in the configuration and waits for
 * the new version. Skips finished steps, so that an interrupted upgrade can continue.
 *
 * @throws {Error} with the last status of a component that is not updated in time
 */
export async function upgradeKubernetes(deps: UpgradeDeps, options: UpgradeOptions): Promise<void> {
  const fault = pathFault(options.from, options.to);
  if (fault) throw new Error(fault);
  const nodes = await deps.nodes();
  const members = membersOf(nodes);
  if (members.controlPlane.length === 0) {
    throw new Error("Cannot upgrade Kubernetes: it has no control plane nodes");
  }
  await checkRunning(deps, options);
  deps.say(`discovered control plane nodes ${quoted(members.controlPlane)}`);
  if (members.workers.length > 0) deps.say(`discovered worker nodes ${quoted(members.workers)}`);
  // Check this first, or the upgrade could stop with different versions on the control planes.
  const unreadable = await unreadableConfigs(deps, options, members.controlPlane);
  if (unreadable.length > 0) throw new NodesError(unreadable);
  for (const component of CONTROL_PLANE) {
    deps.say(`updating "${component.name}" to version "${releaseText(options.to)}"`);
    for (const node of members.controlPlane) await upgradePod(deps, options, component, node);
  }
  await upgradeProxy(deps, options, members);
  await upgradeKubelets(deps, options, members);
}

/** Returns the nodes whose configuration cannot be read, for example because they are down. */
async function unreadableConfigs(
  deps: UpgradeDeps,
  { signal }: UpgradeOptions,
  nodes: readonly string[],
): Promise<NodeFailure[]> {
  const failures: NodeFailure[] = [];
  for (const node of nodes) {
    await deps.config(node).catch((error) => {
      signal.throwIfAborted();
      failures.push({ node, reason: `Cannot upgrade Kubernetes: ${refusalText(error)}` });
    });
  }
  return failures;
}

function quoted(names: readonly string[]): string {
  return `[${names.map((name) => `"${name}"`).join(" ")}]`;
}

/** Checks the upgrade path from the running version, in case `--from` is wrong. */
async function checkRunning(deps: UpgradeDeps, { to }: UpgradeOptions): Promise<void> {
  for (const { metadata, spec } of await deps.pods()) {
    const running = imageRelease(spec?.containers?.[0]?.image ?? "");
    if (!running) continue;
    const fault = pathFault(parseKubernetesRelease(running), to);
    if (fault) throw new Error(`Cannot upgrade ${metadata.name}: ${fault}`);
  }
}

async function upgradePod(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  component: Component,
  node: string,
): Promise<void> {
  const { after } = await patch(deps, options, component, node);
  if (options.dryRun) return;
  const say = (line: string): void => deps.say(` > "${node}": ${line}`);
  say(`waiting for ${component.name} pod update`);
  await waitUntil(`the new ${component.name} on ${node}`, async () => {
    const name = (await deps.nodes()).find((one) => isNode(one, node))?.metadata.name ?? node;
    const found = (await deps.pods()).filter(({ metadata, spec }) =>
      spec?.nodeName === name && metadata.labels?.["k8s-app"] === component.name
    );
    const pod = found.find(({ spec }) => spec?.containers?.[0]?.image === after);
    if (!pod) return `${component.name}: waiting, pod does not run "${after}" yet`;
    return podReady(pod) ? undefined : `${component.name}: waiting, pod is not ready`;
  }, { ...options, say });
  deps.say(` < "${node}": successfully updated`);
}

/** Changes the image of a component in the configuration of a node. */
async function patch(
  deps: UpgradeDeps,
  { to, dryRun, ...wait }: UpgradeOptions,
  component: Component,
  node: string,
): Promise<ImageChange> {
  deps.say(` > "${node}": starting update`);
  const config = await deps.config(node);
  const change = changeImage(config.text, component, to);
  const where = `${component.section.join(".")}.image`;
  if (change.before === change.after) {
    deps.say(` > "${node}": ${where} is "${change.after}" already`);
  } else if (dryRun) {
    const before = change.before === "" ? "the default" : `"${change.before}"`;
    deps.say(` > "${node}": would change ${where} from ${before} to "${change.after}"`);
  } else {
    const say = (line: string) => deps.say(` > "${node}": ${line}`);
    await config.apply(change.text, { immediate: true, onReboot: false }, { ...wait, say });
    deps.say(` > "${node}": machine configuration patched`);
  }
  return change;
}

async function upgradeProxy(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  members: Members,
): Promise<void> {
  const found = await deps.proxy();
  if (!found) return deps.say("kube-proxy skipped: it is disabled");
  deps.say(`updating daemonset "kube-proxy" to version "${releaseText(options.to)}"`);
  let image = "";
  // The configuration also determines the manifest that is applied after a reboot.
  for (const node of members.controlPlane) {
    image = (await patch(deps, options, PROXY, node)).after;
  }
  if (options.dryRun) return;
  const [container] = found.spec?.template?.spec?.containers ?? [];
  if (container && container.image !== image) await deps.setProxyImage(container.name, image);
  let down: string[] = [];
  await waitUntil("the new kube-proxy", async () => {
    const fault = rolloutFault(await deps.proxy(), image);
    if (fault === undefined) return undefined;
    // While a node is down, its pod is not ready, and Kubernetes does not replace the other pods.
    down = (await deps.nodes()).filter(({ status }) => !condition(status?.conditions, "Ready"))
      .map(({ metadata }) => metadata.name);
    return down.length > 0 ? undefined : fault;
  }, { ...options, say: (line) => deps.say(` > kube-proxy: ${line}`) });
  if (down.length > 0) {
    return deps.say(` < kube-proxy: Kubernetes updates it once ${quoted(down)} are ready`);
  }
  deps.say(" < kube-proxy: successfully updated");
}

async function upgradeKubelets(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  members: Members,
): Promise<void> {
  const version = `v${releaseText(options.to)}`;
  deps.say(`updating kubelet to version "${releaseText(options.to)}"`);
  const skipped: NodeFailure[] = [];
  for (const node of [...members.controlPlane, ...members.workers]) {
    const say = (line: string): void => deps.say(` > "${node}": ${line}`);
    const [failure] = await unreadableConfigs(deps, options, [node]);
    if (failure) {
      // The other nodes do not depend on it.
      say("skipped, run the command again when the node is up");
      skipped.push(failure);
      continue;
    }
    if (!await patchKubelet(deps, options, node)) {
      say(`the kubelet is replaced with the next reboot: talosctl -n ${node} reboot`);
      continue;
    }
    if (options.dryRun) continue;
    say("waiting for node update");
    await waitUntil(`the new kubelet on ${node}`, async () => {
      const found = (await deps.nodes()).find((one) => isNode(one, node));
      const running = found?.status?.nodeInfo?.kubeletVersion ?? "nothing";
      if (running !== version) return `kubelet: waiting, node runs ${running}`;
      const ready = condition(found?.status?.conditions, "Ready");
      return ready ? undefined : "kubelet: waiting, node is not ready";
    }, { ...options, say });
    deps.say(` < "${node}": successfully updated`);
  }
  if (skipped.length > 0) throw new NodesError(skipped);
}

/** Changes the image of the kubelet. Returns false if the node must reboot for it. */
async function patchKubelet(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  node: string,
): Promise<boolean> {
  try {
    await patch(deps, options, KUBELET, node);
    return true;
  } catch (error) {
    if (!/immediate mode/.test(String(error))) throw error;
    const config = await deps.config(node);
    const { text } = changeImage(await config.textOfNextBoot(), KUBELET, options.to);
    await config.apply(text, { immediate: false, onReboot: true });
    return false;
  }
}

/** The parts of the kube-proxy DaemonSet that are used here. */
export interface DaemonSet {
  readonly metadata: { readonly generation?: number };
  readonly spec?: {
    readonly template?: {
      readonly spec?: { readonly containers?: readonly { name: string; image?: string }[] };
    };
  };
  readonly status?: {
    readonly observedGeneration?: number;
    readonly desiredNumberScheduled?: number;
    readonly updatedNumberScheduled?: number;
    readonly numberReady?: number;
  };
}

/** Returns why a DaemonSet is not rolled out, or undefined if it is. */
export function rolloutFault(set: DaemonSet | undefined, image: string): string | undefined {
  const container = set?.spec?.template?.spec?.containers?.[0];
  if (container?.image !== image) return `waiting, its template does not have "${image}" yet`;
  const { observedGeneration = 0, desiredNumberScheduled: wanted = 0 } = set?.status ?? {};
  if (observedGeneration < (set?.metadata.generation ?? 0)) {
    return "waiting, its controller has not processed the change yet";
  }
  const { updatedNumberScheduled: updated = 0, numberReady: ready = 0 } = set?.status ?? {};
  if (updated < wanted) return `waiting, ${updated} of ${wanted} pods are updated`;
  return ready < wanted ? `waiting, ${ready} of ${wanted} pods are ready` : undefined;
}
