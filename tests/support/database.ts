/**
 * A database with one copy and a disruption budget, and a critical pod that stands for its storage.
 * Both record their starts and stops in files on the node.
 */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import type { Kubectl } from "./kubectl.ts";

/** Pods in this namespace may use files of the node. */
const NAMESPACE = "kube-system";
/** Where the data disk is mounted. */
export const DATA_DISK = "/var/mnt/data";

/** The volumes of the database. The kubelet checks their types, and creates the `subPath`. */
const VOLUMES = [
  { name: "opt", path: "/opt/local-path-provisioner/pvc-1" },
  { name: "var", path: "/var/lib/database" },
  { name: "disk", path: `${DATA_DISK}/pvc-2`, subPath: "database" },
];
const ORDER = { name: "order", path: "/var/lib/stop-order", subPath: undefined };

/**
 * By default, Kubernetes evicts pods from a node that is not ready for five minutes. An emulated
 * machine can take longer to reboot, and an eviction would count as another stop.
 */
const TOLERATIONS = ["not-ready", "unreachable"]
  .map((name) => ({ key: `node.kubernetes.io/${name}`, operator: "Exists", effect: "NoExecute" }));

/**
 * Returns a container that runs `onStart`, and `onStop` after SIGTERM. Flannel's image has a shell.
 */
function container(name: string, onStart: string, onStop: string, volumes = VOLUMES.slice(0, 0)) {
  const script = `trap '${onStop}; exit' TERM; ${onStart}; sleep 86400 & wait`;
  return {
    name,
    image: IMAGES.flannel,
    command: ["sh", "-c", script],
    volumeMounts: [ORDER, ...volumes]
      .map(({ name, subPath }) => ({ name, subPath, mountPath: `/${name}-volume` })),
  };
}

/** Returns the objects for the node with this name. */
export function databaseObjects(node: string): readonly unknown[] {
  const record = (text: string) => `echo ${text} >> /order-volume/log`;
  const write = (text: string) =>
    VOLUMES.map(({ name }) => `echo ${text} >> /${name}-volume/log`).join("; ");
  const podSpec = (volumes: typeof VOLUMES) => ({
    hostNetwork: true,
    nodeSelector: { "kubernetes.io/hostname": node },
    terminationGracePeriodSeconds: 600,
    tolerations: TOLERATIONS,
    volumes: [ORDER, ...volumes]
      .map(({ name, path }) => ({ name, hostPath: { path, type: "DirectoryOrCreate" } })),
  });
  const labels = { app: "database" };
  const metadata = { name: "database", namespace: NAMESPACE };
  const onStop = `sleep 3; ${write("stop")}; ${record("database")}`;
  const findSubPath = "while read -r _ target _; do case $target in */volume-subpaths/*) " +
    `${record("still-mounted")};; esac; done < /proc/1/mounts`;
  return [{
    apiVersion: "apps/v1",
    kind: "StatefulSet",
    metadata,
    spec: {
      selector: { matchLabels: labels },
      template: {
        metadata: { labels },
        spec: {
          ...podSpec(VOLUMES),
          initContainers: [
            { ...container("sidecar", ":", record("sidecar")), restartPolicy: "Always" },
          ],
          containers: [{
            ...container("database", write("start"), onStop, VOLUMES),
            lifecycle: { preStop: { exec: { command: ["sh", "-c", record("preStop")] } } },
          }],
        },
      },
    },
  }, {
    apiVersion: "policy/v1",
    kind: "PodDisruptionBudget",
    metadata,
    spec: { minAvailable: 1, selector: { matchLabels: labels } },
  }, {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "storage", namespace: NAMESPACE },
    spec: {
      ...podSpec([]),
      hostPID: true,
      priorityClassName: "system-node-critical",
      containers: [container("storage", ":", `${findSubPath}; ${record("storage")}`)],
    },
  }];
}

/**
 * Checks that the database runs, has stopped `stops` times in the right order, and has all that it
 * ever wrote in each volume.
 *
 * @param read returns the content of a file of the node
 */
export async function assertDatabase(
  { kubectl, read }: { readonly kubectl: Kubectl; read(path: string): Promise<string> },
  stops: number,
): Promise<void> {
  for (const { path, subPath = "." } of VOLUMES) {
    const log = await read(`${path}/${subPath}/log`.replace("/./", "/"));
    assert.equal(log, `${"start\nstop\n".repeat(stops)}start\n`, path);
  }
  if (stops > 0) {
    const order = "preStop\ndatabase\nsidecar\nstorage\n";
    assert.equal(await read(`${ORDER.path}/log`), order.repeat(stops));
  }
  // The status of a pod is out of date after a reboot, but `exec` needs a running container.
  for (const pod of ["database-0", "storage"]) {
    await kubectl.print(["exec", "-n", NAMESPACE, pod, "--", "sh", "-c", ":"]);
  }
}
