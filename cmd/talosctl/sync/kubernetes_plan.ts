/** Plans the change of the version of Kubernetes. It has no side effects. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { hasQuorum, talosObstacle } from "$lib/diagnosis/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { compareVersions, parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { downgradePathFault, pathFault } from "../kubernetes/images.ts";

/** The parts of `NodeFacts` that decide about Kubernetes. */
interface NodeVersions extends NodeState {
  readonly entry?: { readonly host: string } | undefined;
  readonly running?: { readonly config: MachineConfig };
  readonly kubernetes?: readonly string[];
  readonly pinned?: readonly string[];
  readonly downgradeRefusal?: string | undefined;
}

interface VersionStep {
  readonly action: "upgrade-k8s" | "downgrade-k8s";
  readonly host: string;
  readonly summary: string;
  readonly effects: readonly string[];
}

export interface KubernetesPlan {
  /** Each has one step at most. After an interrupted change, a plan can have both. */
  readonly downgrade: readonly VersionStep[];
  readonly upgrade: readonly VersionStep[];
  readonly refusals: readonly string[];
  readonly pending: readonly string[];
}

const NOTHING: KubernetesPlan = { downgrade: [], upgrade: [], refusals: [], pending: [] };

export function planKubernetes(
  nodes: readonly NodeVersions[],
  { kubernetesVersion: to, runsEtcd }: { kubernetesVersion: string; runsEtcd: boolean },
  request: { readonly selected: readonly string[]; readonly downgrade?: boolean },
): KubernetesPlan {
  const versions = nodes.flatMap(({ kubernetes = [] }) => kubernetes).sort(compareVersions);
  const oldest = versions[0];
  const newest = versions.at(-1);
  if (!oldest || !newest) return NOTHING;

  const refused = (fault: string) => [`kubernetesVersion ${to}: ${fault}`];
  const goesUp = compareVersions(oldest, to) < 0;
  const goesDown = compareVersions(newest, to) > 0;
  const isPartial = nodes.some(({ entry }) => entry && !request.selected.includes(entry.host));
  const fault = talosObstacle(nodes) ??
    (goesDown ? downgradeObstacle(nodes, newest, to, isPartial) : undefined) ??
    pinnedFault(nodes) ??
    (goesUp ? pathFault(parseKubernetesRelease(oldest), parseKubernetesRelease(to)) : undefined);
  if (fault !== undefined) return { ...NOTHING, refusals: refused(fault) };
  if (!goesDown && (!runsEtcd || isPartial)) {
    const reason = "an upgrade requires etcd to be running and all nodes to be selected";
    return { ...NOTHING, pending: [`Kubernetes will stay at ${oldest}: ${reason}`] };
  }

  // A folder can simply be out of date, so `--yes` is not enough.
  const needsFlag = goesDown && !request.downgrade;
  const choice =
    `the cluster runs ${newest}; set that version, or add --downgrade to downgrade the cluster`;
  return {
    downgrade: goesDown ? [versionStep("downgrade", newest, to)] : [],
    upgrade: goesUp ? [versionStep("upgrade", oldest, to)] : [],
    refusals: needsFlag ? refused(choice) : [],
    pending: [],
  };
}

function versionStep(verb: "upgrade" | "downgrade", from: string, to: string): VersionStep {
  return {
    action: `${verb}-k8s`,
    host: "Kubernetes",
    summary: `${verb} from ${from} to ${to}`,
    effects: ["restarts: all Kubernetes components"],
  };
}

function pinnedFault(nodes: readonly NodeVersions[]): string | undefined {
  const [pinned] = nodes.flatMap(({ pinned = [] }) => pinned);
  return pinned && `a patch pins the image ${pinned}; update the patch to this version`;
}

/** Returns why not even `--downgrade` can take the cluster from `newest` to `to`. */
function downgradeObstacle(
  nodes: readonly NodeVersions[],
  newest: string,
  to: string,
  isPartial: boolean,
): string | undefined {
  const controlPlanes = nodes.filter(({ isControlPlane, running }) => isControlPlane && running);
  const from = controlPlanes.flatMap(({ kubernetes = [] }) => kubernetes)
    .sort(compareVersions).at(-1) ?? to;
  const head = `the cluster runs ${newest}, and downgrading`;
  const fault = downgradePathFault(parseKubernetesRelease(from), parseKubernetesRelease(to));
  if (fault !== undefined) return `${head} is not possible: ${fault}`;
  if (isPartial || !controlPlanes.every(hasQuorum)) {
    return `${head} requires a working etcd member on every control plane node, ` +
      "and all nodes to be selected";
  }
  const refusing = nodes.find(({ downgradeRefusal }) => downgradeRefusal);
  return refusing && `${head} is not possible: ${refusing.name}: ${refusing.downgradeRefusal}`;
}
