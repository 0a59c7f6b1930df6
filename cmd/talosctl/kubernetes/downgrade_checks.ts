/** The checks before Kubernetes goes back to a lower version. */
import { minorOfImage } from "$lib/config/mod.ts";
import type { Members } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  compareVersions,
  imageRelease,
  type KubernetesRelease,
  parseKubernetesRelease,
  releaseText,
} from "$lib/version/kubernetes.ts";
import type { NodeFailure } from "../client/errors.ts";
import { API_SERVER, downgradePathFault } from "./images.ts";
import {
  type CheckDeps,
  checkDigests,
  fromKubernetes,
  prepareNodes,
  readUpgrades,
  type UpgradeOptions,
  type Upgrades,
} from "./upgrade_checks.ts";

/** A node of the cluster. It is known also while Kubernetes is down. */
export interface ClusterNode {
  readonly address: string;
  readonly isControlPlane: boolean;
  /** The version that Kubernetes lists, such as `v1.37.3`. Undefined if it lists no such Node. */
  readonly kubeletVersion?: string | undefined;
}

export interface Downgrade {
  /** The nodes that answer. */
  readonly members: Members;
  /** The workers that do not answer, and may have a newer kubelet. */
  readonly skipped: readonly NodeFailure[];
  /** Whether the control planes could read Kubernetes. */
  readonly hasKubernetes: boolean;
}

/**
 * Checks that the cluster can go back, and lets the nodes pull the images.
 *
 * @throws {Error} with everything that prevents the downgrade
 */
export async function prepareDowngrade(
  deps: CheckDeps,
  nodes: readonly ClusterNode[],
  options: UpgradeOptions,
): Promise<Downgrade> {
  const { to } = options;
  const controlPlane = nodes.filter((node) => node.isControlPlane).map(({ address }) => address);
  const workers = nodes.filter((node) => !node.isControlPlane).map(({ address }) => address);
  const upgrades = await readUpgrades(deps, options, { controlPlane, workers });
  deps.say(`checking versions, flags and objects for compatibility with ${releaseText(to)}`);
  // A kubelet can go back by any number of versions, but the data in etcd cannot.
  const from = newestApiServer(upgrades, controlPlane) ?? to;
  const fault = downgradePathFault(from, to);
  if (fault) throw new Error(`Cannot downgrade Kubernetes: ${fault}`);
  const isMinor = from.minor > to.minor;
  if (isMinor) await checkOldestVersion(deps, upgrades, controlPlane);
  checkDigests(deps, options, upgrades);

  const hasKubernetes = nodes.some(({ kubeletVersion }) => kubeletVersion !== undefined);
  if (!hasKubernetes) {
    deps.warn(
      " > warning: Kubernetes is not responding, so its objects cannot be checked, " +
        "and any nodes that can only be discovered through it will keep their current kubelet",
    );
  }
  const silent = nodes.filter(({ address }) => !upgrades.has(address));
  checkObstacles(deps, options, [
    ...isMinor && hasKubernetes ? await lostObjects(deps, options, from) : [],
    ...isMinor ? newerKubelets(silent, to) : [],
    ...[...upgrades].flatMap(([node, { lost }]) => lost.map((line) => `${node}: ${line}`)),
  ]);
  await prepareNodes(deps, options, upgrades);
  const reason = "Cannot downgrade the kubelet: the node is down; " +
    "run the command again when it is back up";
  return {
    members: { controlPlane, workers: workers.filter((node) => upgrades.has(node)) },
    skipped: silent.filter((node) => mayBeAbove(node, to))
      .map(({ address }) => ({ node: address, reason })),
    hasKubernetes,
  };
}

function newestApiServer(
  upgrades: Upgrades,
  controlPlane: readonly string[],
): KubernetesRelease | undefined {
  const newest = controlPlane
    .flatMap((node) => imageRelease(upgrades.get(node)?.images.get(API_SERVER)?.before ?? "") ?? [])
    .sort(compareVersions).at(-1);
  return newest === undefined ? undefined : parseKubernetesRelease(newest);
}

/** Asks the control planes, which know the highest version that the cluster has ever run. */
async function checkOldestVersion(
  deps: CheckDeps,
  upgrades: Upgrades,
  controlPlane: readonly string[],
): Promise<void> {
  for (const node of controlPlane) {
    const refusal = await deps.refusal(node, upgrades.get(node)!.text);
    if (refusal !== "") throw new Error(`Cannot downgrade Kubernetes: ${node}: ${refusal}`);
  }
}

async function lostObjects(
  deps: CheckDeps,
  options: UpgradeOptions,
  from: KubernetesRelease,
): Promise<string[]> {
  const old = `1.${options.to.minor}`;
  try {
    const lines = await fromKubernetes(deps, options, () => deps.objectsOfNewKinds(from));
    return lines.map((line) =>
      `Kubernetes ${old} would ignore ${line}; back them up and delete them`
    );
  } catch (error) {
    options.signal.throwIfAborted();
    return [
      `cannot check for objects that Kubernetes ${old} does not support: ${messageOf(error)}`,
    ];
  }
}

function newerKubelets(silent: readonly ClusterNode[], to: KubernetesRelease): string[] {
  return silent
    .filter(({ kubeletVersion }) => (minorOfImage(`:${kubeletVersion}`) ?? Infinity) > to.minor)
    .map(({ address }) =>
      `${address} is down, so its kubelet may end up newer than the API servers; start the node, ` +
      "or remove it from the cluster"
    );
}

function mayBeAbove({ kubeletVersion }: ClusterNode, to: KubernetesRelease): boolean {
  return !kubeletVersion || compareVersions(kubeletVersion, releaseText(to)) > 0;
}

function checkObstacles(deps: CheckDeps, { to, force }: UpgradeOptions, lines: string[]): void {
  if (lines.length > 0 && !force) {
    throw new Error(
      `Cannot downgrade Kubernetes to ${releaseText(to)} because of these problems; ` +
        `to downgrade anyway, add --force\n${lines.map((line) => `\t* ${line}`).join("\n")}`,
    );
  }
  for (const line of lines) deps.warn(` > warning: ${line}`);
}
