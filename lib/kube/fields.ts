/** Field selections that several readers share. A field that isn't selected reads as undefined. */
import type { Fields } from "./limits.ts";

type FieldMap = Exclude<Fields, true>;

export const NAME_FIELDS = { name: true, namespace: true } as const;

/** The metadata that identifies an object and says how old it is. */
export const IDENTITY_FIELDS = {
  ...NAME_FIELDS,
  uid: true,
  generation: true,
  creationTimestamp: true,
  deletionTimestamp: true,
} as const;

/** The metadata that `ownerOf()` reads, and the labels and annotations that Kubernetes sets. */
export const POD_METADATA_FIELDS = {
  ...IDENTITY_FIELDS,
  ownerReferences: { kind: true, name: true },
  labels: { "pod-template-hash": true, "controller-revision-hash": true, "k8s-app": true },
  annotations: { "kubernetes.io/config.mirror": true, "kubernetes.io/config.hash": true },
} as const;

const CONTAINER_STATUS_FIELDS = {
  name: true,
  image: true,
  ready: true,
  containerID: true,
  restartCount: true,
  state: true,
  lastState: true,
} as const;

const POD_STATUS_FIELDS = {
  phase: true,
  reason: true,
  message: true,
  startTime: true,
  podIP: true,
  conditions: { type: true, status: true, message: true, lastTransitionTime: true },
  initContainerStatuses: CONTAINER_STATUS_FIELDS,
  containerStatuses: CONTAINER_STATUS_FIELDS,
} as const;

/** Selects the pod fields that `pod_status.ts` interprets, plus more of the spec and metadata. */
export function podFields(spec: FieldMap = {}, metadata: FieldMap = {}): Fields {
  return {
    metadata: { ...POD_METADATA_FIELDS, ...metadata },
    spec: { nodeName: true, ...spec },
    status: POD_STATUS_FIELDS,
  };
}

/** The fields that show which version of a system component a pod runs, and whether it works. */
export const COMPONENT_POD_FIELDS: Fields = podFields({
  containers: { name: true, image: true, command: true, args: true },
});

/** The fields of `Endpoints`, without the pod reference that each address has. */
export const ENDPOINTS_FIELDS = {
  subsets: {
    ports: true,
    addresses: { ip: true, nodeName: true },
    notReadyAddresses: { ip: true },
  },
} as const;

/** The fields of `KubeNode`, without the long lists of images and field managers. */
export const NODE_FIELDS = {
  metadata: { ...IDENTITY_FIELDS, resourceVersion: true, labels: true, annotations: true },
  spec: true,
  status: {
    addresses: true,
    allocatable: true,
    conditions: true,
    daemonEndpoints: true,
    nodeInfo: true,
  },
} as const;
