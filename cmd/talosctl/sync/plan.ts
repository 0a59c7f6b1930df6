/**
 * Turns the facts about the nodes into the steps of a plan. It has no side effects, and needs no
 * record of past runs.
 */
import { isDeepStrictEqual } from "node:util";
import { isExpectedNode } from "$lib/access/mod.ts";
import {
  clusterProblem,
  hasLostQuorum,
  hasQuorum,
  isReplaced,
  isTalos,
  isUntrusted,
  mayBeInMaintenance,
} from "$lib/diagnosis/mod.ts";
import { advice, adviceText, problemText } from "$lib/problems/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { NodeExtensions } from "$lib/image/mod.ts";
import { answers } from "$lib/rollout/state.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { compareVersions } from "$lib/version/kubernetes.ts";
import type { FolderNode, Rendered } from "../folder/mod.ts";
import { nodeNameIn } from "../folder/node_names.ts";
import { activity } from "../rollout/state.ts";
import {
  type PendingTakeover,
  TAKEOVER_ACTION,
  TAKEOVER_HOST,
  takeoverEffects,
  takeoverSummary,
} from "../rollout/takeover.ts";
import {
  type ExtensionPlan,
  installEffects,
  planExtensions,
  reinstallEffects,
} from "./extension_plan.ts";
import type { Identified } from "./identity.ts";
import { type ArgumentPlan, type NodeArguments, planArguments } from "./kernel_argument_plan.ts";
import { planKubernetes } from "./kubernetes_plan.ts";
import { addressWarnings } from "./new_machines.ts";
import { isInCluster, leavingNodes, planRemovals } from "./removal_plan.ts";

export interface Request {
  /** The hosts that `--nodes-filter` selects. */
  readonly selected: readonly string[];
  /** The hosts in `--new`, each with its fingerprint, or with an empty string if none was given. */
  readonly fresh: ReadonlyMap<string, string>;
  /** The current address of each new host that isn't at its address in the folder yet. */
  readonly moving?: ReadonlyMap<string, string>;
  readonly remove: readonly string[];
  /** The workers that may get the configuration of a control plane. */
  readonly promote?: readonly string[];
  /** Whether a change may take away what the pods of its node use. */
  readonly skipWorkloadCheck?: boolean;
  /** Whether Kubernetes may go back to a lower version. */
  readonly downgrade?: boolean;
}

export interface NodeFacts extends Identified {
  /** The node's entry in the folder. Undefined if the folder lacks the node. */
  readonly entry?: FolderNode | undefined;
  /** Why the node could not be compared with the folder. */
  readonly fault?: string;
  /** Whether `fault` says that the machine lacks the key or the role that it should have. */
  readonly isWrongMachine?: boolean;
  /** The fingerprint of the node's key. Set only if it is in `--new` and in maintenance mode. */
  readonly fingerprint?: string;
  /** Where a new machine waits for its configuration, if that will move it to `node`. */
  readonly currentAddress?: string | undefined;
  /**
   * Whether the node runs as a worker, and is to get the keys of the cluster through `--promote`.
   */
  readonly isPromoted?: boolean;
  readonly memberId?: bigint | undefined;
  readonly wasInCluster?: boolean;
  /** If the folder lowers Kubernetes, this is the configuration after that first step. */
  readonly running?: { readonly text: string; readonly config: MachineConfig };
  readonly wanted?: Rendered;
  readonly isStaged?: boolean;
  readonly otherSecrets?: readonly string[];
  readonly release?: ReleaseSnapshot | undefined;
  readonly extensions?: NodeExtensions;
  readonly kernel?: NodeArguments | undefined;
  /** The running versions of the node's components that differ from `kubernetesVersion`. */
  readonly kubernetes?: readonly string[];
  /** The images that patches set to another version than `kubernetesVersion`. */
  readonly pinned?: readonly string[];
  /** Why the node would refuse the lower version of Kubernetes. */
  readonly downgradeRefusal?: string | undefined;
  readonly change?: Required<Details> & { refusal: string; isInvalid: boolean } | undefined;
}

export interface Facts {
  readonly nodes: readonly NodeFacts[];
  readonly kubernetesVersion: string;
  readonly runsEtcd: boolean;
  /** Set if etcd's members couldn't be listed. */
  readonly lacksMembers?: boolean;
  /** The newest backup in the bucket. Only read if a bootstrap is possible. */
  readonly backup?: string | undefined;
  /** Set if Talos' add-ons can be taken over. */
  readonly takeover?: PendingTakeover | undefined;
  /** Why it's unknown whether there is anything to take over. */
  readonly takeoverFault?: string;
}

interface Details {
  readonly diff?: string;
  readonly effects?: readonly string[];
  readonly warnings?: readonly string[];
  readonly reboots?: boolean;
}

export interface Step extends Details {
  readonly action:
    | ("unstage" | "upgrade" | "configure" | "set-extensions" | "set-kernel-args")
    | ("add" | "bootstrap" | "remove" | "evict")
    | ("upgrade-k8s" | "downgrade-k8s" | "take-over");
  readonly host: string;
  readonly summary: string;
}

/** The format of `talosctl plan -o json`. */
export interface Plan {
  readonly steps: Step[];
  /** The reasons to refuse the plan. If there is one, no step may run. */
  readonly refusals: string[];
  /** The workers that could not be compared. The steps for the others can run. */
  readonly skipped: string[];
  /** The differences and open questions for which the plan has no step. */
  readonly pending: string[];
  readonly notes: string[];
}

const RESTORE = '"talosctl backup restore --identity FILE"';
const NEW_SECRETS = 'if you ran "talosctl rotate-ca", copy the new secrets into the cluster folder';

export function makePlan(facts: Facts, request: Request): Plan {
  const plan: Plan = { steps: [], refusals: [], skipped: [], pending: [], notes: [] };
  const leaving = leavingNodes(facts.nodes, request);
  const staying = facts.nodes.filter((node) => node.fingerprint || !leaving.includes(node));
  const chosen = staying.filter(({ name }) => request.selected.includes(name));
  const [canary, ...workers] = chosen.filter((node) => node.running && !node.isControlPlane)
    .sort((a, b) => Number(!a.listed?.ready) - Number(!b.listed?.ready));
  const controlPlanes = chosen.filter((node) => node.running && node.isControlPlane);
  // A broken etcd member is changed first, because no other one may stop before it is repaired.
  const broken = controlPlanes.filter((node) => !hasQuorum(node) && facts.nodes.some(hasQuorum));
  const inOrder = (stepsOf: (node: NodeFacts) => Step[]) => {
    const [first = [], ...rest] = (canary ? [canary, ...workers] : []).flatMap(stepsOf);
    return [first, controlPlanes.filter((n) => !broken.includes(n)).flatMap(stepsOf), rest].flat();
  };
  const upgrade = (node: NodeFacts) => upgradeSteps(node, plan);
  const configure = (node: NodeFacts) => configureSteps(node, plan);
  const reinstall = (node: NodeFacts) => reinstallSteps(node, plan);
  const add = (isControlPlane: boolean) =>
    chosen.filter((node) => node.fingerprint && !!node.isControlPlane === isControlPlane)
      .map(addStep);
  const foreign = checkSecrets(staying, request, plan);
  for (const node of staying) if (!foreign.includes(node)) checkNode(node, facts, request, plan);
  checkEtcd(staying, plan);
  const removals = planRemovals(facts, staying, request);
  plan.refusals.push(...removals.refusals);
  plan.notes.push(...removals.notes);
  const kubernetes = planKubernetes(staying, facts, request);
  plan.steps.push(
    // Evictions come first: while a member is down, etcd accepts no new one, and no other member
    // may reboot.
    ...removals.steps.filter(({ action }) => action === "evict"),
    ...chosen.filter(({ isStaged }) => isStaged)
      .map((node) => step("unstage", node, "discard the change that is staged for the next boot")),
    // Until then, the nodes refuse changes to the add-ons, including their version.
    ...takeoverSteps(facts, request, plan),
    // The configurations of the folder may need the lower version.
    ...kubernetes.downgrade,
    ...broken.flatMap((node) => [...configure(node), ...upgrade(node), ...reinstall(node)]),
    ...inOrder(upgrade),
    ...inOrder(configure),
    ...inOrder(reinstall),
    ...add(true),
    ...bootstrapSteps(facts, request, plan),
    ...add(false),
    ...kubernetes.upgrade,
    ...removals.steps.filter(({ action }) => action === "remove"),
  );
  plan.refusals.push(...kubernetes.refusals);
  plan.pending.push(...kubernetes.pending);
  plan.notes.push(...unnamedNotes(facts, plan.steps));
  if (facts.takeoverFault !== undefined) {
    // If there are steps, they may be the repair for Kubernetes, and their run can still succeed.
    const remarks = plan.steps.length > 0 ? plan.notes : plan.pending;
    remarks.push(`sync cannot check for add-ons to take over from Talos: ${facts.takeoverFault}`);
  }
  return plan;
}

function step(action: Step["action"], node: NodeFacts, summary: string, more: Details = {}): Step {
  return { action, host: node.name, summary, ...more };
}

function addStep(node: NodeFacts): Step {
  const { entry, wanted, fingerprint, currentAddress } = node;
  const machine = `the new machine at ${currentAddress ?? node.node} (fingerprint ${fingerprint})`;
  const move = currentAddress ? `, and move it to ${node.node}` : "";
  const ofAddress = entry && wanted ? addressWarnings(entry, wanted.config) : [];
  return step("add", node, `configure ${machine}${move}`, {
    warnings: [...wanted?.warnings ?? [], ...ofAddress],
    effects: installEffects(wanted?.config),
  });
}

function takeoverSteps({ takeover, nodes }: Facts, { selected }: Request, plan: Plan): Step[] {
  if (!takeover) return [];
  const summary = takeoverSummary(takeover);
  if (nodes.every(({ entry, name }) => !entry || selected.includes(name))) {
    const effects = takeoverEffects(takeover);
    return [{ action: TAKEOVER_ACTION, host: TAKEOVER_HOST, summary, effects }];
  }
  plan.pending.push(`a sync without --nodes-filter will ${summary}`);
  return [];
}

/** Adds the refusals and the advice that are about etcd as a whole. */
function checkEtcd(nodes: readonly NodeFacts[], plan: Plan): void {
  const problems = nodes.map((node) => clusterProblem(node, nodes));
  const split = problems.find((problem) => problem?.code === "etcd.split");
  if (split) plan.refusals.push(problemText(split));
  if (plan.refusals.length > 0 && hasLostQuorum(nodes)) {
    plan.refusals.push(`etcd has no quorum: ${adviceText(advice("etcd.recover"))}`);
  }
}

/** Refuses the secrets of the folder in one line, and returns the nodes that have other ones. */
function checkSecrets(nodes: readonly NodeFacts[], { fresh }: Request, plan: Plan): NodeFacts[] {
  const untrusted = nodes.filter((node) => node.entry && isUntrusted(node))
    .filter((node) => !mayBeInMaintenance(node));
  const isOtherCluster = fresh.size === 0 && !nodes.some(answers) &&
    untrusted.length > nodes.length / 2;
  if (isOtherCluster) {
    plan.refusals.push(
      "The cluster folder or its secrets are wrong or out of date: no node has a certificate " +
        "issued by the folder's CA. If you are sure that these are new machines, add " +
        "--new HOST=FINGERPRINT for each one, using the fingerprint shown on its console",
    );
    return untrusted;
  }
  const differing = nodes.filter(({ otherSecrets = [] }) => otherSecrets.length > 0);
  if (differing.length === 0) return [];
  const hosts = differing.map(({ name }) => name).join(", ");
  const secrets = [...new Set(differing.flatMap(({ otherSecrets = [] }) => otherSecrets))];
  plan.refusals.push(
    `${hosts}: the deployed secrets differ from those in the cluster folder ` +
      `(${secrets.join(", ")}); ${NEW_SECRETS}`,
  );
  return differing;
}

function checkNode(node: NodeFacts, facts: Facts, request: Request, plan: Plan): void {
  if (isTalos(node)) return checkTalosNode(node, request, plan);
  const { name, error = "" } = node;
  const refuse = (reason: string) => void plan.refusals.push(`${name}: ${reason}`);
  if (activity(node)) {
    plan.pending.push(`${name} ${activity(node)}; sync will wait for it to finish`);
  }
  if (!node.entry) plan.pending.push(strayRemark(node));
  const matters = node.isControlPlane && isInCluster(node);
  if (!request.selected.includes(name) && !matters) return;
  if (isReplaced(node, facts.nodes)) {
    return refuse(
      `etcd was restored without this node; run "talosctl -n ${node.node} etcd rejoin"`,
    );
  }
  if (node.otherMachine) {
    const correction = node.entry ? "correct its ip in the cluster folder" : "correct its address";
    const reason = `${error}; ${correction}, or if it is permanently lost, use --remove ${name}`;
    if (node.isControlPlane || request.fresh.has(name)) return refuse(reason);
    return void plan.skipped.push(`${name}: ${reason}`);
  }
  if (node.fault) return refuse(node.fault);
  if (request.fresh.get(name) && node.running) {
    plan.notes.push(`${name} is already configured, so its fingerprint no longer applies`);
  }
  if (request.moving?.has(name) && node.running) {
    plan.notes.push(`${name} is already configured and responds at ${node.node}`);
  }
  if (node.fingerprint) {
    if (!isInCluster(node) || leavingNodes(facts.nodes, request).includes(node)) return;
    return refuse(
      "a node with this name is still in the cluster; if the old machine is gone, " +
        `add --remove ${name}`,
    );
  }
  if (node.entry && mayBeInMaintenance(node)) {
    return refuse(
      `the machine at ${node.node} may be in maintenance mode or still installing; to configure ` +
        `it, add --new ${name}=FINGERPRINT, using the fingerprint shown on its console`,
    );
  }
  if (node.entry && isUntrusted(node)) {
    return refuse(
      `${node.node} does not have a valid certificate for this cluster; if it is a new machine, ` +
        `add --new ${name}=FINGERPRINT, using the fingerprint shown on its console; ` +
        NEW_SECRETS,
    );
  }
  if (!answers(node) && (!node.isControlPlane || request.fresh.has(name))) {
    if (!request.fresh.has(name)) return void plan.skipped.push(`${name}: ${error}`);
    return refuse(`${error}; if its console shows another address, use --new ${name}@ADDRESS`);
  }
  const isDown = !answers(node) ||
    node.isControlPlane && !hasQuorum(node) && facts.runsEtcd && !node.change;
  // Without a quorum, a change of any member can be the repair for all.
  const mayRepair = answers(node) && !facts.nodes.some(hasQuorum) &&
    facts.nodes.some((one) => one.isControlPlane && one.change);
  if (!isDown || mayRepair) return;
  const removal = facts.nodes.some(hasQuorum)
    ? `; if it is permanently lost, use --remove ${name}`
    : "";
  refuse(
    "the control plane node is down: " +
      `${error || 'its etcd member is failing; see "talosctl why"'}${removal}`,
  );
}

function strayRemark({ name, node, otherMachine }: NodeFacts): string {
  if (otherMachine) {
    return `${name} is not in the cluster folder, and its address ${node} belongs to ` +
      `${otherMachine}: use --remove ${name} to remove it without erasing any machine`;
  }
  const address = node || "no IP address";
  return `${name} (${address}) is not in the cluster folder: add it, or use --remove ${name}`;
}

function checkTalosNode(node: NodeFacts, { fresh, promote = [] }: Request, plan: Plan): void {
  const { name } = node;
  const runs = `${name} runs Talos ${node.talosVersion}`;
  plan.notes.push(`${runs}, so sync will not change it`);
  if (!node.entry) plan.pending.push(`${name} (${node.node}) is not in the cluster folder: add it`);
  if (fresh.has(name) || promote.includes(name)) {
    plan.refusals.push(`${runs}; reset it with Talos' own talosctl and boot it into this OS first`);
  }
  if (node.isEtcdMember && !hasQuorum(node)) {
    plan.pending.push(`the etcd member on ${name} is unhealthy; see "talosctl why"`);
  }
}

/** Returns the release in the tag of the installer, if the node can be upgraded to it. */
function wantedRelease({ wanted, release }: NodeFacts): string | undefined {
  return release?.slot
    ? /:(v\d+\.\d+[\w.-]*)(@.*)?$/.exec(wanted?.installer ?? "")?.[1]
    : undefined;
}

function upgradeSteps(node: NodeFacts, plan: Plan): Step[] {
  const image = node.wanted?.installer;
  const to = wantedRelease(node);
  const from = node.release?.version ?? node.answer?.state?.version ?? "";
  if (image === undefined || to === from || image.endsWith(`:${from}`)) return [];
  if (to === undefined) {
    const why = node.release?.slot
      ? `${image} has no version tag`
      : "the node is not running a release installed on disk";
    // Without a version tag, the image may well be the running release.
    const remarks = node.release?.slot ? plan.notes : plan.pending;
    remarks.push(`${node.name} will stay at ${from}: ${why}`);
    return [];
  }
  const verb = compareVersions(to, from.split("-")[0]!) < 0 ? "downgrade" : "upgrade";
  const { upgradeWarnings: warnings = [] } = extensionPlan(node) ?? {};
  const details = { reboots: true, ...warnings.length > 0 && { warnings } };
  return [step("upgrade", node, `${verb} from ${from} to ${image}`, details)];
}

function extensionPlan(node: NodeFacts): ExtensionPlan | undefined {
  const { extensions, running, wanted, release } = node;
  if (!extensions || !running || !wanted) return undefined;
  const facts = { extensions, running: running.config, wanted, release };
  return planExtensions(facts, wantedRelease(node));
}

function argumentPlan(node: NodeFacts): ArgumentPlan {
  const { kernel, running, wanted, release } = node;
  if (!kernel || !running || !wanted) return {};
  const isUpgraded = ![undefined, release?.version].includes(wantedRelease(node));
  return planArguments({ kernel, running: running.config, wanted: wanted.config, isUpgraded });
}

/** Extensions and kernel arguments are part of a boot slot, so one reinstallation changes both. */
function reinstallSteps(node: NodeFacts, plan: Plan): Step[] {
  const { change, pending = [] } = extensionPlan(node) ?? {};
  const kernel = argumentPlan(node);
  const aboutNode = (line: string) => `${node.name} ${line}`;
  plan.notes.push(...(kernel.notes ?? []).map(aboutNode));
  plan.pending.push(...pending.map(aboutNode));
  if (kernel.obstacle) plan.pending.push(aboutNode(kernel.obstacle));
  const summary = [change?.summary, kernel.summary].filter(Boolean).join(", and ");
  if (summary === "" || !node.wanted || !node.release) return [];
  const effects = reinstallEffects(node.wanted, wantedRelease(node) ?? node.release.version);
  const { warnings = [] } = change ?? {};
  const details = { effects, reboots: true, ...warnings.length > 0 && { warnings } };
  return [step(change ? "set-extensions" : "set-kernel-args", node, summary, details)];
}

function configureSteps(node: NodeFacts, plan: Plan): Step[] {
  if (!node.change) return [];
  const { refusal, isInvalid, ...details } = node.change;
  if (isInvalid && ![undefined, node.release?.version].includes(wantedRelease(node))) {
    details.warnings = [
      "this change can only be validated after the upgrade; the running release reports: " +
      refusal,
    ];
  } else if (refusal) plan.refusals.push(`${node.name}: ${refusal}`);
  if (node.release?.slot && changesInstallDisk(node)) {
    plan.notes.push(
      `${node.name} will stay on its current disk: machine.install selects a disk only when a ` +
        "machine is installed",
    );
  }
  const summary = node.isPromoted
    ? "promote the worker to a control plane node and give it all cluster keys"
    : "change the configuration";
  return [step("configure", node, summary + renameRemark(node), details)];
}

function changesInstallDisk({ running, wanted }: NodeFacts): boolean {
  const [before, after] = [running, wanted].map((one) => one?.config.machine.install);
  return !isDeepStrictEqual([before?.disk, before?.diskSelector], [
    after?.disk,
    after?.diskSelector,
  ]);
}

function renameRemark({ node, nodeName, wanted }: NodeFacts): string {
  const next = nodeNameIn(wanted?.config);
  if (!nodeName || !next || isExpectedNode(nodeName, next)) return "";
  return `, and rename the machine at ${node} from ${nodeName} to ${next}`;
}

function bootstrapSteps({ nodes, runsEtcd, backup }: Facts, request: Request, plan: Plan): Step[] {
  const first = nodes.find(({ isControlPlane }) => isControlPlane);
  if (runsEtcd || !first || plan.refusals.length > 0) return [];
  const talos = nodes.find(isTalos);
  if (talos) {
    plan.pending.push(
      `no etcd members were found, but sync will not bootstrap etcd: ${talos.name} runs Talos ` +
        'and may belong to a running cluster; if it does not, run "talosctl bootstrap" on a ' +
        "control plane node",
    );
    return [];
  }
  const former = nodes.find(({ wasInCluster }) => wasInCluster);
  const unknown = nodes.find((node) =>
    !answers(node) && !node.fingerprint &&
    (node.isControlPlane || request.selected.includes(node.name))
  );
  const obstacle = backup
    ? `the bucket contains the backup ${backup}; restore it with ${RESTORE}`
    : former
    ? `${former.name} used to be in a cluster; if no control plane node still has its etcd data, ` +
      `run ${RESTORE}`
    : unknown && `${unknown.name} is not responding, and may have been part of a cluster`;
  if (!obstacle) return [step("bootstrap", first, "bootstrap a new cluster")];
  plan.pending.push(`etcd is not running, and sync will not bootstrap it: ${obstacle}`);
  return [];
}

/** Says which of the machines that the plan changes can't confirm who they are. */
function unnamedNotes({ nodes }: Facts, steps: readonly Step[]): string[] {
  const unnamed = nodes.filter((node) =>
    answers(node) && (node.isAnonymous || !node.nodeName) &&
    steps.some(({ host }) => host === node.name)
  );
  if (unnamed.length === 0) return [];
  const hosts = unnamed.map(({ name, node }) => `${name} (${node})`).join(", ");
  return [
    `the cluster folder sets no hostname for ${hosts}, so sync cannot confirm that it reaches ` +
    "the right machine; set machine.network.hostname to enable this check",
  ];
}

/**
 * Returns the steps and remarks of a plan. A difference that several nodes have is shown once.
 *
 * @param withCluster makes the commands in a remark select the cluster
 */
export function planLines(
  { steps, pending, notes }: Plan,
  withCluster: (remark: string) => string = (remark) => remark,
): string[] {
  const changed = (diff = "") => diff.match(/^[+-].*/gm)?.join();
  const lines = steps.flatMap(
    ({ host, summary, diff, effects = [], warnings = [], reboots }, at) => {
      const same = steps.slice(0, at).find((one) => changed(one.diff) === changed(diff));
      const details = [
        ...!diff ? [] : same ? [`same changes as on ${same.host}`] : [diff.trimEnd()],
        ...effects.map(withCluster),
        ...reboots ? ["the node will reboot"] : [],
        ...warnings.map((line) => `warning: ${withCluster(line)}`),
      ];
      return [`${at + 1}. ${host}: ${summary}`, ...details.map((one) => one.replace(/^/gm, "   "))];
    },
  );
  return [...lines, ...[...notes, ...pending].map(withCluster)];
}
