/** What `upgrade-k8s` does before it changes anything: checks, and pulls of the new images. */
import {
  condition,
  isControlPlaneNode,
  isNode,
  type KubeNode,
  type Members,
  membersOf,
  type Pod,
} from "$lib/kube/mod.ts";
import {
  imageRelease,
  type KubernetesRelease,
  parseKubernetesRelease,
  releaseText,
} from "$lib/version/kubernetes.ts";
import { type NodeFailure, NodesError } from "../client/errors.ts";
import { type NodeConfig, refusalText } from "../nodes/machine_configs.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import { KUBELET, type NodeUpgrade, nodeUpgrade, pathFault, PROXY } from "./images.ts";

/** The calls to a cluster that change neither its configuration nor its programs. */
export interface CheckDeps {
  /** Corrects the roles that Kubernetes lists. */
  prove(listed: Members): Promise<Members>;
  config(node: string): Promise<NodeConfig>;
  /** Returns whether a node may still roll back its last change. */
  isOnTrial(node: string): Promise<boolean>;
  /** Rejects if a node finds a configuration invalid. Returns its warnings about values. */
  validate(node: string, text: string): Promise<readonly string[]>;
  /** Returns why a node would refuse a valid configuration, or an empty text. */
  refusal(node: string, text: string): Promise<string>;
  /** Resolves when a node has an image. The kubelet is not a pod, and has its own store. */
  pull(node: string, image: string, store: "pods" | "system"): Promise<void>;
  nodes(): Promise<readonly KubeNode[]>;
  /** Returns the pods of the control plane. */
  pods(): Promise<readonly Pod[]>;
  /** Returns a line for each API that the cluster uses, and that only `from` has. */
  removedApis(from: KubernetesRelease): Promise<readonly string[]>;
  /** Returns a line for each kind that `release` has added, if it has objects. */
  objectsOfNewKinds(release: KubernetesRelease): Promise<readonly string[]>;
  say(line: string): void;
  /** Prints a line that later progress must not replace. */
  warn(line: string): void;
}

export interface UpgradeOptions {
  readonly from: KubernetesRelease;
  readonly to: KubernetesRelease;
  readonly dryRun: boolean;
  /** Only for the words of messages. */
  readonly isDowngrade?: boolean;
  /** Upgrade even if the cluster uses APIs or settings that `to` no longer has, or digests. */
  readonly force: boolean;
  /** Whether the trials of the nodes ignore the user's pods. */
  readonly skipWorkloadCheck?: boolean | undefined;
  /** Timeout for one component on one node. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly pollMs?: number;
}

/** How long to wait for the API server. An interrupted upgrade may just be replacing it. */
const API_MS = 3 * 60_000;
/** Number of nodes that are called at the same time. It limits the load of the registry. */
const NODES_AT_ONCE = 10;

/**
 * Checks that all nodes can be upgraded, and lets them pull the images. Workers that are down are
 * left out, because no other node depends on them.
 *
 * @throws {Error} with everything that prevents the upgrade
 */
export async function prepareUpgrade(deps: CheckDeps, options: UpgradeOptions): Promise<Members> {
  const { from, to } = options;
  const fault = pathFault(from, to);
  if (fault) throw new Error(fault);
  const nodes = await fromKubernetes(deps, options, () => deps.nodes());
  const members = await deps.prove(membersOf(nodes));
  if (members.controlPlane.length === 0) {
    throw new Error("Cannot upgrade Kubernetes: no control plane nodes found");
  }
  deps.say(`control plane nodes: ${members.controlPlane.join(", ")}`);
  if (members.workers.length > 0) deps.say(`worker nodes: ${members.workers.join(", ")}`);
  const upgrades = await readUpgrades(deps, options, members);
  deps.say(`checking versions, flags and APIs for compatibility with ${releaseText(to)}`);
  // A worker can create pods with the labels of the control plane, but only on itself.
  const workers = nodes.filter((one) => !isControlPlaneNode(one)).map(({ metadata }) =>
    metadata.name
  );
  const pods = (await fromKubernetes(deps, options, () => deps.pods()))
    .filter(({ spec }) => !workers.includes(spec?.nodeName ?? ""));
  checkVersions({ nodes, pods, upgrades }, to);
  checkDigests(deps, options, upgrades);
  await checkLosses(deps, options, { pods, upgrades });
  await prepareNodes(deps, options, upgrades);
  return members;
}

/** Lets the nodes check their new configurations, and pull the images. */
export async function prepareNodes(
  deps: CheckDeps,
  options: UpgradeOptions,
  upgrades: Upgrades,
): Promise<void> {
  await onNodes(upgrades.keys(), options, async (node) => {
    const warnings = await deps.validate(node, upgrades.get(node)!.text)
      .catch((error) => refuse(options, error));
    // Only the node knows for which kubelets its release has a digest.
    for (const line of warnings.filter((one) => one.includes("machine.kubelet.image"))) {
      deps.warn(` > "${node}": warning: ${line}`);
    }
  });
  await pullImages(deps, options, upgrades);
  if (options.dryRun) deps.say("a dry run does not check whether these images exist");
}

function refuse({ isDowngrade }: UpgradeOptions, error: unknown): never {
  const verb = isDowngrade ? "downgrade" : "upgrade";
  throw new Error(`Cannot ${verb} Kubernetes: ${refusalText(error)}`);
}

/** Returns the error of a node. If Kubernetes has lost it too, adds how to remove its Node. */
export async function silenceText(
  deps: Pick<CheckDeps, "nodes">,
  address: string,
  error: unknown,
): Promise<string> {
  const nodes = await deps.nodes().catch(() => []);
  const [node, ...others] = nodes.filter((one) => isNode(one, address));
  // A worker can give its Node the address of another one.
  if (!node || others.length > 0 || condition(node.status?.conditions, "Ready")) {
    return refusalText(error);
  }
  const { name } = node.metadata;
  const member = isControlPlaneNode(node)
    ? `"talosctl etcd remove-member ${name}" on another control plane node, and `
    : "";
  return `${refusalText(error)}; start node ${name}, or if it is permanently lost, ` +
    `run ${member}"kubectl delete node ${name}"`;
}

/** Repeats a read until the API server answers. */
export async function fromKubernetes<T>(
  deps: CheckDeps,
  options: UpgradeOptions,
  read: () => Promise<T>,
): Promise<T> {
  let result: T | undefined;
  await waitUntil("Kubernetes to respond", async () => void (result = await read()), {
    ...options,
    timeoutMs: Math.min(options.timeoutMs, API_MS),
    say: (line) => deps.say(` > waiting for Kubernetes: ${line}`),
  });
  return result!;
}

/** Calls `work` for all nodes, even if some fail. @throws {NodesError} with those */
async function onNodes(
  nodes: Iterable<string>,
  { signal }: UpgradeOptions,
  work: (node: string) => Promise<void>,
): Promise<void> {
  const failures: NodeFailure[] = [];
  const queue = [...nodes].values();
  await Promise.all(Array.from({ length: NODES_AT_ONCE }, async () => {
    for (const node of queue) {
      await work(node).catch((error) => failures.push({ node, reason: refusalText(error) }));
    }
  }));
  signal.throwIfAborted();
  if (failures.length > 0) throw new NodesError(failures);
}

/** The upgrade of each node that answers, by its address. */
export type Upgrades = ReadonlyMap<string, NodeUpgrade>;

/**
 * Reads the configurations once their trials are over. After an interruption, a node could
 * otherwise roll back its API server when the next component is already newer.
 */
export async function readUpgrades(
  deps: CheckDeps,
  options: UpgradeOptions,
  { controlPlane, workers }: Members,
): Promise<Upgrades> {
  const found = new Map<string, NodeUpgrade>();
  const all = [...controlPlane, ...workers];
  await onNodes(all, options, async (node) => {
    const say = (line: string) => deps.say(` > "${node}": ${line}`);
    const read = () =>
      deps.config(node).catch(async (error) => {
        const reason = await silenceText(deps, node, error);
        if (controlPlane.includes(node)) refuse(options, reason);
        say(`not checked: ${reason}`);
      });
    if (!await read()) return;
    if (!options.dryRun) {
      await waitUntil(
        "the previous change to finish",
        async () =>
          await deps.isOnTrial(node)
            ? "waiting for the previous change to finish its trial"
            : undefined,
        { ...options, say },
      );
    }
    const config = await read();
    if (config) found.set(node, nodeUpgrade(config.text, options.to));
  });
  return new Map(all.flatMap((node) => found.has(node) ? [[node, found.get(node)!]] : []));
}

function podRelease({ spec }: Pod): string | undefined {
  return imageRelease(spec?.containers?.[0]?.image ?? "");
}

/** Checks the path of each component that runs or is configured, because `--from` can be wrong. */
function checkVersions(
  { nodes, pods, upgrades }: {
    readonly nodes: readonly KubeNode[];
    readonly pods: readonly Pod[];
    readonly upgrades: Upgrades;
  },
  to: KubernetesRelease,
): void {
  const check = (what: string, release: string | undefined) => {
    const fault = release && pathFault(parseKubernetesRelease(release), to);
    if (fault) throw new Error(`Cannot upgrade ${what}: ${fault}`);
  };
  for (const pod of pods) check(pod.metadata.name, podRelease(pod));
  for (const { metadata, status } of nodes) {
    const release = imageRelease(`:${status?.nodeInfo?.kubeletVersion}`);
    check(`kubelet on ${metadata.name}`, release);
  }
  for (const [node, { images }] of upgrades) {
    for (const [{ name }, { before }] of images) check(`${name} on ${node}`, imageRelease(before));
  }
}

/** Refuses to replace an image that the user has pinned by one that is not. */
export function checkDigests(deps: CheckDeps, options: UpgradeOptions, upgrades: Upgrades): void {
  const { to, force, isDowngrade } = options;
  const pinned = [...upgrades].flatMap(([node, { images }]) =>
    [...images].filter(([, { before, after }]) => before.includes("@") && before !== after)
      .map(([{ section }, { before }]) => `${node}: ${section.join(".")}.image: "${before}"`)
  );
  if (pinned.length > 0 && !force) {
    const order = isDowngrade
      ? "the kubelets first and the API servers last"
      : "the API servers first and the kubelets last";
    refuse(
      options,
      "the images below would lose their pinned digests; update all images to " +
        `${releaseText(to)} manually (${order}), or add --force to continue without digests\n` +
        pinned.map((line) => `\t* ${line}`).join("\n"),
    );
  }
  for (const line of pinned) deps.warn(` > warning: ${line} will no longer be pinned to a digest`);
}

/** Refuses an upgrade after which settings or APIs that are in use would be gone. */
async function checkLosses(
  deps: CheckDeps,
  options: UpgradeOptions,
  { pods, upgrades }: { readonly pods: readonly Pod[]; readonly upgrades: Upgrades },
): Promise<void> {
  const { from, to, force } = options;
  const [oldest = from] = pods
    .filter(({ metadata }) => metadata.labels?.["k8s-app"] === "kube-apiserver")
    .flatMap((pod) => podRelease(pod) ?? []).map(parseKubernetesRelease)
    .sort((a, b) => a.minor - b.minor);
  const losses = [
    ...oldest.minor < to.minor
      ? await fromKubernetes(deps, options, () => deps.removedApis(oldest))
      : [],
    ...[...upgrades].flatMap(([node, { lost }]) => lost.map((line) => `${node}: ${line}`)),
  ];
  if (losses.length > 0 && !force) {
    throw new Error(
      `Cannot upgrade Kubernetes: the cluster uses APIs or settings that ${releaseText(to)} no ` +
        "longer supports; remove them, or add --force to upgrade anyway\n" +
        losses.map((line) => `\t* ${line}`).join("\n"),
    );
  }
  for (const line of losses) deps.warn(` > warning: ${line}`);
}

async function pullImages(
  deps: CheckDeps,
  options: UpgradeOptions,
  upgrades: Upgrades,
): Promise<void> {
  deps.say(`pulling the images for ${releaseText(options.to)}`);
  // Workers run the kube-proxy of the control planes.
  const [proxy] = [...upgrades.values()].flatMap(({ images }) => images.get(PROXY) ?? []);
  await onNodes(upgrades.keys(), options, async (node) => {
    const images = new Map(upgrades.get(node)!.images);
    if (proxy && !images.has(PROXY)) images.set(PROXY, proxy);
    for (const [component, { before, after }] of images) {
      if (before === after) continue;
      deps.say(` > "${node}": ${options.dryRun ? "would pull" : "pulling"} "${after}"`);
      if (options.dryRun) continue;
      await deps.pull(node, after, component === KUBELET ? "system" : "pods")
        .catch((error) => refuse(options, error));
    }
  });
}
