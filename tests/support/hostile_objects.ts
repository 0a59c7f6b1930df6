/** Objects that a tenant with the role `edit` can create, and that have once harmed all others. */
import { type KubeClient, type ResourceType, TYPES } from "$lib/kube/mod.ts";

export const TENANT = "evil";

export interface HostileObject {
  readonly type: ResourceType;
  readonly object: object;
}

const BRACKETS = "[".repeat(1_000_001);

function podSpec(value: string) {
  // The missing Secret keeps the pod from starting, and only an Event says so.
  const volumes = [{ name: "data", secret: { secretName: "missing" } }];
  const volumeMounts = [{ name: "data", mountPath: "/data" }];
  const containers = [{ name: "c", image: "none", env: [{ name: "A", value }], volumeMounts }];
  return { volumes, containers, terminationGracePeriodSeconds: 1 };
}

function deployment(name: string, replicas: number, spec: object, selector = {}): HostileObject {
  const labels = { app: name };
  const template = { metadata: { labels }, spec };
  return {
    type: TYPES.deployments,
    object: {
      metadata: { name },
      spec: { replicas, selector: { matchLabels: labels, ...selector }, template },
    },
  };
}

/** A warning about an object whose name takes quadratic time in a careless pattern. */
export const LONG_EVENT: HostileObject = {
  type: TYPES.events,
  object: {
    metadata: { name: "long-name" },
    type: "Warning",
    reason: "Failed",
    involvedObject: { kind: "Pod", namespace: TENANT, name: `${"a".repeat(1_000_000)}-` },
  },
};

/** A Deployment without pods, whose JSON seems to have a million lists. */
export const BRACKETS_DEPLOYMENT: HostileObject = deployment("brackets", 0, podSpec(BRACKETS));

/** A Deployment that lacks its pod, and whose selector does not fit into a URL. */
export const LONG_SELECTOR_DEPLOYMENT: HostileObject = deployment(
  "long-selector",
  1,
  podSpec(""),
  {
    matchExpressions: [{
      key: "other",
      operator: "NotIn",
      values: Array.from({ length: 1_100 }, (_, at) => `${at}`.padStart(63, "v")),
    }],
  },
);

/** Returns a pod on a node, whose JSON seems to have a million lists. */
export function bracketsPod(nodeName: string): HostileObject {
  const spec = { ...podSpec(BRACKETS), nodeName };
  return { type: TYPES.pods, object: { metadata: { name: `on-${nodeName}` }, spec } };
}

/** A pod spec with 118 KB of JSON, which takes more than 2 MB of memory when it is parsed whole. */
export const EMPTY_SOURCES_SPEC = {
  containers: [{ name: "c", image: "none" }],
  volumes: Array.from(
    { length: 38 },
    (_, at) => ({ name: `v${at}`, projected: { sources: Array(1_024).fill({}) } }),
  ),
  terminationGracePeriodSeconds: 1,
} as const;

/** Returns Deployments without replicas that have `EMPTY_SOURCES_SPEC`. */
export function emptySourcesDeployments(count: number): HostileObject[] {
  return Array.from({ length: count }, (_, at) => deployment(`empty-${at}`, 0, EMPTY_SOURCES_SPEC));
}

/**
 * Returns pods on a node that have the volumes of `EMPTY_SOURCES_SPEC`. The kubelet rejects every
 * second one, and the others never start.
 */
export function emptySourcesPods(count: number, nodeName: string): HostileObject[] {
  const waiting = podSpec("");
  const volumes = [...EMPTY_SOURCES_SPEC.volumes, ...waiting.volumes];
  return Array.from({ length: count }, (_, at) => {
    const nodeSelector = at % 2 === 0 ? { missing: "label" } : {};
    const spec = { ...waiting, volumes, nodeName, nodeSelector };
    return { type: TYPES.pods, object: { metadata: { name: `empty-${at}` }, spec } };
  });
}

/** A Secret with a token of an unknown key, which nobody can change. */
export const IMMUTABLE_TOKEN: HostileObject = {
  type: TYPES.secrets,
  object: {
    metadata: { name: "token", annotations: { "kubernetes.io/service-account.name": "default" } },
    type: "kubernetes.io/service-account-token",
    immutable: true,
    stringData: { token: `${btoa(JSON.stringify({ kid: "b".repeat(43) }))}.e30.c2ln` },
  },
};

const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };

/** Creates the namespace of the tenant with these objects. */
export async function createTenant(
  kube: KubeClient,
  objects: readonly HostileObject[],
): Promise<void> {
  const namespace = TENANT;
  await kube.create(TYPES.namespaces, {}, { metadata: { name: namespace } });
  // The controller manager may have created it.
  await kube.create(ACCOUNTS, { namespace }, { metadata: { name: "default" } }).catch(() => {});
  for (const { type, object } of objects) await kube.create(type, { namespace }, object);
}
