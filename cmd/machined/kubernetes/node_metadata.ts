/** Keeps the labels, annotations and taints of the configuration on the Node of this machine. */
import { isDeepStrictEqual } from "node:util";
import { isControlPlane, type MachineConfig, type Taint, taintOf } from "$lib/config/mod.ts";
import { type Controller, shared, weak } from "$lib/cosi/mod.ts";
import { hasReason, type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import {
  ACTIVE_CONFIG,
  HostnameStatus,
  NodeAddress,
  ProblemResource,
  putProblems,
  Service,
} from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../config/store.ts";
import { ETCD_ADDRESS } from "../etcd/access.ts";
import { etcdAddresses } from "../identity/subnets.ts";
import type { OwnKube } from "./node.ts";

/** The old and the new label of control plane nodes. */
const ROLES = { "node-role.kubernetes.io/master": "", "node-role.kubernetes.io/control-plane": "" };
/** The taint that prevents workloads on control plane nodes. */
const ROLE_TAINT = "node-role.kubernetes.io/master";

const KINDS = ["labels", "annotations", "taints"] as const;
type Kind = typeof KINDS[number];

/** The values by their keys, taints as `value:effect`. Null stands for one that must not exist. */
export type NodeMetadata = Readonly<Record<Kind, Readonly<Record<string, string | null>>>>;

/** Returns what the configuration wants on the Node of a machine with these addresses. */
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

function taintText({ value = "", effect }: Taint): string {
  return `${value}:${effect}`;
}

function taintsOf({ spec }: KubeObject): readonly Taint[] {
  return (spec as { taints?: readonly Taint[] } | undefined)?.taints ?? [];
}

/** As in Talos 1.x, annotations list the keys from the configuration, to remove them later. */
function ownedKeys({ metadata }: KubeObject, kind: Kind): string[] {
  try {
    return JSON.parse(metadata.annotations?.[`talos.dev/owned-${kind}`] ?? "[]").map(String);
  } catch {
    return [];
  }
}

/** One value to set, or with null to remove. */
export interface NodeChange {
  readonly kind: Kind;
  readonly key: string;
  readonly value: string | null;
}

/** Returns what has to change. A value that is right but not listed as owned counts, too. */
export function nodeChanges(node: KubeObject, wanted: NodeMetadata): NodeChange[] {
  return KINDS.flatMap((kind) => {
    const present = kind === "taints"
      ? taintsOf(node).map((taint) => [taint.key, taintText(taint)])
      : Object.entries(node.metadata[kind] ?? {});
    const owned = ownedKeys(node, kind);
    const all = { ...Object.fromEntries(owned.map((key) => [key, null])), ...wanted[kind] };
    return Object.entries(all).map(([key, value]) => ({ kind, key, value })).filter((change) => {
      const { key, value } = change;
      const values = present.filter(([name]) => name === key).map(([, text]) => text);
      // Other tools give the labels of the role a value, or its taint another effect.
      if (kind === "labels" && key in ROLES && value === "") return values.length === 0;
      return value === null
        ? values.includes(":NoSchedule") || owned.includes(key)
        : !values.includes(value) || !owned.includes(key);
    });
  });
}

/** Returns a merge patch. The API server rejects it if the Node has changed meanwhile. */
export function nodePatch(node: KubeObject, changes: readonly NodeChange[]): object {
  const values = { labels: new Map(), annotations: new Map() };
  let taints = taintsOf(node);
  for (const [kind, some] of Map.groupBy(changes, ({ kind }) => kind)) {
    const owned = new Set(ownedKeys(node, kind));
    for (const { key, value } of some) {
      if (value === null) owned.delete(key);
      else owned.add(key);
      if (kind !== "taints") values[kind].set(key, value);
      // Even another order of the same taints is forbidden for a worker.
      else if (!taints.some((one) => one.key === key && taintText(one) === value)) {
        const others = taints.filter((one) => one.key !== key);
        taints = value === null ? others : [...others, taintOf([key, value])];
      }
    }
    const text = owned.size > 0 ? JSON.stringify([...owned].sort()) : null;
    values.annotations.set(`talos.dev/owned-${kind}`, text);
  }
  return {
    metadata: {
      resourceVersion: node.metadata.resourceVersion,
      labels: Object.fromEntries(values.labels),
      annotations: Object.fromEntries(values.annotations),
    },
    ...isDeepStrictEqual(taints, taintsOf(node)) ? {} : { spec: { taints } },
  };
}

/**
 * Changes a Node as far as Kubernetes allows, and returns a problem for each refused change.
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
  const found = await kube.find<KubeObject>(TYPES.nodes, { name }, { signal });
  if (!found) throw new Error(`node "${name}" has not registered`);
  let node = found;
  const refusalOf = async (changes: readonly NodeChange[]) => {
    try {
      node = await kube.patch(TYPES.nodes, { name }, nodePatch(node, changes), { signal });
      return undefined;
    } catch (error) {
      if (hasReason(error, "Forbidden") || hasReason(error, "Invalid")) return messageOf(error);
      throw error;
    }
  };
  const changes = nodeChanges(node, wanted);
  if (changes.length === 0 || await refusalOf(changes) === undefined) return [];
  const problems: Problem[] = [];
  for (const change of changes) {
    const detail = await refusalOf([change]);
    if (detail === undefined) continue;
    const remedy = `run "${kubectlCommand(name, change)}" as an administrator`;
    problems.push({ code: "node.changeRefused", subject: change.key, detail, remedy });
  }
  return problems;
}

function kubectlCommand(node: string, { kind, key, value }: NodeChange): string {
  const verb = { labels: "label", annotations: "annotate", taints: "taint" }[kind];
  const change = value === null ? `${key}-` : `--overwrite ${key}=${value}`.replace("=:", ":");
  return `kubectl ${verb} node ${node} ${change}`;
}

/** Long, to avoid load on a starting API server. */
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
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        if (!config || !await pass.find(Service, "kubelet")) continue;
        const { node, addresses } = names(config);
        const wanted = wantedMetadata(config, addresses);
        try {
          own ??= await ownKube();
          const problems = await updateNode({ kube: own.kube, node }, wanted, rt.signal);
          await putProblems(pass, problems);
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
