/**
 * Defines "healthy" for a new release or configuration: everything that worked before must work
 * again, and the node must have no new problems of a type that fails trials.
 */
import { isExtensionService } from "$lib/image/mod.ts";
import { problemTypeOfId } from "$lib/problems/mod.ts";
import type { CurrentProblem } from "$lib/resources/mod.ts";
import type { ServiceManager, ServiceStatus } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { HealthyParts } from "../config/state.ts";
import { type ProgramFault, PROGRAMS } from "../kubernetes/control_plane/programs.ts";
import { isNodeReady, type OwnKube } from "../kubernetes/node/node.ts";
import type { HostGroups } from "./hosts.ts";

/** Inputs to the health checks. Omitting an optional member skips its check. */
export interface HealthDeps {
  readonly services: Pick<ServiceManager, "list">;
  readonly ownKube: (atEndpoint: boolean) => Promise<OwnKube>;
  /** Returns whether a default gateway responds. */
  readonly reachesGateway: () => Promise<boolean>;
  /** Returns a message for each group of hosts that doesn't respond. */
  readonly silentHosts?: (groups: HostGroups) => Promise<string[]>;
  readonly programFault?: (name: string, signal: AbortSignal) => Promise<ProgramFault | undefined>;
  readonly workloadFault?: HealthDeps["programFault"];
  /**
   * Rejects unless etcd has quorum right now. The etcd service's health status can be 20 seconds
   * out of date.
   */
  readonly checkEtcd?: (signal: AbortSignal) => Promise<void>;
  /** Returns why the machine API has no valid certificate, or undefined if it has one. */
  readonly certificateFault?: () => string | undefined;
  /** Returns all problems, including those that are still in their grace period. */
  readonly problems?: () => Promise<readonly CurrentProblem[]>;
}

/** Services that depend on a registry and on other machines, so booting doesn't wait for them. */
export const CLUSTER_SERVICES: ReadonlySet<string> = new Set(["etcd", "kubelet"]);

/**
 * Services that are only required if they were healthy before the change. trustd is one of them
 * because it won't start with an invalid token or CA.
 */
const OPTIONAL_SERVICES: ReadonlySet<string> = new Set([...CLUSTER_SERVICES, "trustd"]);

/**
 * Where a regression can occur, ordered from cause to effect. A regression may just be a side
 * effect of one in an earlier layer.
 */
export const LAYERS = [
  "setting",
  "network",
  "service",
  "apiServer",
  "pod",
  "problem",
  "image",
  "node",
  "workload",
  "probe",
  "userPod",
] as const;

/** Something that worked before the change and doesn't now. */
export interface Regression {
  readonly layer: typeof LAYERS[number];
  /** Identifies the regression across checks, even if its text changes. */
  readonly id: string;
  readonly text: string;
  /** Shown instead of `text` while the trial waits, if this state is normal after a good change. */
  readonly progress?: string | undefined;
  /**
   * Identifies one occurrence of an explicit error, such as a single process exit. Unset if
   * something just doesn't respond.
   */
  readonly attempt?: string | undefined;
  /**
   * Distinguishes different errors of the same regression. All process exits count as one error.
   */
  readonly error?: string | undefined;
  /** Whether the damage is certain, so the trial can fail immediately. */
  readonly isFinal?: boolean;
  /** The pods, as `namespace/name`, that the kubelet has terminated permanently. */
  readonly evictedPods?: readonly string[];
  /**
   * Whether recovery depends on a component that watches the API server. Those reconnect slowly.
   */
  readonly needsWatch?: boolean;
  /** Set if the API server has restarted since this last worked, even if no check saw it down. */
  readonly hasApiRestarted?: boolean;
  /** Whether this problem is still in its grace period, and may resolve on its own. */
  readonly isUnconfirmed?: boolean;
}

/** Returns everything that worked in `before` and doesn't now, sorted by layer. */
export async function findRegressions(
  deps: HealthDeps,
  before: HealthyParts,
  signal: AbortSignal,
): Promise<Regression[]> {
  const problems = await deps.problems?.() ?? [];
  const found = await Promise.all([
    networkFindings(deps, before),
    serviceFindings(deps, before, signal),
    programFindings(deps, { ...before, found: problems }, signal),
    workloadFindings(deps, before, signal),
    nodeFindings(deps, before, signal),
    problemFindings(problems, before),
  ]);
  return found.flatMap((some) => some)
    .toSorted((a, b) => LAYERS.indexOf(a.layer) - LAYERS.indexOf(b.layer));
}

/** Returns the reasons why a new release isn't healthy yet. Empty once it is. */
export async function missingFrom(
  deps: HealthDeps,
  before: HealthyParts | undefined,
  signal: AbortSignal,
): Promise<string[]> {
  const findings = await findRegressions(deps, before ?? { services: [] }, signal);
  return findings.filter(({ isUnconfirmed }) => !isUnconfirmed).map(({ text }) => text);
}

/** Records what currently works, as the baseline for a trial. */
export async function healthyParts(deps: HealthDeps, signal: AbortSignal): Promise<HealthyParts> {
  const up = deps.services.list().filter(({ id, up }) => up && OPTIONAL_SERVICES.has(id));
  const services = up.map(({ id }) => id);
  const extensions = deps.services.list()
    .filter(({ id, up, state }) => isExtensionService(id) && up && state === "Running")
    .map(({ id }) => id);
  const hasKubelet = services.includes("kubelet");
  const names = hasKubelet && deps.programFault ? PROGRAMS : [];
  const [gateway, atEndpoint, atBalancer, faults, problems] = await Promise.all([
    deps.reachesGateway(),
    hasKubelet ? readyNode(deps, true, signal) : undefined,
    hasKubelet ? readyNode(deps, false, signal) : undefined,
    Promise.all(names.map((name) => deps.programFault?.(name, signal))),
    deps.problems?.(),
  ]);
  const node = atEndpoint ?? atBalancer;
  const programs = names.filter((_, i) => faults[i] === undefined);
  const failing = problems?.filter(({ type }) => type.failsTrial);
  return {
    services,
    ...extensions.length > 0 ? { extensions } : {},
    ...gateway ? { gateway } : {},
    ...node === undefined ? {} : { node },
    ...node === atEndpoint ? {} : { isEndpointDown: true },
    ...programs.length > 0 ? { programs } : {},
    ...failing ? { problems: failing.map(({ id }) => id) } : {},
  };
}

async function readyNode({ ownKube }: HealthDeps, atEndpoint: boolean, signal: AbortSignal) {
  try {
    using own = await ownKube(atEndpoint);
    return await isNodeReady(own.kube, own.node, { signal }) ? own.node : undefined;
  } catch {
    return undefined;
  }
}

async function networkFindings(deps: HealthDeps, before: HealthyParts): Promise<Regression[]> {
  const [hasGateway, silent = []] = await Promise.all([
    !before.gateway || deps.reachesGateway(),
    deps.silentHosts?.(before.hosts ?? {}),
  ]);
  return [...hasGateway ? [] : ["no default gateway is responding"], ...silent]
    .map((text) => ({ layer: "network", id: text, text }));
}

async function serviceFindings(
  { services, checkEtcd, certificateFault }: HealthDeps,
  before: HealthyParts,
  signal: AbortSignal,
): Promise<Regression[]> {
  const finding = (id: string, text: string): Regression => ({ layer: "service", id, text });
  const present = services.list();
  const isRequired = (id: string) => {
    if (isExtensionService(id)) return before.extensions?.includes(id);
    return OPTIONAL_SERVICES.has(id) ? before.services.includes(id) : !before.down?.includes(id);
  };
  const found = [
    ...present.filter(({ id, up }) => !up && isRequired(id)).map(serviceFinding),
    ...before.services.filter((id) => !present.some((service) => service.id === id))
      .map((id) => finding(id, `service ${id} does not exist`)),
  ];
  const fault = before.certificate ? certificateFault?.() : undefined;
  if (fault !== undefined) {
    found.push(finding("certificate", `the API has no certificate: ${fault}`));
  }
  if (!before.services.includes("etcd") || found.some(({ id }) => id === "etcd")) return found;
  await checkEtcd?.(signal).catch((error) => {
    found.push(finding("etcd", `etcd is not responding: ${messageOf(error)}`));
  });
  return found;
}

function serviceFinding({ id, state, health, events }: ServiceStatus): Regression {
  // A service that fails to start has no health message, but its last event gives the reason.
  const reason = health.lastMessage || (events.at(-1)?.message ?? "");
  const exit = events.findLast((event, i) =>
    event.state === "Waiting" && events[i - 1]?.state === "Running"
  );
  const text = `service ${id} is ${state}${reason === "" ? "" : ` (${reason})`}`;
  const starting = `service ${id} is starting`;
  const texts = { Preparing: starting, Running: starting, Stopping: `service ${id} is restarting` };
  const progress = texts[state as keyof typeof texts] ?? text;
  return { layer: "service", id, text, progress, attempt: exit && `${exit.atMs}` };
}

async function programFindings(
  { programFault }: HealthDeps,
  { programs = [], found }: HealthyParts & { readonly found: readonly CurrentProblem[] },
  signal: AbortSignal,
): Promise<Regression[]> {
  const faults = await Promise.all(programs.map((name) => programFault?.(name, signal)));
  return programs.flatMap((id, i): Regression[] => {
    const fault = faults[i];
    if (!fault) return [];
    const { text, exit, isPulling } = fault;
    if (!isPulling) {
      return [{ layer: id === "kube-apiserver" ? "apiServer" : "pod", id, text, attempt: exit }];
    }
    const failed = found.find((one) => one.code === "image.previousInUse" && one.subject === id);
    return [{ layer: "image", id: failed ? PULL_FAILED : id, text: failed?.detail ?? text }];
  });
}

async function workloadFindings(
  { workloadFault }: HealthDeps,
  { workloads = [] }: HealthyParts,
  signal: AbortSignal,
): Promise<Regression[]> {
  const faults = await Promise.all(workloads.map((name) => workloadFault?.(name, signal)));
  return workloads.flatMap((name, i): Regression[] => {
    const fault = faults[i];
    if (!fault) return [];
    const { text, exit, isPulling } = fault;
    return [{ layer: "workload", id: isPulling ? PULL_FAILED : name, text, attempt: exit }];
  });
}

async function nodeFindings(
  { ownKube }: HealthDeps,
  { node, isEndpointDown }: HealthyParts,
  signal: AbortSignal,
): Promise<Regression[]> {
  if (node === undefined) return [];
  try {
    // Use the cluster endpoint if it worked before. KubePrism would hide a change that breaks the
    // endpoint, which users and new nodes need.
    using own = await ownKube(!isEndpointDown);
    if (await isNodeReady(own.kube, node, { signal })) return [];
    return [{ layer: "node", id: "ready", text: `node "${node}" is not Ready` }];
  } catch (error) {
    const text = `cannot get node "${node}" from Kubernetes: ${messageOf(error)}`;
    return [{ layer: "node", id: UNREADABLE, text, progress: "Kubernetes is not responding yet" }];
  }
}

/** Regression ID for a Node that can't be read from Kubernetes. */
export const UNREADABLE = "endpoint";
/** Regression ID for a component whose new image can't be pulled. */
export const PULL_FAILED = "pull";

/**
 * Returns the new problems that fail a trial. Fixing one fault can uncover the next, so network
 * problems only count if there were none before, and Kubernetes problems only count if the node was
 * Ready before.
 */
function problemFindings(problems: readonly CurrentProblem[], before: HealthyParts): Regression[] {
  const known = before.problems;
  if (!known) return [];
  const isOfNetwork = (id: string) => problemTypeOfId(id).isOfNetwork;
  const isOfSetting = (id: string) => problemTypeOfId(id).area === "config";
  const counts = (id: string) => {
    if (isOfNetwork(id)) return !known.some(isOfNetwork);
    // Another control plane may fail during the trial. That must not roll back a change that cannot
    // affect the endpoint.
    if (id === "endpoint.unreachable" && before.risksEndpoint === false) return false;
    return isOfSetting(id) || before.node !== undefined;
  };
  return problems.filter(({ id, type }) => type.failsTrial && !known.includes(id) && counts(id))
    .map((problem) => ({
      layer: isOfSetting(problem.id) ? "setting" : "problem",
      id: problem.id,
      text: rollbackCause(problem),
      isUnconfirmed: !problem.isConfirmed,
    }));
}

/** Formats a problem as the reason for a rollback. */
export function rollbackCause({ id, type, detail }: CurrentProblem): string {
  return `${detail || type.summary} (${id})`;
}
