/** Finds out what the garbage collector would delete along with an object. */
import {
  type KubeCall,
  type KubeClient,
  type Metadata,
  pages,
  type ResourceType,
  TYPES,
} from "$lib/kube/mod.ts";

/** Pods, the objects that own pods, and those that a new workload or an operator can adopt. */
const ADOPTABLE_TYPES: readonly ResourceType[] = [
  TYPES.secrets,
  TYPES.configMaps,
  TYPES.pods,
  TYPES.replicaSets,
  TYPES.deployments,
  TYPES.statefulSets,
  TYPES.daemonSets,
  { apiVersion: "v1", plural: "replicationcontrollers", namespaced: true },
  { apiVersion: "apps/v1", plural: "controllerrevisions", namespaced: true },
  { apiVersion: "batch/v1", plural: "jobs", namespaced: true },
  { apiVersion: "batch/v1", plural: "cronjobs", namespaced: true },
];

/** An undo never deletes these, not even through their owners. */
const DATA_TYPES: readonly ResourceType[] = [
  TYPES.persistentVolumeClaims,
  TYPES.persistentVolumes,
  TYPES.namespaces,
  TYPES.nodes,
  { apiVersion: "apiextensions.k8s.io/v1", plural: "customresourcedefinitions", namespaced: false },
];

interface Dependent {
  readonly uid: string;
  readonly createdMs: number;
  readonly isProtected: boolean;
}

export class Dependents {
  readonly #byOwner = new Map<string, Dependent[]>();

  /** Reads the owner references of all objects of these types in the cluster. */
  static async read(kube: Pick<KubeClient, "listMetadata">, call: KubeCall): Promise<Dependents> {
    const dependents = new Dependents();
    for (const type of [...ADOPTABLE_TYPES, ...DATA_TYPES]) {
      const lists = pages((page) => kube.listMetadata(type, { namespace: "", ...page }, call));
      for await (const { items } of lists) {
        for (const { metadata } of items) dependents.add(metadata, DATA_TYPES.includes(type));
      }
    }
    return dependents;
  }

  /** @param isProtected whether the object must stay even if it's newer than its owner */
  add(metadata: Metadata, isProtected: boolean): void {
    const { uid = "", creationTimestamp = "", ownerReferences = [] } = metadata;
    const dependent = { uid, createdMs: Date.parse(creationTimestamp), isProtected };
    for (const { uid: owner = "" } of ownerReferences) {
      const siblings = this.#byOwner.get(owner) ?? [];
      siblings.push(dependent);
      this.#byOwner.set(owner, siblings);
    }
  }

  /** Whether deleting an object would also delete a protected object or an older one. */
  wouldLoseData({ uid = "", creationTimestamp = "" }: Metadata): boolean {
    const createdMs = Date.parse(creationTimestamp);
    // The loop also visits the entries that it adds.
    const owners = new Set([uid]);
    for (const owner of owners) {
      for (const dependent of this.#byOwner.get(owner) ?? []) {
        if (dependent.isProtected || dependent.createdMs < createdMs) return true;
        owners.add(dependent.uid);
      }
    }
    return false;
  }
}
