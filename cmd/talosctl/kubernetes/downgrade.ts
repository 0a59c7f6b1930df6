/**
 * Takes Kubernetes back to a lower version, by one minor version at most. It reads the versions
 * from the nodes, and waits for the nodes, because Kubernetes may be what is broken.
 */
import { compareVersions, releaseText } from "$lib/version/kubernetes.ts";
import type { NodeFailure } from "../client/errors.ts";
import { type ClusterNode, type Downgrade, prepareDowngrade } from "./downgrade_checks.ts";
import { configuredRelease, DOWNGRADE_ORDER, imageOf, isAbove, KUBELET, PROXY } from "./images.ts";
import { proxyImage, restoreProxy } from "./proxy_rollout.ts";
import { SkippedNodesError, upgradeKubernetes } from "./upgrade.ts";
import type { UpgradeOptions } from "./upgrade_checks.ts";
import {
  asStep,
  awaitKubelet,
  patchImage,
  type StepPlace,
  type UpgradeDeps,
} from "./upgrade_steps.ts";

/**
 * Gives all components the version `to`: it lowers those above it, and then raises those below.
 *
 * @throws {Error} if a component is above `to`, unless `downgrade` is set
 * @throws {SkippedNodesError} if workers were down
 */
export async function changeKubernetes(
  deps: UpgradeDeps,
  nodes: readonly ClusterNode[],
  options: UpgradeOptions & { readonly downgrade: boolean },
): Promise<void> {
  const to = releaseText(options.to);
  const releases = (await Promise.all(nodes.map((node) => releasesOf(deps, node)))).flat();
  // A downgrade that is repeated after its last step still names the version that it has left.
  const isFromAbove = compareVersions(releaseText(options.from), to) > 0;
  const upward = isFromAbove ? { ...options, from: options.to } : options;
  const newer = releases.find((release) => compareVersions(release, to) > 0);
  if (newer === undefined) return await upgradeKubernetes(deps, upward);
  if (!options.downgrade) {
    throw new Error(
      `Cannot upgrade Kubernetes to ${to}: the cluster runs ${newer}; pass a newer version to ` +
        "--to, or add --downgrade to downgrade the cluster",
    );
  }
  const skipped = await downgradeKubernetes(deps, nodes, options);
  if (skipped.length > 0) throw new SkippedNodesError(skipped);
  if (options.dryRun || !releases.some((release) => compareVersions(release, to) < 0)) return;
  await upgradeKubernetes({ ...deps, backUp: () => Promise.resolve() }, upward);
}

/** Returns the versions in the configuration of a node, or none if it does not answer. */
async function releasesOf(deps: UpgradeDeps, node: ClusterNode): Promise<string[]> {
  try {
    const { text } = await deps.config(node.address);
    const components = node.isControlPlane ? DOWNGRADE_ORDER : [KUBELET];
    return components.flatMap((component) => configuredRelease(text, component) ?? []);
  } catch {
    return [];
  }
}

/**
 * Lowers the components that are above `to`. No component may be newer than any API server, so
 * those are last. An interrupted downgrade continues with the components that are left.
 *
 * @returns the workers that were left out, because they are down
 * @throws {Error} before the first change, with everything that prevents the downgrade
 */
export async function downgradeKubernetes(
  deps: UpgradeDeps,
  nodes: readonly ClusterNode[],
  given: UpgradeOptions,
): Promise<readonly NodeFailure[]> {
  const options = { ...given, isDowngrade: true };
  const downgrade = await prepareDowngrade(deps, nodes, options);
  const { controlPlane, workers } = downgrade.members;
  await deps.backUp?.(controlPlane);
  for (const component of DOWNGRADE_ORDER) {
    deps.say(`downgrading ${component.name} to ${releaseText(options.to)}`);
    if (component === PROXY) {
      await lowerProxy(deps, options, downgrade);
      continue;
    }
    const addresses = component === KUBELET ? [...workers, ...controlPlane] : controlPlane;
    for (const node of addresses) await lower(deps, options, { node, component });
  }
  // Kubernetes may answer again now.
  if (!downgrade.hasKubernetes) await updateProxyPods(deps, options, controlPlane);
  return downgrade.skipped;
}

/** Changes the image of one component on one node, and waits for the verdict of its trial. */
async function lower(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  place: StepPlace,
): Promise<void> {
  const { node, component } = place;
  if (!isAbove((await deps.config(node)).text, component, options.to)) return;
  await asStep(deps, options, place, async () => {
    const { after } = await patchImage(deps, options, component, node);
    if (options.dryRun) return;
    if (component === KUBELET) await awaitKubelet(deps, options, node, after);
    deps.say(` < "${node}": successfully updated`);
  });
}

async function lowerProxy(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  { members: { controlPlane }, hasKubernetes }: Downgrade,
): Promise<void> {
  const previousProxy = hasKubernetes ? await proxyImage(deps, options) : undefined;
  for (const node of controlPlane) {
    await lower(deps, options, { node, component: PROXY, previousProxy });
  }
  if (previousProxy !== undefined) await updateProxyPods(deps, options, controlPlane);
}

/** Waits until the DaemonSet has the image that the control planes have for it. */
async function updateProxyPods(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  [node = ""]: readonly string[],
): Promise<void> {
  const { text } = await deps.config(node);
  if (options.dryRun || configuredRelease(text, PROXY) !== releaseText(options.to)) return;
  await restoreProxy(deps, options, imageOf(text, PROXY));
}
