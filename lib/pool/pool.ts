/** The TypeScript types of pools and their CustomResourceDefinition. Add new fields to both. */
import type { KubeObject, LabelSelector, ObjectMeta, ResourceType } from "$lib/kube/mod.ts";
import type { RequiredWorkload, WaitCondition } from "$lib/rollout/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { imagePrefix } from "$lib/version/mod.ts";

/** The resource type of pools. They have no namespace, like nodes. */
export const POOLS: ResourceType = {
  apiVersion: "upgrade.talos.dev/v1alpha1",
  plural: "pools",
  namespaced: false,
};
const POOL_KIND = "Pool";

/** Node label with the name of its pool, for pools without a selector. */
export const POOL_LABEL = "v1alpha1.upgrade.talos.dev/pool";

/** Changing this annotation resumes a pool that has stopped after a failure. */
export const RETRY_ANNOTATION = "v1alpha1.upgrade.talos.dev/retry";

/** `stable` is the newest release, `latest` includes pre-releases. */
const CHANNELS = ["stable", "latest"] as const;
export type Channel = typeof CHANNELS[number];

export const DAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"] as const;
export type Day = typeof DAYS[number];

/** The times at which upgrades may start, in UTC. */
export interface Window {
  /** Days of the week. Default: all. */
  readonly days?: readonly Day[];
  /** `HH:MM`. */
  readonly start: string;
  /** Duration, at most one day. */
  readonly duration: string;
}

/** The settings of a pool, including defaults. */
export interface PoolSpec {
  readonly version?: string;
  readonly channel?: Channel;
  /**
   * URL of the registry with the tags of a channel, `https://host[:port]`. Default: the registry
   * of `repository`.
   */
  readonly registry?: string;
  /** Installer image without a tag. */
  readonly repository: string;
  readonly nodeSelector?: LabelSelector;
  readonly concurrency: number;
  readonly window?: Window;
  readonly paused: boolean;
  /** Whether to keep the EPHEMERAL partition. */
  readonly preserve: boolean;
  readonly checkInterval: string;
  /** Maximum time until an upgraded node is healthy again. */
  readonly timeout: string;
  /** Conditions that have to hold before each upgrade starts. */
  readonly waitFor?: readonly WaitCondition[];
  readonly healthChecks: {
    /** The node is Ready and schedulable, and its kubelet reports the new release. */
    readonly node: boolean;
    /** No service of the node is unhealthy. */
    readonly services: boolean;
    /** The workloads that were ready before are ready again. The node's trial checks its pods. */
    readonly workloads: boolean;
    /** How long all health checks must pass before the upgrade counts as successful. */
    readonly settle: string;
  };
}

const DEFAULTS: PoolSpec = {
  repository: `${imagePrefix()}/installer`,
  concurrency: 1,
  paused: false,
  preserve: true,
  checkInterval: "1h",
  timeout: "45m",
  healthChecks: { node: true, services: true, workloads: true, settle: "30s" },
};

/** Returns a spec with defaults for missing properties. */
export function poolSpec(
  spec: Partial<Omit<PoolSpec, "healthChecks">> & {
    readonly healthChecks?: Partial<PoolSpec["healthChecks"]>;
  } = {},
): PoolSpec {
  return {
    ...DEFAULTS,
    ...spec,
    healthChecks: { ...DEFAULTS.healthChecks, ...spec.healthChecks },
  };
}

const PHASES = ["Requested", "Upgrading", "Settling", "Upgraded", "Failed"] as const;
export type Phase = typeof PHASES[number];

export const FAILURES = [
  "Refused",
  "InstallFailed",
  "RolledBack",
  "WrongVersion",
  "Unreachable",
  "TimedOut",
  "Unhealthy",
] as const;
export type Failure = typeof FAILURES[number];

/**
 * The state of a node's upgrade in the pool's status. Contains everything needed to continue
 * after a restart.
 */
export interface NodeRecord {
  readonly name: string;
  readonly address: string;
  /** The release to install. */
  readonly version: string;
  readonly image: string;
  readonly phase: Phase;
  readonly reason?: Failure;
  readonly message: string;
  readonly startedAt: string;
  readonly deadline: string;
  readonly finishedAt?: string;
  /** Time since which all health checks have passed. */
  readonly healthySince?: string;
  /** Number of upgrade requests sent to the node. */
  readonly requests: number;
  /** The state of the node before the upgrade. */
  readonly before?: ReleaseSnapshot;
}

export interface Condition {
  readonly type: "Ready" | "Stopped" | "Resolved";
  readonly status: "True" | "False";
  readonly reason: string;
  readonly message: string;
  readonly lastTransitionTime: string;
  readonly observedGeneration: number;
}

/** The cluster before the upgrades that are in progress. */
export interface PoolBaseline {
  readonly workloads: readonly RequiredWorkload[];
  /** The problems that it already had, each as `<node> <code> <subject>`. */
  readonly problems: readonly string[];
}

export interface PoolStatus {
  readonly observedGeneration: number;
  /** Last handled value of the retry annotation. */
  readonly retry?: string;
  /** The release to install on the nodes. */
  readonly targetVersion?: string;
  /** Last time the channel was checked. */
  readonly checkedAt?: string;
  readonly size: number;
  readonly upToDate: number;
  readonly inProgress: number;
  readonly failed: number;
  readonly nodes: readonly NodeRecord[];
  readonly baseline?: PoolBaseline;
  readonly conditions: readonly Condition[];
}

/** A pool as stored in the API server. */
export interface Pool extends KubeObject {
  readonly metadata: ObjectMeta & { readonly generation?: number; readonly uid?: string };
  readonly spec: Partial<PoolSpec>;
  readonly status?: Partial<PoolStatus>;
}

export function imageOf({ repository }: Pick<PoolSpec, "repository">, version: string): string {
  return `${repository}:${version}`;
}

type Schema = Readonly<Record<string, unknown>>;

const DURATION = "^([0-9]+(\\.[0-9]+)?(ms|s|m|h))+$";
/**
 * The pattern of a version. It has no build metadata, because image tags cannot contain a plus
 * sign.
 */
const VERSION = "^v?[0-9]+\\.[0-9]+\\.[0-9]+(-[0-9A-Za-z.-]+)?$";
const REPOSITORY = "^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9]+([._-]+[a-z0-9]+)*)+$";
const MAX_NODES = 5_000;
const MAX_CONDITIONS = 32;

/** Returns the CustomResourceDefinition of pools. `repository` is the default of that field. */
export function poolDefinition(repository: string = DEFAULT.repository): KubeObject {
  const [group = "", version = ""] = POOLS.apiVersion.split("/");
  return {
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: `${POOLS.plural}.${group}` },
    spec: {
      group,
      scope: "Cluster",
      names: { kind: POOL_KIND, listKind: "PoolList", plural: POOLS.plural, singular: "pool" },
      versions: [{
        name: version,
        served: true,
        storage: true,
        subresources: { status: {} },
        additionalPrinterColumns: COLUMNS,
        schema: {
          openAPIV3Schema: {
            description: "Nodes that run the same release, and how they are upgraded.",
            ...object({
              apiVersion: text(""),
              kind: text(""),
              metadata: { type: "object" },
              spec: specSchema(repository),
              status: STATUS,
            }, ["spec"]),
          },
        },
      }],
    },
  };
}

const condition = (type: string, field: string) =>
  `.status.conditions[?(@.type=="${type}")].${field}`;
const COLUMNS = [
  column("Channel", ".spec.channel"),
  column("Target", ".status.targetVersion"),
  column("Size", ".status.size", "integer"),
  column("Up-To-Date", ".status.upToDate", "integer"),
  column("In-Progress", ".status.inProgress", "integer"),
  column("Ready", condition("Ready", "status")),
  column("Reason", condition("Ready", "reason")),
  { ...column("Message", condition("Ready", "message")), priority: 1 },
  column("Age", ".metadata.creationTimestamp", "date"),
];

function column(name: string, jsonPath: string, type = "string") {
  return { name, type, jsonPath };
}

const DEFAULT = poolSpec();

const specSchema = (repository: string): Schema => ({
  ...object({
    version: text("The release to run. May be older than the current one.", {
      pattern: VERSION,
      maxLength: 64,
    }),
    channel: text(
      "Use instead of version to follow the repository's newest tag. stable ignores " +
        "pre-releases, latest includes them. Nodes with a newer release are not changed.",
      { enum: CHANNELS },
    ),
    registry: text("Registry to query for the channel's tags. Default: the repository's host.", {
      pattern: "^https://[^/]+$",
      maxLength: 255,
    }),
    repository: text("Installer image without a tag.", {
      pattern: REPOSITORY,
      maxLength: 255,
      default: repository,
    }),
    nodeSelector: {
      description: "Selects the pool's nodes. Default: nodes whose " +
        "v1alpha1.upgrade.talos.dev/pool label is the pool's name.",
      ...object({
        matchLabels: { type: "object", additionalProperties: { type: "string" } },
        matchExpressions: list(object({
          key: text(""),
          operator: text("", { enum: ["In", "NotIn", "Exists", "DoesNotExist"] }),
          values: list({ type: "string" }),
        }, ["key", "operator"])),
      }),
    },
    concurrency: {
      description:
        "Maximum number of unavailable nodes. Includes nodes that are not Ready or are cordoned.",
      type: "integer",
      minimum: 1,
      maximum: 1_000,
      default: DEFAULT.concurrency,
    },
    window: {
      description: "When upgrades may start, in UTC. Upgrades in progress are allowed to finish.",
      ...object({
        days: list(text("", { enum: DAYS }), { maxItems: DAYS.length }),
        start: text("HH:MM", { pattern: "^([01][0-9]|2[0-3]):[0-5][0-9]$" }),
        duration: duration("Up to 24h."),
      }, ["start", "duration"]),
    },
    paused: {
      description: "Do not start new upgrades. Upgrades in progress are allowed to finish.",
      type: "boolean",
      default: DEFAULT.paused,
    },
    preserve: {
      description: "Keep the EPHEMERAL partition, including etcd's data.",
      type: "boolean",
      default: DEFAULT.preserve,
    },
    checkInterval: duration("How often to check the channel.", DEFAULT.checkInterval),
    timeout: duration("How long to wait for a node to become healthy again.", DEFAULT.timeout),
    waitFor: {
      description: "Conditions that must hold before each upgrade starts. The controller " +
        "manager's service account needs permission to list these objects.",
      ...list(
        object({
          apiVersion: text(""),
          kind: text("Any kind except Secret.", { maxLength: 63 }),
          namespace: text("Default: all namespaces."),
          name: text("Default: all objects."),
          expression: text(
            "A CEL expression that must be true for each object, which is available as the " +
              "variable object.",
          ),
        }, ["apiVersion", "kind", "expression"]),
        {
          maxItems: MAX_CONDITIONS,
          "x-kubernetes-validations": [
            { rule: "self.all(one, one.kind != 'Secret')", message: "Secrets cannot be used" },
          ],
        },
      ),
    },
    healthChecks: {
      description: "Conditions for a successful upgrade.",
      default: {},
      ...object({
        node: {
          description:
            "The node is Ready and schedulable, and its kubelet reports the new release.",
          type: "boolean",
          default: DEFAULT.healthChecks.node,
        },
        services: {
          description: "None of the node's services is unhealthy.",
          type: "boolean",
          default: DEFAULT.healthChecks.services,
        },
        workloads: {
          description:
            "Wait for the workloads that were ready before the upgrade to be ready again.",
          type: "boolean",
          default: DEFAULT.healthChecks.workloads,
        },
        settle: duration("How long all conditions must hold.", DEFAULT.healthChecks.settle),
      }),
    },
  }),
  "x-kubernetes-validations": [{
    rule: "has(self.version) != has(self.channel)",
    message: "set either version or channel",
  }],
});

const STATUS: Schema = object({
  observedGeneration: { type: "integer" },
  retry: text(""),
  targetVersion: text(""),
  checkedAt: time(),
  size: { type: "integer" },
  upToDate: { type: "integer" },
  inProgress: { type: "integer" },
  failed: { type: "integer" },
  nodes: list(
    object({
      name: text(""),
      address: text(""),
      version: text(""),
      image: text(""),
      phase: text("", { enum: PHASES }),
      reason: text("", { enum: FAILURES }),
      message: text(""),
      startedAt: time(),
      deadline: time(),
      finishedAt: time(),
      healthySince: time(),
      requests: { type: "integer" },
      before: object({
        version: text(""),
        slot: text(""),
        state: text(""),
        message: text(""),
        bootId: text(""),
      }),
    }, ["name", "phase"]),
    {
      "x-kubernetes-list-type": "map",
      "x-kubernetes-list-map-keys": ["name"],
      maxItems: MAX_NODES,
    },
  ),
  baseline: object({
    workloads: list(object({ id: text(""), revision: text(""), ready: { type: "integer" } })),
    problems: list(text("")),
  }),
  conditions: list(
    object({
      type: text(""),
      status: text("", { enum: ["True", "False", "Unknown"] }),
      reason: text(""),
      message: text(""),
      lastTransitionTime: time(),
      observedGeneration: { type: "integer" },
    }, ["type", "status"]),
    { "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"] },
  ),
});

function object(properties: Readonly<Record<string, Schema>>, required?: string[]): Schema {
  return { type: "object", properties, ...(required ? { required } : {}) };
}

function list(items: Schema, more: Schema = {}): Schema {
  return { type: "array", items, ...more };
}

function text(description: string, more: Schema = {}): Schema {
  return { type: "string", ...(description === "" ? {} : { description }), ...more };
}

function time(): Schema {
  return text("", { format: "date-time" });
}

function duration(description: string, fallback?: string): Schema {
  const set = fallback === undefined ? {} : { default: fallback };
  return text(description, { pattern: DURATION, maxLength: 32, ...set });
}
