import { HttpError } from "$lib/http/mod.ts";
import { cutText } from "./limits.ts";

export interface ObjectMeta {
  readonly name: string;
  readonly namespace?: string;
  readonly labels?: Readonly<Record<string, string>>;
  readonly annotations?: Readonly<Record<string, string>>;
  readonly resourceVersion?: string;
  readonly ownerReferences?: readonly { readonly kind: string; readonly name: string }[];
  readonly [field: string]: unknown;
}

export interface KubeObject {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: ObjectMeta;
  readonly [field: string]: unknown;
}

/**
 * The namespace of the objects that probes create. Every cluster has it and runs no pods in it, so
 * users write neither network policies nor alerts for it.
 */
export const PROBE_NAMESPACE = "kube-node-lease";
/** The names of those objects begin with it. */
export const PROBE_NAME = "talos-probe";

/** Formats the name of an object for messages, such as `ConfigMap kube-system/coredns`. */
export function describeObject({ kind, metadata }: KubeObject): string {
  const { namespace, name } = metadata;
  return namespace ? `${kind} ${namespace}/${name}` : `${kind} ${name}`;
}

/**
 * Checks that `value` is a Kubernetes object.
 * @throws {SyntaxError} naming a missing part
 */
export function kubeObject(value: unknown, where: string): KubeObject {
  const invalid = (what: string) => new SyntaxError(`Cannot read an object in ${where}: ${what}`);
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    throw invalid("it is not a mapping");
  }
  const { apiVersion, kind, metadata } = value as Record<string, unknown>;
  if (typeof apiVersion !== "string" || apiVersion === "") throw invalid('"apiVersion" is missing');
  if (typeof kind !== "string" || kind === "") throw invalid('"kind" is missing');
  const name = (metadata as { name?: unknown } | undefined)?.name;
  if (typeof name !== "string" || name === "") {
    throw invalid(`the ${kind} is missing "metadata.name"`);
  }
  return value as KubeObject;
}

/** The API path of a kind. */
export interface ResourceType {
  /** Group and version, such as `v1` or `apps/v1`. */
  readonly apiVersion: string;
  /** Plural name, such as `deployments`. */
  readonly plural: string;
  readonly namespaced: boolean;
}

/** Types that this project uses, so that they need no discovery. */
export const TYPES = {
  nodes: { apiVersion: "v1", plural: "nodes", namespaced: false },
  namespaces: { apiVersion: "v1", plural: "namespaces", namespaced: false },
  pods: { apiVersion: "v1", plural: "pods", namespaced: true },
  services: { apiVersion: "v1", plural: "services", namespaced: true },
  endpointSlices: { apiVersion: "discovery.k8s.io/v1", plural: "endpointslices", namespaced: true },
  replicaSets: { apiVersion: "apps/v1", plural: "replicasets", namespaced: true },
  configMaps: { apiVersion: "v1", plural: "configmaps", namespaced: true },
  secrets: { apiVersion: "v1", plural: "secrets", namespaced: true },
  persistentVolumes: { apiVersion: "v1", plural: "persistentvolumes", namespaced: false },
  persistentVolumeClaims: { apiVersion: "v1", plural: "persistentvolumeclaims", namespaced: true },
  runtimeClasses: { apiVersion: "node.k8s.io/v1", plural: "runtimeclasses", namespaced: false },
  endpoints: { apiVersion: "v1", plural: "endpoints", namespaced: true },
  daemonSets: { apiVersion: "apps/v1", plural: "daemonsets", namespaced: true },
  statefulSets: { apiVersion: "apps/v1", plural: "statefulsets", namespaced: true },
  jobs: { apiVersion: "batch/v1", plural: "jobs", namespaced: true },
  storageClasses: { apiVersion: "storage.k8s.io/v1", plural: "storageclasses", namespaced: false },
  events: { apiVersion: "v1", plural: "events", namespaced: true },
  leases: { apiVersion: "coordination.k8s.io/v1", plural: "leases", namespaced: true },
  deployments: { apiVersion: "apps/v1", plural: "deployments", namespaced: true },
  networkPolicies: {
    apiVersion: "networking.k8s.io/v1",
    plural: "networkpolicies",
    namespaced: true,
  },
  accessReviews: {
    apiVersion: "authorization.k8s.io/v1",
    plural: "subjectaccessreviews",
    namespaced: false,
  },
  clusterRoleBindings: {
    apiVersion: "rbac.authorization.k8s.io/v1",
    plural: "clusterrolebindings",
    namespaced: false,
  },
  mutatingWebhooks: {
    apiVersion: "admissionregistration.k8s.io/v1",
    plural: "mutatingwebhookconfigurations",
    namespaced: false,
  },
  validatingWebhooks: {
    apiVersion: "admissionregistration.k8s.io/v1",
    plural: "validatingwebhookconfigurations",
    namespaced: false,
  },
  apiServices: {
    apiVersion: "apiregistration.k8s.io/v1",
    plural: "apiservices",
    namespaced: false,
  },
  signingRequests: {
    apiVersion: "certificates.k8s.io/v1",
    plural: "certificatesigningrequests",
    namespaced: false,
  },
} as const satisfies Record<string, ResourceType>;

/** Selects one object, those in a namespace, or all of a type. */
export interface ObjectLocation {
  readonly namespace?: string;
  readonly name?: string;
  readonly subresource?: string;
}

/** Converts `host`, `host:port` or a URL to the URL of a Kubernetes API. @throws {TypeError} */
export function kubeUrl(endpoint: string): string {
  const text = endpoint.includes("://") ? endpoint : `https://${endpoint}`;
  if (!URL.canParse(text) || new URL(text).protocol !== "https:") {
    throw new TypeError(
      `Cannot use Kubernetes endpoint "${endpoint}": it is not a host, host:port or https URL`,
    );
  }
  const { hostname, port } = new URL(text);
  // The parser leaves out port 443, even if it was given.
  const defaultPort = /:\/\/|:443\/?$/.test(endpoint) ? "443" : "6443";
  return `https://${hostname}:${port || defaultPort}`;
}

/** Returns `/api/v1` or `/apis/apps/v1`. */
export function groupPath(apiVersion: string): string {
  return apiVersion.includes("/") ? `/apis/${apiVersion}` : `/api/${apiVersion}`;
}

/**
 * Returns the API path of objects. Without a namespace, an object is in `default` and a list covers
 * all.
 */
export function objectPath(
  type: ResourceType,
  { namespace, name, subresource }: ObjectLocation,
): string {
  // Some manifests have an empty namespace, which means the default one.
  const inside = namespace || (name === undefined ? undefined : "default");
  return [
    groupPath(type.apiVersion),
    ...(type.namespaced && inside !== undefined ? ["namespaces", encodeURIComponent(inside)] : []),
    type.plural,
    ...(name === undefined ? [] : [encodeURIComponent(name)]),
    ...(subresource === undefined ? [] : [subresource]),
  ].join("/");
}

/** Returns `?a=b&c=d` for the defined parameters, or an empty string. */
export function query(parameters: Readonly<Record<string, string | undefined>>): string {
  const set = Object.entries(parameters).filter((entry): entry is [string, string] =>
    entry[1] !== undefined
  );
  return set.length === 0 ? "" : `?${new URLSearchParams(set)}`;
}

/** A label selector with the `matchLabels` and `matchExpressions` of Kubernetes. */
export interface LabelSelector {
  readonly matchLabels?: Readonly<Record<string, string>>;
  readonly matchExpressions?: readonly {
    readonly key: string;
    readonly operator: "In" | "NotIn" | "Exists" | "DoesNotExist";
    readonly values?: readonly string[];
  }[];
}

/**
 * Whether the selector matches these labels. All conditions must hold, so an empty selector
 * matches everything.
 */
export function selects(
  { matchLabels = {}, matchExpressions = [] }: LabelSelector,
  labels: Readonly<Record<string, string>> = {},
): boolean {
  return Object.entries(matchLabels).every(([key, value]) => labels[key] === value) &&
    matchExpressions.every(({ key, operator, values = [] }) => {
      const value = labels[key];
      switch (operator) {
        case "In":
          return value !== undefined && values.includes(value);
        case "NotIn":
          return value === undefined || !values.includes(value);
        case "Exists":
          return value !== undefined;
        case "DoesNotExist":
          return value === undefined;
      }
    });
}

/**
 * An error returned by the API server. `reason` is its identifier, such as `NotFound` or
 * `Conflict`.
 */
export class KubeError extends Error {
  override readonly name = "KubeError";
  /** The API server's own words, without the operation that failed. */
  readonly detail: string;
  /** The checks that `/readyz` reports as failed. */
  readonly failedChecks: readonly string[];

  constructor(
    readonly status: number,
    readonly reason: string,
    message: string,
    options: ErrorOptions & Partial<Pick<KubeError, "detail" | "failedChecks">> = {},
  ) {
    super(message, options);
    this.detail = options.detail ?? message;
    this.failedChecks = options.failedChecks ?? [];
  }
}

/** Runs `call` and converts an error response to a KubeError. `what` describes the operation. */
export async function withKubeErrors<T>(what: string, call: () => Promise<T>): Promise<T> {
  try {
    return await call();
  } catch (error) {
    if (!(error instanceof HttpError)) throw error;
    const { reason, message, failedChecks = [] } = statusOf(error);
    // An error can quote any value of an object, and a webhook or a kubelet can write it.
    const text = cutText(`Cannot ${what}: ${message}`);
    const detail = cutText(message);
    throw new KubeError(error.status, reason, text, { cause: error, detail, failedChecks });
  }
}

/** Whether the API server returned an error with this reason. */
export function hasReason(error: unknown, reason: string): boolean {
  return error instanceof KubeError && error.reason === reason;
}

function statusOf(
  { status, body }: HttpError,
): { reason: string; message: string; failedChecks?: string[] } {
  try {
    const { reason, message } = JSON.parse(body) as Record<string, unknown>;
    return {
      reason: typeof reason === "string" ? reason : "",
      message: typeof message === "string" ? message : `HTTP ${status}`,
    };
  } catch {
    // /readyz lists dozens of checks, and marks those that fail.
    const failed = body.match(/(?<=^\[-\])\S+/gm);
    const text = (failed ? `failed checks: ${failed.join(", ")}` : body).slice(0, 200).trim();
    const message = `HTTP ${status}${text && ` (${text})`}`;
    return { reason: "", message, failedChecks: failed ?? [] };
  }
}

/** Formats a selector for `labelSelector` and kubectl, such as `app=web,tier in (a,b)`. */
export function selectorText(
  { matchLabels = {}, matchExpressions = [] }: LabelSelector = {},
): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${operator.toLowerCase()} (${values.join()})`;
  });
  return [...Object.entries(matchLabels).map((pair) => pair.join("=")), ...expressions].join();
}
