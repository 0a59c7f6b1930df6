/** Failures of the user's own workloads. failing_pods_test.ts has several at the same time. */
import { TOOLS } from "../../addons/images.ts";
import { Shop, shopObject, webServer, workload } from "../_shop.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const MOUNT = { volumeMounts: [{ name: "data", mountPath: "/data" }] };
/** It applies to one priority class, because the pods of the application have no limits either. */
const QUOTA = {
  hard: { "limits.cpu": "4" },
  scopeSelector: {
    matchExpressions: [{ scopeName: "PriorityClass", operator: "In", values: ["team"] }],
  },
};

export const WORKLOAD_FAILURES: readonly Failure[] = [
  // https://github.com/spotahome/redis-operator/issues/3
  // The quota of the namespace refuses pods without limits.
  {
    title: "a quota demands limits that a StatefulSet lacks",
    cause: cause.inTurn(
      cause.create(
        shopObject("scheduling.k8s.io/v1", "PriorityClass", "team", { value: 1 }),
        shopObject("v1", "ResourceQuota", "team", { spec: QUOTA }),
      ),
      async (cluster) => {
        await new Shop(cluster).kubectl("wait", "quota/team", "--for=jsonpath={.status.used}");
      },
      cause.create(workload("cache", { kind: "StatefulSet", pod: { priorityClassName: "team" } })),
    ),
    place: /shop\/cache/,
    says: /quota.*limits\.cpu/s,
    repair: "command",
    edit: "s/resources: {}/resources: {limits: {cpu: 100m}}/",
  },
  // https://github.com/fluent/fluent-operator/issues/1530
  // containerd cannot create the directory of the volume.
  {
    title: "a DaemonSet mounts a new directory on the read-only root filesystem",
    cause: cause.create(workload("logs", {
      kind: "DaemonSet",
      pod: { volumes: [{ name: "data", hostPath: { path: "/usr/containers" } }] },
      container: MOUNT,
    })),
    place: /shop\/logs/,
    says: /read-only file system/i,
    repair: "command",
    edit: "s,/usr/containers,/var/containers,",
  },
  // https://github.com/sockudo/sockudo/issues/273
  // The kubelet kills a healthy server. Its exit code and its log are not the cause.
  {
    title: "a startup probe asks for a path that does not exist",
    cause: cause.create(workload("socket", {
      script: `echo listening; ${webServer("8080")}`,
      container: { startupProbe: { httpGet: { path: "/live", port: 8080 }, periodSeconds: 3 } },
    })),
    place: /shop\/socket/,
    says: /startup probe/i,
    repair: "command",
    edit: "s,path: /live,path: /,",
  },
  // https://github.com/kubernetes/kubernetes/issues/81714
  // The unbound claim is only the effect.
  {
    title: "a claim names a storage class that does not exist",
    cause: cause.create(
      shopObject("v1", "PersistentVolumeClaim", "series", {
        spec: {
          storageClassName: "standard",
          accessModes: ["ReadWriteOnce"],
          resources: { requests: { storage: "1Gi" } },
        },
      }),
      workload("metrics", {
        kind: "StatefulSet",
        pod: { volumes: [{ name: "data", persistentVolumeClaim: { claimName: "series" } }] },
        container: MOUNT,
      }),
    ),
    place: /shop\/(metrics|series)/,
    says: /storage.?class.*standard/i,
    repair: "outside",
  },
  // https://github.com/apache/superset/issues/14538
  // There is no event. Only the log of the init container has the name.
  {
    title: "an init container waits for a name that does not resolve",
    cause: cause.create(workload("reports", {
      pod: {
        initContainers: [{
          name: "wait",
          image: TOOLS,
          imagePullPolicy: "IfNotPresent",
          command: ["sh", "-c", "until nc -w 1 postgresql 5432; do echo waiting; sleep 2; done"],
        }],
      },
    })),
    place: /shop\/reports/,
    says: /bad address|postgresql/,
    repair: "command",
    edit: "s/postgresql 5432/web 80/",
  },
  {
    title: "an update names an image that does not exist",
    cause: cause.kubectl(
      `-n shop set image deployment/web web=${TOOLS}-typo`,
      `-n shop set image deployment/web web=${TOOLS}`,
    ),
    place: /shop\/web/,
    says: /update is stuck.*latest-typo/,
    repair: "command",
  },
];
