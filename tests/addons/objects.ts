/** Parts that the manifests of add-ons have in common. */

const RBAC = "rbac.authorization.k8s.io";

export interface Metadata {
  readonly name: string;
  readonly namespace: string;
}

export const READ = ["get", "list", "watch"];

export function privilegedNamespace(name: string): object {
  const labels = { "pod-security.kubernetes.io/enforce": "privileged" };
  return { apiVersion: "v1", kind: "Namespace", metadata: { name, labels } };
}

/** Returns a rule of a role. By default, it allows everything. */
export function rule(group: string, resources: string[], verbs = ["*"]): object {
  return { apiGroups: [group], resources, verbs };
}

/** Returns a ServiceAccount with the name of its namespace, and its rights in the whole cluster. */
export function account(name: string, rules: readonly object[]): object[] {
  return [
    { apiVersion: "v1", kind: "ServiceAccount", metadata: { name, namespace: name } },
    { apiVersion: `${RBAC}/v1`, kind: "ClusterRole", metadata: { name }, rules },
    {
      apiVersion: `${RBAC}/v1`,
      kind: "ClusterRoleBinding",
      metadata: { name },
      roleRef: { apiGroup: RBAC, kind: "ClusterRole", name },
      subjects: [{ kind: "ServiceAccount", name, namespace: name }],
    },
  ];
}

/** Returns a workload whose pods have the label `app` with its name. `more` extends its spec. */
export function appWorkload(kind: string, metadata: Metadata, pod: object, more = {}): object {
  const labels = { app: metadata.name };
  const template = { metadata: { labels }, spec: pod };
  const spec = { selector: { matchLabels: labels }, template, ...more };
  return { apiVersion: "apps/v1", kind, metadata, spec };
}

/** Returns a variable of the environment with the value of a field of the pod. */
export function fromField(name: string, fieldPath: string): object {
  return { name, valueFrom: { fieldRef: { fieldPath } } };
}
