/** Objects with each field that we read, and their copies with one hostile value each. */

const TIME = "2026-01-02T03:00:00Z";
const condition = (type: string, status: string) => (
  { type, status, reason: "Reason", message: "message", lastTransitionTime: TIME }
);
const exit = { exitCode: 1, reason: "Error", message: "connection refused", finishedAt: TIME };
const probe = { periodSeconds: 1, timeoutSeconds: 1, failureThreshold: 1 };
const requirement = { key: "zone", operator: "NotIn", values: ["b"] };
const selector = { matchLabels: { app: "web" }, matchExpressions: [requirement] };
const metadata = (name: string) => (
  { name, namespace: "evil", uid: name, creationTimestamp: TIME, annotations: { a: "b" } }
);

const POD_SPEC = {
  nodeName: "w1",
  priority: 0,
  dnsPolicy: "ClusterFirst",
  nodeSelector: { zone: "a" },
  tolerations: [{ key: "taint", operator: "Equal", value: "a", effect: "NoExecute" }],
  initContainers: [{ name: "sidecar", restartPolicy: "Always" }],
  containers: [{
    name: "web",
    image: "web",
    args: ["a"],
    ports: [{ hostPort: 80, hostIP: "10.0.0.1", protocol: "TCP" }],
    readinessProbe: probe,
    resources: { requests: { cpu: "1" } },
  }],
  volumes: [{ persistentVolumeClaim: { claimName: "data" } }],
  affinity: {
    podAntiAffinity: {
      requiredDuringSchedulingIgnoredDuringExecution: [
        { topologyKey: "zone", labelSelector: selector },
      ],
    },
    nodeAffinity: {
      requiredDuringSchedulingIgnoredDuringExecution: {
        nodeSelectorTerms: [{ matchExpressions: [requirement] }],
      },
    },
  },
};

const LABELS = { "app": "web", "pod-template-hash": "abc", "controller-revision-hash": "1" };

/** One object of each kind that a tenant or a kubelet writes, by the plural of the kind. */
export const SAMPLES = {
  pods: {
    metadata: {
      ...metadata("web-abc-1"),
      generation: 1,
      labels: LABELS,
      ownerReferences: [{ kind: "ReplicaSet", name: "web-abc" }],
    },
    spec: POD_SPEC,
    status: {
      phase: "Running",
      reason: "",
      message: "",
      hostIP: "10.0.0.1",
      conditions: [condition("Ready", "False")],
      containerStatuses: [{
        name: "web",
        image: "web",
        containerID: "containerd://1",
        restartCount: 1,
        state: { waiting: { reason: "CrashLoopBackOff", message: "back-off" } },
        lastState: { terminated: exit },
      }],
    },
  },
  deployments: {
    metadata: metadata("web"),
    spec: { replicas: 2, selector, template: { metadata: { labels: LABELS }, spec: POD_SPEC } },
    status: { readyReplicas: 1, conditions: [condition("ReplicaFailure", "True")] },
  },
  events: {
    metadata: metadata("event"),
    involvedObject: { kind: "Pod", uid: "web-abc-1", name: "web-abc-1" },
    reason: "Unhealthy",
    count: 2,
    message: "dial db.evil.svc:80: connection refused",
    lastTimestamp: TIME,
  },
  services: {
    metadata: metadata("db"),
    spec: {
      clusterIP: "10.96.0.9",
      ports: [{ port: 80, nodePort: 30080 }],
      selector: { app: "db" },
    },
  },
  endpointslices: {
    metadata: {
      ...metadata("db-1"),
      generation: 2,
      labels: { "kubernetes.io/service-name": "db" },
    },
    ports: [{ port: 80, protocol: "TCP" }],
    endpoints: [{ addresses: ["10.244.0.1"], conditions: { ready: false } }],
  },
  jobs: {
    metadata: {
      ...metadata("backup-1"),
      ownerReferences: [{
        apiVersion: "batch/v1",
        kind: "CronJob",
        name: "backup",
        controller: true,
      }],
    },
    status: { conditions: [condition("Failed", "True")] },
  },
  persistentvolumeclaims: {
    metadata: metadata("data"),
    spec: { storageClassName: "local" },
    status: { phase: "Pending" },
  },
  networkpolicies: {
    metadata: {
      ...metadata("policy"),
      managedFields: [{ manager: "a", time: new Date().toISOString() }],
    },
    spec: { podSelector: selector, policyTypes: ["Ingress", "Egress"] },
  },
  namespaces: {
    metadata: { name: "gone", deletionTimestamp: TIME },
    status: {
      conditions: ["NamespaceContentRemaining", "NamespaceFinalizersRemaining"]
        .map((type) => ({ type, message: "remaining: a.example/b in 1 resource instances" })),
    },
  },
  nodes: {
    metadata: {
      name: "w1",
      creationTimestamp: TIME,
      labels: { zone: "a" },
      annotations: { "talos.dev/taint-request": '{"key":"value:NoSchedule"}' },
    },
    spec: { podCIDRs: ["10.244.1.0/24"], taints: [{ key: "a", value: "b", effect: "NoSchedule" }] },
    status: {
      addresses: [{ type: "InternalIP", address: "10.0.0.1" }],
      conditions: [condition("Ready", "True")],
      allocatable: { pods: "110", cpu: "2" },
      nodeInfo: { kubeletVersion: "v1.37.0", osImage: "Talos" },
    },
  },
} as const;

const MB = 1_000_000;

/** Each is slow or fatal for some pattern, parser or encoder. */
const TEXTS: readonly string[] = [
  `${"a".repeat(MB)}-`,
  "[".repeat(MB + 1),
  "1".repeat(MB),
  'a" \n'.repeat(MB / 4),
];
const TIMES: readonly string[] = ["0001-01-01T00:00:00Z", "9999-12-31T23:59:59Z"];
const NUMBERS: readonly number[] = [-(2 ** 31), 2 ** 31 - 1];
/** The fields with keys of the writer's choice. */
const MAPS = /^(labels|annotations|matchLabels|nodeSelector|allocatable|requests)$/;
/** The API server checks these, and so gives them no hostile value. */
const CHECKED = /^\.(metadata\.(namespace|uid|creationTimestamp)|spec\.podCIDRs\.0)$/;

export interface Variant {
  /** Such as `.spec.nodeName, shape 2`. */
  readonly title: string;
  readonly object: unknown;
}

/** Yields copies of a value, in each of which one part is hostile. */
export function* variantsOf(value: unknown, path = ""): Generator<Variant> {
  if (CHECKED.test(path)) return;
  for (const [shape, object] of hostileValues(value, path).entries()) {
    yield { title: `${path}, shape ${shape}`, object };
  }
  if (typeof value !== "object" || value === null) return;
  for (const [key, child] of Object.entries(value)) {
    for (const { title, object } of variantsOf(child, `${path}.${key}`)) {
      const copy = Array.isArray(value)
        ? value.with(Number(key), object)
        : { ...value, [key]: object };
      yield { title, object: copy };
    }
  }
}

function hostileValues(value: unknown, path: string): readonly unknown[] {
  if (typeof value === "string") return value === TIME ? TIMES : TEXTS;
  if (typeof value === "number") return NUMBERS;
  if (Array.isArray(value)) {
    return [Array(Math.ceil(MB / JSON.stringify(value[0]).length)).fill(value[0])];
  }
  if (!MAPS.test(path.split(".").at(-1)!)) return [];
  return [Object.fromEntries(Array.from({ length: MB / 12 }, (_, at) => [`k${at}`, "v"]))];
}
