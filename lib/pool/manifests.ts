import type { KubeObject } from "$lib/kube/mod.ts";
import { poolDefinition, POOLS } from "./pool.ts";

/** Name of the deployment, its service account and its lease. */
export const CONTROLLER_MANAGER = "talos-controller-manager";
export const NAMESPACE = "talos-system";

/** The Secret with the credentials, and the path where it is mounted. */
export const CREDENTIALS = {
  secret: CONTROLLER_MANAGER,
  key: "talosconfig",
  directory: "/var/run/secrets/talos.dev",
  /** Optional PEM file with additional CAs for registries. */
  registryCa: "registry-ca.crt",
} as const;

/** Port of the program's startup and liveness probes. */
export const HEALTH_PORT = 8080;

/** User ID that no other program in the image uses. */
const USER = 65532;

export interface DeploymentOptions {
  readonly image: string;
  /** The installer of pools that name none, without a tag. */
  readonly repository?: string | undefined;
}

/**
 * Returns all objects that the program needs, in the order to apply them. The user creates the
 * Secret.
 */
export function managerManifests(options: DeploymentOptions): KubeObject[] {
  return [
    {
      apiVersion: "v1",
      kind: "Namespace",
      metadata: {
        name: NAMESPACE,
        labels: { "pod-security.kubernetes.io/enforce": "restricted" },
      },
    },
    poolDefinition(options.repository),
    {
      apiVersion: "v1",
      kind: "ServiceAccount",
      metadata: { name: CONTROLLER_MANAGER, namespace: NAMESPACE },
      automountServiceAccountToken: false,
    },
    ...rbacObjects(),
    deployment(options),
  ];
}

/** Returns the roles of the program, each with its binding. */
function rbacObjects(): KubeObject[] {
  const [group = ""] = POOLS.apiVersion.split("/");
  return [
    role("ClusterRole", undefined, [
      { apiGroups: [group], resources: [POOLS.plural], verbs: ["list", "watch"] },
      { apiGroups: [group], resources: [`${POOLS.plural}/status`], verbs: ["patch"] },
      { apiGroups: [""], resources: ["nodes"], verbs: ["list", "watch"] },
    ]),
    role("Role", NAMESPACE, [
      // RBAC cannot limit the creation of objects by name.
      { apiGroups: ["coordination.k8s.io"], resources: ["leases"], verbs: ["create"] },
      {
        apiGroups: ["coordination.k8s.io"],
        resources: ["leases"],
        resourceNames: [CONTROLLER_MANAGER],
        verbs: ["get", "patch"],
      },
    ]),
    // Events about cluster-scoped objects are stored in the namespace `default`.
    role("Role", "default", [{ apiGroups: [""], resources: ["events"], verbs: ["create"] }]),
  ].flatMap((one) => [one, binding(one)]);
}

function role(kind: string, namespace: string | undefined, rules: object[]): KubeObject {
  return {
    apiVersion: "rbac.authorization.k8s.io/v1",
    kind,
    metadata: { name: CONTROLLER_MANAGER, ...(namespace ? { namespace } : {}) },
    rules,
  };
}

function binding({ kind, metadata }: KubeObject): KubeObject {
  return {
    apiVersion: "rbac.authorization.k8s.io/v1",
    kind: `${kind}Binding`,
    metadata,
    roleRef: { apiGroup: "rbac.authorization.k8s.io", kind, name: CONTROLLER_MANAGER },
    subjects: [{ kind: "ServiceAccount", name: CONTROLLER_MANAGER, namespace: NAMESPACE }],
  };
}

function deployment({ image }: DeploymentOptions): KubeObject {
  const labels = { app: CONTROLLER_MANAGER };
  const name = CONTROLLER_MANAGER;
  const probe = { httpGet: { path: "/healthz", port: HEALTH_PORT }, timeoutSeconds: 10 };
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name, namespace: NAMESPACE, labels },
    spec: {
      replicas: 1,
      // A second instance would only wait for the lease.
      strategy: { type: "Recreate" },
      selector: { matchLabels: labels },
      template: {
        metadata: { labels },
        spec: {
          serviceAccountName: name,
          automountServiceAccountToken: true,
          priorityClassName: "system-cluster-critical",
          // Its Secret gives access to all nodes. A worker could read the Secret if the pod ran
          // there.
          affinity: {
            nodeAffinity: {
              requiredDuringSchedulingIgnoredDuringExecution: {
                nodeSelectorTerms: ["control-plane", "master"].map((role) => ({
                  matchExpressions: [{
                    key: `node-role.kubernetes.io/${role}`,
                    operator: "Exists",
                  }],
                })),
              },
            },
          },
          tolerations: ["control-plane", "master"].map((role) => (
            { key: `node-role.kubernetes.io/${role}`, operator: "Exists", effect: "NoSchedule" }
          )),
          securityContext: {
            runAsNonRoot: true,
            runAsUser: USER,
            runAsGroup: USER,
            fsGroup: USER,
            seccompProfile: { type: "RuntimeDefault" },
          },
          containers: [{
            name,
            image,
            securityContext: {
              allowPrivilegeEscalation: false,
              readOnlyRootFilesystem: true,
              capabilities: { drop: ["ALL"] },
            },
            resources: {
              requests: { cpu: "20m", memory: "96Mi" },
              limits: { cpu: "1", memory: "256Mi" },
            },
            // On an emulated node the runtime may need a minute to start.
            startupProbe: { ...probe, periodSeconds: 5, failureThreshold: 60 },
            livenessProbe: { ...probe, periodSeconds: 30, failureThreshold: 4 },
            env: [{ name: "POD_NAME", valueFrom: { fieldRef: { fieldPath: "metadata.name" } } }],
            volumeMounts: [
              { name: "credentials", mountPath: CREDENTIALS.directory, readOnly: true },
            ],
          }],
          volumes: [{
            name: "credentials",
            secret: { secretName: CREDENTIALS.secret, defaultMode: 0o440 },
          }],
        },
      },
    },
  };
}
