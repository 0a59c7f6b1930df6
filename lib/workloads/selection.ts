/** Decides whether an object acts on the pods of a workload. */
import {
  type Labels,
  type LabelSelector,
  type Metadata,
  type PodSpec,
  selects,
  type Webhook,
} from "$lib/kube/mod.ts";
import type { PodTemplate } from "./workload.ts";

/** What other objects can select the pods of a workload by. */
export interface PodTraits {
  readonly namespace: string;
  readonly labels: Labels;
  /** The objects that the pods name, such as `configmap/settings`. */
  readonly references: readonly string[];
}

/** The fields by which the objects in `changes.ts` select pods. */
export interface SelectingObject {
  readonly metadata: Metadata;
  readonly webhooks?: readonly Webhook[];
  readonly spec?: { readonly podSelector?: LabelSelector };
}

const MAX_REFERENCES = 50;
const MAX_LABELS = 32;

/** Returns the traits of a pod, or of the pods that are created from a template. */
export function podTraits(namespace: string, { metadata, spec }: PodTemplate): PodTraits {
  const labels = Object.fromEntries(Object.entries(metadata?.labels ?? {}).slice(0, MAX_LABELS));
  return { namespace, labels, references: references(spec) };
}

export function references(spec: PodSpec = {}): string[] {
  const containers = [...spec.initContainers ?? [], ...spec.containers ?? []];
  const volumes = (spec.volumes ?? [])
    .flatMap((volume) => [volume, ...volume.projected?.sources ?? []]);
  const sources = containers.flatMap(({ envFrom = [] }) => envFrom);
  const values = containers.flatMap(({ env = [] }) => env).flatMap((one) => one.valueFrom ?? []);
  const named = (kind: string, ...names: (string | undefined)[][]) =>
    names.flat().flatMap((name) => name ? `${kind}/${name}` : []);
  const names = [
    ...named("priorityclass", [spec.priorityClassName]),
    ...named("runtimeclass", [spec.runtimeClassName]),
    ...named(
      "configmap",
      volumes.map(({ configMap }) => configMap?.name),
      sources.map(({ configMapRef }) => configMapRef?.name),
      values.map(({ configMapKeyRef }) => configMapKeyRef?.name),
    ),
    ...named(
      "secret",
      volumes.map(({ secret }) => secret?.secretName ?? secret?.name),
      sources.map(({ secretRef }) => secretRef?.name),
      values.map(({ secretKeyRef }) => secretKeyRef?.name),
      (spec.imagePullSecrets ?? []).map(({ name }) => name),
    ),
  ];
  return [...new Set(names)].slice(0, MAX_REFERENCES);
}

/** Whether the API server calls a webhook for a new pod. It ignores `matchConditions`. */
export function isCalledFor(webhook: Webhook, pods: PodTraits, namespaceLabels: Labels): boolean {
  const { rules = [], namespaceSelector = {}, objectSelector = {} } = webhook;
  const hasAny = (values: readonly string[] = [], ...wanted: string[]) =>
    wanted.some((value) => values.includes(value));
  const coversPods = rules.some(({ apiGroups, resources, operations }) =>
    hasAny(apiGroups, "", "*") && hasAny(resources, "pods", "*", "*/*") &&
    hasAny(operations, "CREATE", "*")
  );
  return coversPods && selects(namespaceSelector, namespaceLabels) &&
    selects(objectSelector, pods.labels);
}
