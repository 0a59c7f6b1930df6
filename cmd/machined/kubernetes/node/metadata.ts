/** Keeps the labels, annotations and taints of the configuration on the Node of this machine. */
import { systemClock } from "$lib/clock/mod.ts";
import { isControlPlane, type MachineConfig, type Taint, taintOf } from "$lib/config/mod.ts";
import { type Controller, shared, weak } from "$lib/cosi/mod.ts";
import { hasReason, type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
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
import { grantTaints, requestTaints } from "./taint_requests.ts";

/** Returns what the configuration requires on the Node of a machine with these addresses. */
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
      [ROLE_TAINT]: config.cluster.allowSchedulingOnMasters ? null : ":NoSchedule",
      ...taints,
    },
  };
}

/** Returns the taints to register with. Otherwise pods could be scheduled before they are set. */
export function wantedTaints(config: MachineConfig): Taint[] {
  return Object.entries(wantedMetadata(config, []).taints)
    .flatMap(([key, text]) => text === null ? [] : [taintOf([key, text])]);
}

/**
 * Changes a Node as far as Kubernetes allows, and returns a problem for each refused change, and
 * for each key that belongs to someone else.
 * @throws {Error} if the Node does not exist, or the API server does not answer
 */
export async function updateNode(
  { kube, node: name }: {
    readonly kube: Pick<KubeClient, "find" | "patch">;
    readonly node: string;
  },
  wanted: NodeMetadata,
  signal: AbortSignal,
): Promise<Problem[]> {
  // The patch replaces lists, and the configured values can be long. No other node can write them.
  const call = { signal, isWhole: true };
  const found = await kube.find<KubeObject>(TYPES.nodes, { name }, call);
  if (!found) throw new Error(`node "${name}" has not registered`);
  let node = found;
  const refusalOf = async (changes: readonly NodeChange[]) => {
    try {
      node = await kube.patch(TYPES.nodes, { name }, nodePatch(node, changes), call);
      return undefined;
    } catch (error) {
      if (hasReason(error, "Forbidden") || hasReason(error, "Invalid")) return messageOf(error);
      throw error;
    }
  };
  const changes = nodeChanges(node, wanted);
  const isDone = changes.length === 0 || await refusalOf(changes) === undefined;
  const refused: NodeChange[] = [];
  const problems = nodeConflicts(node, wanted).map((change) =>
    conflictProblem(name, found, change)
  );
  for (const change of isDone ? [] : changes) {
    const detail = await refusalOf([change]);
    if (detail === undefined) continue;
    refused.push(change);
    const remedy = refusalAdvice(name, change);
    problems.push({ code: "node.changeRefused", subject: change.key, detail, remedy });
  }
  await requestTaints(kube, node, refused, signal);
  return problems;
}

function conflictProblem(name: string, node: KubeObject, change: NodeChange): Problem {
  const present = presentValues(node, change).join(", ");
  return {
    code: "node.changeRefused",
    subject: change.key,
    detail: `someone else has set ${change.key} to ${JSON.stringify(present)}`,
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

/** The pause before a retry is long, to avoid load on a starting API server. */
const RETRY_MS = 5_000;
/** How often to check the Node. One that was deleted and registered again has no labels. */
const PERIOD_MS = 30_000;

export interface NodeMetadataDeps {
  readonly ownKube: () => Promise<OwnKube>;
  /** Returns the name of the Node, which DHCP can change, and the addresses of the machine. */
  readonly names: (config: MachineConfig) => { node: string; addresses: readonly string[] };
}

/** Returns the controller. No trial waits for it, because there may be no cluster yet. */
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
      // It is kept, because each TLS handshake is work for a slow API server.
      let own: OwnKube | undefined;
      let hadProblems = false;
      let granting: Promise<void> | undefined;
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        if (!config || !await pass.find(Service, "kubelet")) continue;
        const { node, addresses } = names(config);
        const wanted = wantedMetadata(config, addresses);
        try {
          own ??= await ownKube();
          const problems = await updateNode({ kube: own.kube, node }, wanted, rt.signal);
          await putProblems(pass, problems);
          if (isControlPlane(config)) {
            // The next pass reports errors of the API server.
            granting ??= grantTaints(own.kube, rt.signal).catch(() => {}).then(async () => {
              await systemClock.sleep(RETRY_MS, rt.signal);
              granting = undefined;
              rt.wake();
            });
          }
          // A control plane usually grants a request at once.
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
