/** Workload of a test cluster: two pods behind a Service, and a third one that calls them. */
import { AGNHOST, type ClusterUsers } from "./kubernetes.ts";

const PORT = 8080;
const LABELS = { app: "web" };
const CONTAINER = {
  name: "agnhost",
  image: AGNHOST,
  args: ["netexec", `--http-port=${PORT}`],
  readinessProbe: {
    httpGet: { path: "/healthz", port: PORT },
    periodSeconds: 2,
    timeoutSeconds: 10,
  },
};

/** The objects, all in the namespace `default`. */
export const WORKLOAD = [
  {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "web" },
    spec: {
      replicas: 2,
      selector: { matchLabels: LABELS },
      template: { metadata: { labels: LABELS }, spec: { containers: [CONTAINER] } },
    },
  },
  {
    apiVersion: "v1",
    kind: "Service",
    metadata: { name: "web" },
    spec: { selector: LABELS, ports: [{ port: 80, targetPort: PORT }] },
  },
  {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "client" },
    spec: { containers: [CONTAINER] },
  },
] as const;

/** Namespace for pods that may use files of the node. */
const SYSTEM = "kube-system";

/**
 * Returns a pod, its volumes and claims. It has three mounts, each at `/<name>`: a volume on
 * the disk `volume`, one from the NFS server at this port of the host, and the node's CNI
 * plugin directory.
 */
export function volumeObjects(nfsPort: number): readonly unknown[] {
  const sources = {
    ext4: {
      local: { path: "/dev/disk/by-id/virtio-volume", fsType: "ext4" },
      nodeAffinity: {
        required: {
          nodeSelectorTerms: [{
            matchExpressions: [{ key: "kubernetes.io/hostname", operator: "Exists" }],
          }],
        },
      },
    },
    nfs: {
      nfs: { server: "10.0.2.2", path: "/volume" },
      mountOptions: [
        ...["nfsvers=3", "tcp", "nolock", "mountproto=tcp"],
        ...[`port=${nfsPort}`, `mountport=${nfsPort}`],
      ],
    },
  };
  const size = { storage: "100Mi" };
  const access = { accessModes: ["ReadWriteOnce"], storageClassName: "" };
  const names = Object.keys(sources);
  return [
    ...Object.entries(sources).flatMap(([name, source]) => [
      {
        apiVersion: "v1",
        kind: "PersistentVolume",
        metadata: { name },
        spec: { ...access, capacity: size, ...source },
      },
      {
        apiVersion: "v1",
        kind: "PersistentVolumeClaim",
        metadata: { name, namespace: SYSTEM },
        spec: { ...access, volumeName: name, resources: { requests: size } },
      },
    ]),
    {
      apiVersion: "v1",
      kind: "Pod",
      metadata: { name: "volumes", namespace: SYSTEM },
      spec: {
        containers: [{
          name: "agnhost",
          image: AGNHOST,
          args: ["pause"],
          volumeMounts: [...names, "plugins"].map((name) => ({ name, mountPath: `/${name}` })),
        }],
        volumes: [
          ...names.map((name) => ({ name, persistentVolumeClaim: { claimName: name } })),
          { name: "plugins", hostPath: { path: "/opt/cni/bin" } },
        ],
      },
    },
  ];
}

/** Runs agnhost's mount test in the pod `volumes` and returns its output. */
export function testMounts(
  { kubectl }: Pick<ClusterUsers, "kubectl">,
  ...flags: readonly string[]
): Promise<string> {
  const program = ["--", "/agnhost", "mounttest", ...flags];
  return kubectl.print(["exec", "-n", SYSTEM, "volumes", ...program]);
}

/**
 * Sends ten requests to `host` from the pod `client`. Returns the names of the pods that responded.
 */
export async function respondingPods(
  { kubectl }: Pick<ClusterUsers, "kubectl">,
  host: string,
): Promise<string[]> {
  const query = new URLSearchParams({
    host,
    port: "80",
    protocol: "http",
    request: "hostname",
    tries: "10",
  });
  const path = `/api/v1/namespaces/default/pods/client:${PORT}/proxy/dial?${query}`;
  const { responses = [], errors = [] } = JSON.parse(await kubectl.print(["get", "--raw", path]));
  if (errors.length > 0) throw new Error(`Cannot reach ${host}: ${errors.join("; ")}`);
  return [...new Set<string>(responses)];
}

/** Waits until all pods of the workload are ready. */
export async function untilWorkloadReady(
  { kubectl, until }: Pick<ClusterUsers, "kubectl" | "until">,
): Promise<void> {
  await until(async () => {
    await kubectl.print(["rollout", "status", "deployment/web", "--timeout=30s"]);
    await kubectl.print(["wait", "pod/client", "--for=condition=Ready", "--timeout=30s"]);
  });
}

/** Returns the container IDs by pod UID. A restarted container has a new ID. */
export async function containersOf(
  { kubectl }: Pick<ClusterUsers, "kubectl">,
): Promise<Record<string, string[]>> {
  const { items } = await kubectl.get("-n", "default", "pods");
  // deno-lint-ignore no-explicit-any
  return Object.fromEntries(items.map(({ metadata, status }: any) => [
    metadata.uid,
    // deno-lint-ignore no-explicit-any
    status.containerStatuses.map(({ containerID }: any) => containerID),
  ]));
}
