/** The steps that an upgrade and a downgrade of Kubernetes have in common. */
import { imageRelease } from "$lib/version/kubernetes.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import { changeImage, type Component, type ImageChange, imageOf, KUBELET } from "./images.ts";
import { type ProxyDeps, restoreProxy } from "./proxy_rollout.ts";
import type { CheckDeps, UpgradeOptions } from "./upgrade_checks.ts";

/** The change of one component on one node. */
export interface ImageStep {
  readonly node: string;
  readonly component: Component;
  /** The texts of the configuration. */
  readonly before: string;
  readonly after: string;
  readonly isDowngrade: boolean;
  /** Waits until the previous version runs again, once the node has `before`. */
  untilUndone(): Promise<void>;
}

/** The calls that an upgrade or a downgrade makes to a cluster. */
export interface UpgradeDeps extends CheckDeps, ProxyDeps {
  /** Asks a node for the image of its running kubelet. */
  kubeletImage(node: string): Promise<string | undefined>;
  backUp?(controlPlanes: readonly string[]): Promise<void>;
  /** Runs a step with the checks of a rollout around it. */
  step?(change: ImageStep, run: () => Promise<void>): Promise<void>;
}

export interface StepPlace {
  readonly node: string;
  readonly component: Component;
  /** For kube-proxy, the image that its DaemonSet has had before the run. */
  readonly previousProxy?: string | undefined;
}

/** Runs `work`, which changes the image of a component on a node. */
export async function asStep(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  { node, component, previousProxy }: StepPlace,
  work: () => Promise<void>,
): Promise<void> {
  if (options.dryRun || !deps.step) return await work();
  const { text: before } = await deps.config(node);
  const change = changeImage(before, component, options.to);
  const after = change.before === change.after ? before : change.text;
  // Both programs must be old again before an API server is.
  const untilUndone = async () => {
    if (component === KUBELET) await awaitKubelet(deps, options, node, imageOf(before, KUBELET));
    if (previousProxy !== undefined) await restoreProxy(deps, options, previousProxy);
  };
  const isDowngrade = options.isDowngrade ?? false;
  await deps.step({ node, component, before, after, isDowngrade, untilUndone }, work);
}

/** Waits until the kubelet of a node has the version of an image. It needs no Kubernetes. */
export async function awaitKubelet(
  deps: UpgradeDeps,
  options: UpgradeOptions,
  node: string,
  image: string,
): Promise<void> {
  const say = (line: string): void => deps.say(` > "${node}": ${line}`);
  await waitUntil(`kubelet "${image}" on ${node}`, async () => {
    const running = await deps.kubeletImage(node);
    // The node can add a digest, or replace the registry.
    const isRunning = running !== undefined && imageRelease(running) === imageRelease(image);
    return isRunning ? undefined : `kubelet: waiting for the node to run "${image}"`;
  }, { ...options, say });
}

/** Changes the image of a component in the configuration of a node. */
export async function patchImage(
  deps: UpgradeDeps,
  { to, dryRun, skipWorkloadCheck, ...wait }: UpgradeOptions,
  component: Component,
  node: string,
): Promise<ImageChange> {
  deps.say(` > "${node}": starting update`);
  const config = await deps.config(node);
  const change = changeImage(config.text, component, to);
  const where = `${component.section.join(".")}.image`;
  if (change.before === change.after) {
    deps.say(` > "${node}": ${where} is already "${change.after}"`);
  } else if (dryRun) {
    const before = change.before === "" ? "the default" : `"${change.before}"`;
    deps.say(` > "${node}": would change ${where} from ${before} to "${change.after}"`);
  } else {
    const say = (line: string) => deps.say(` > "${node}": ${line}`);
    const how = { immediate: true, onReboot: false, ...skipWorkloadCheck && { skipWorkloadCheck } };
    await config.apply(change.text, how, { ...wait, say });
    deps.say(` > "${node}": updated the image in the machine configuration`);
  }
  return change;
}
