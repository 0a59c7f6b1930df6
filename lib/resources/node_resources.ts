import type { State } from "$lib/cosi/mod.ts";
import { COMPUTED_DEFINITIONS } from "./computed.ts";
import { CONFIG_DEFINITIONS } from "./config.ts";
import {
  aliasesOf,
  define,
  type Definition,
  definitionId,
  displayType,
  type PrintColumn,
} from "./definition.ts";
import { KUBERNETES_DEFINITIONS } from "./kubernetes.ts";
import { NETWORK_DEFINITIONS } from "./network.ts";
import { ProblemResource } from "./problems.ts";
import { RUNTIME_DEFINITIONS } from "./v1alpha1.ts";

export interface NamespaceSpec {
  readonly description: string;
}

/** The namespaces as resources. */
export const Namespace = define<NamespaceSpec>({
  type: "Namespaces.meta.cosi.dev",
  namespace: "meta",
  aliases: ["ns"],
});

/** The namespaces of a node by name. */
export const NAMESPACES: Readonly<Record<string, NamespaceSpec>> = {
  meta: { description: "The available resource types and namespaces." },
  runtime: { description: "The current state of this machine and its services." },
  config: { description: "This machine's configuration." },
  controlplane: { description: "Static pods and manifests for the control plane." },
  extras: { description: "Additional Kubernetes manifests." },
  network: { description: "Networking resources." },
  cluster: { description: "The cluster and its members." },
  k8s: { description: "This node's Kubernetes state." },
  etcd: { description: "This node's etcd membership." },
  hardware: { description: "This machine's hardware." },
  kubespan: { description: "Always empty: this system has no KubeSpan." },
  secrets: { description: "Keys, certificates and tokens." },
};

/** The description of a kind of resources in the API. */
export interface ResourceDefinitionSpec {
  readonly type: string;
  readonly displayType: string;
  readonly aliases: readonly string[];
  readonly printColumns: readonly PrintColumn[];
  readonly defaultNamespace: string;
}

/** The kinds as resources. The ID is the type in lower case. */
export const ResourceDefinition = define<ResourceDefinitionSpec>({
  type: "ResourceDefinitions.meta.cosi.dev",
  namespace: "meta",
});

export function definitionSpec(definition: Definition): ResourceDefinitionSpec {
  return {
    type: definition.type,
    displayType: displayType(definition),
    aliases: aliasesOf(definition),
    printColumns: definition.printColumns,
    defaultNamespace: definition.namespace,
  };
}

/** All kinds of resources on a node. */
export const NODE_DEFINITIONS: readonly Definition[] = [
  Namespace,
  ResourceDefinition,
  ...RUNTIME_DEFINITIONS,
  ProblemResource,
  ...CONFIG_DEFINITIONS,
  ...KUBERNETES_DEFINITIONS,
  ...NETWORK_DEFINITIONS,
  ...COMPUTED_DEFINITIONS,
];

export function nodeCatalog(): Catalog {
  return new Catalog(NODE_DEFINITIONS);
}

/** The result of resolving a name: one kind, none, or several. */
export type Resolution =
  | { readonly kind: "found"; readonly definition: Definition }
  | { readonly kind: "unknown" }
  | { readonly kind: "ambiguous"; readonly types: readonly string[] };

/** The kinds and namespaces of a node. */
export class Catalog {
  readonly definitions: readonly Definition[];
  readonly #names = new Map<string, Set<Definition>>();

  /** @throws {Error} when a type is defined twice or its namespace is unknown */
  constructor(
    definitions: readonly Definition[],
    readonly namespaces: Readonly<Record<string, { readonly description: string }>> = NAMESPACES,
  ) {
    this.definitions = [...definitions].sort((a, b) => definitionId(a) < definitionId(b) ? -1 : 1);
    for (const definition of this.definitions) this.#add(definition);
  }

  /** Finds the kind with this type or alias, ignoring case. */
  resolve(name: string): Resolution {
    const [definition, ...others] = this.#names.get(name.toLowerCase()) ?? [];
    if (!definition) return { kind: "unknown" };
    if (others.length === 0) return { kind: "found", definition };
    return { kind: "ambiguous", types: [definition, ...others].map(({ type }) => type) };
  }

  /** Returns the sorted names that match several kinds. */
  ambiguous(): string[] {
    return [...this.#names].filter(([, known]) => known.size > 1).map(([name]) => name).sort();
  }

  hasNamespace(name: string): boolean {
    return Object.hasOwn(this.namespaces, name);
  }

  /** Creates the resources that describe the kinds and namespaces. */
  async publish(state: State): Promise<void> {
    for (const [name, spec] of Object.entries(this.namespaces)) {
      await state.create(Namespace, name, spec);
    }
    for (const definition of this.definitions) {
      await state.create(ResourceDefinition, definitionId(definition), definitionSpec(definition));
    }
  }

  #add(definition: Definition): void {
    const { type, namespace } = definition;
    const id = definitionId(definition);
    if (!this.hasNamespace(namespace)) {
      throw new Error(`Cannot add resource "${type}": unknown namespace "${namespace}"`);
    }
    if (this.#names.has(id)) throw new Error(`Cannot add resource "${type}": it already exists`);
    for (const name of [id, ...aliasesOf(definition).map((alias) => alias.toLowerCase())]) {
      const known = this.#names.get(name) ?? new Set();
      this.#names.set(name, known.add(definition));
    }
  }
}
