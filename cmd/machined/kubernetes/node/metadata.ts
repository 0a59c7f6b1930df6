/** Keeps this machine's Node in sync with the configured labels, annotations and taints. */
import { isControlPlane, type MachineConfig, type Taint, taintOf } from "$lib/config/mod.ts";
import { type Controller, shared, weak } from "$lib/cosi/mod.ts";
import {
  hasReason,
  type KubeCall,
  type KubeClient,
  type KubeObject,
  TYPES,
} from "$lib/kube/mod.ts";
import { type Advice, advice, type Problem } from "$lib/problems/mod.ts";
import {
  ACTIVE_CONFIG,
  HostnameStatus,
  NodeAddress,
  ProblemResource,
  putProblems,
  Service,
} from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { ETCD_ADDRESS } from "../../etcd/access.ts";
import { etcdAddresses } from "../../identity/subnets.ts";
import {
  KINDS,
  type NodeChange,
  nodeChanges,
  nodeConflicts,
  type NodeMetadata,
  nodePatch,
  presentValues,
  ROLE_TAINT,
  ROLES,
  taintText,
} from "./changes.ts";
import type { OwnKube } from "./node.ts";
import { requestTaints } from "./taint_requests.ts";

/** Returns the metadata that the Node should have. Control planes also publish an etcd address. */
export function wantedMetadata(config: MachineConfig, addresses: readonly string[]): NodeMetadata {
  const { nodeLabels = {}, nodeAnnotations = {}, nodeTaints = {} } = config.machine;
  const taints = Object.fromEntries(
    Object.entries(nodeTaints).map((entry) => [entry[0], taintText(taintOf(entry))]),
  );
  if (!isControlPlane(config)) return { labels: nodeLabels, annotations: nodeAnnotations, taints };
  const [etcd] = etcdAddresses(config.cluster.etcd, addresses).advertised ?? [];
  return {
    labels: { ...ROLES, ...nodeLabels },
    annotations: { ...nodeAnnotations, ...etcd ? { [ETCD_ADDRESS]: etcd } : {} },
    taints: {
      [ROLE_TAINT]: config.cluster.allowSchedulingOnControlPlanes ? null : ":NoSchedule",
      ...taints,
    },
  };
}

/** Returns the taints the kubelet registers with, so no pod is scheduled before they are set. */
export function wantedTaints(config: MachineConfig): Taint[] {
  return Object.entries(wantedMetadata(config, []).taints)
    .flatMap(([key, text]) => text === null ? [] : [taintOf([key, text])]);
}

/**
 * Applies as many changes to a Node as Kubernetes allows. Returns a problem for each rejected
 * change, and for each key that someone else has set.
 * @throws {Error} if the Node doesn't exist or the API server doesn't respond
 */
export async function updateNode(
  { kube, node: name }: {
    readonly kube: Pick<KubeClient, "find" | "patch">;
    readonly node: string;
  },
  wanted: NodeMetadata,
  signal: AbortSignal,
): Promise<Problem[]> {
  const found = await kube.find<KubeObject>(TYPES.nodes, { name }, wholeObject(signal));
  if (!found) throw new Error(`node "${name}" has not registered`);
  const changes = nodeChanges(found, wanted);
  const all = await tryPatch(kube, found, changes, signal);
  let { node } = all;
  const problems = nodeConflicts(node, wanted).map((one) => conflictProblem(name, found, one));
  const refused: NodeChange[] = [];
  // One forbidden change fails the whole patch, so fall back to applying them one by one.
  for (const change of all.refusal === undefined ? [] : changes) {
    const single = await tryPatch(kube, node, [change], signal);
    node = single.node;
    if (single.refusal === undefined) continue;
    refused.push(change);
    const remedy = refusalAdvice(name, change);
    const detail = single.refusal;
    problems.push({ code: "node.changeRefused", subject: change.key, detail, remedy });
  }
  await requestTaints(kube, node, refused, signal);
  return problems;
}

/**
 * Turns off truncation, because a patch replaces entire lists and configured values can be long.
 * That's safe here: no other node can write to this Node.
 */
function wholeObject(signal: AbortSignal): KubeCall {
  return { signal, isWhole: true };
}

/** Returns the patched Node, or the unchanged Node and the reason Kubernetes rejected the patch. */
async function tryPatch(
  kube: Pick<KubeClient, "patch">,
  node: KubeObject,
  changes: readonly NodeChange[],
  signal: AbortSignal,
): Promise<{ readonly node: KubeObject; readonly refusal?: string }> {
  if (changes.length === 0) return { node };
  const { name } = node.metadata;
  try {
    const patch = nodePatch(node, changes);
    return { node: await kube.patch(TYPES.nodes, { name }, patch, wholeObject(signal)) };
  } catch (error) {
    if (!hasReason(error, "Forbidden") && !hasReason(error, "Invalid")) throw error;
    return { node, refusal: messageOf(error) };
  }
}

function conflictProblem(name: string, node: KubeObject, change: NodeChange): Problem {
  const present = presentValues(node, change).join(", ");
  return {
    code: "node.changeRefused",
    subject: change.key,
    detail: `another client has set ${change.key} to ${JSON.stringify(present)}`,
    remedy: advice("node.resolveConflict", kubectlArguments(name, change)),
  };
}

function refusalAdvice(node: string, change: NodeChange): Advice {
  const { kind, key, value } = change;
  const isWorkerRole = kind === "labels" && key === "node-role.kubernetes.io/worker" &&
    value === "";
  return isWorkerRole
    ? advice("node.labelAsWorker", { node })
    : advice("node.changeAsAdministrator", kubectlArguments(node, change));
}

function kubectlArguments(node: string, { kind, key, value }: NodeChange) {
  const verb = { labels: "label", annotations: "annotate", taints: "taint" }[kind];
  const change = value === null ? `${key}-` : `--overwrite ${key}=${value}`.replace("=:", ":");
  return { verb, node, change };
}

/** Retries are slow, to avoid loading an API server that is still starting. */
const RETRY_MS = 5_000;
/** How often to recheck the Node, which loses its labels if it is deleted and registers again. */
const PERIOD_MS = 30_000;

export interface NodeMetadataDeps {
  readonly ownKube: () => Promise<OwnKube>;
  /** Returns the Node's name, which DHCP can change, and the machine's addresses. */
  readonly names: (config: MachineConfig) => { node: string; addresses: readonly string[] };
}

/** Trials don't wait for this controller, because the cluster may not exist yet. */
export function nodeMetadataController({ ownKube, names }: NodeMetadataDeps): Controller {
  return {
    name: "k8s.NodeMetadataController",
    inputs: [
      weak(MachineConfigResource, ACTIVE_CONFIG),
      weak(Service, "kubelet"),
      weak(HostnameStatus),
      weak(NodeAddress),
    ],
    outputs: [shared(ProblemResource)],
    async run(rt) {
      const logReason = logChanges((line) => rt.log(line));
      // Reused between passes, because TLS handshakes are expensive for a slow API server.
      let own: OwnKube | undefined;
      let hadProblems = false;
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        if (!config || !await pass.find(Service, "kubelet")) continue;
        const { node, addresses } = names(config);
        const wanted = wantedMetadata(config, addresses);
        try {
          own ??= await ownKube();
          const problems = await updateNode({ kube: own.kube, node }, wanted, rt.signal);
          await putProblems(pass, problems);
          // Check again soon: a control plane usually grants a taint request right away.
          if (problems.length > 0 && !hadProblems) pass.requeueAfter(RETRY_MS);
          hadProblems = problems.length > 0;
          const hasValues = KINDS.some((kind) => Object.keys(wanted[kind]).length > 0);
          if (hasValues || problems.length > 0) {
            pass.pollAfter(PERIOD_MS);
            continue;
          }
        } catch (error) {
          logReason(`waiting to label the node: ${messageOf(error)}`);
          pass.keepOutputs();
          pass.requeueAfter(RETRY_MS);
        }
        own?.[Symbol.dispose]();
        own = undefined;
      }
    },
  };
}
