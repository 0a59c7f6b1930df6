/** The resources of a node with the names, namespaces and specs of Talos 1.12. */
import {
  isTombstone,
  type Kind,
  MemoryState,
  type Resource,
  type StateReader,
  tombstone,
} from "$lib/cosi/mod.ts";
import {
  Catalog,
  define,
  type Definition,
  definitionId,
  definitionSpec,
  Namespace,
  PlatformMetadata,
  printColumns,
  ResourceDefinition,
} from "$lib/resources/mod.ts";
import { ComputedKinds, type Source } from "../computed.ts";
import type { ApiResources } from "../resources.ts";
import { BLOCK_TYPES } from "./block.ts";
import { encode, enumeration, message, numbered, yamlData } from "./fields.ts";
import { HARDWARE_TYPES } from "./hardware.ts";
import { KUBERNETES_TYPES } from "./kubernetes.ts";
import { NETWORK_TYPES } from "./network.ts";
import { RUNTIME_TYPES } from "./runtime.ts";
import { SECRET_TYPES } from "./secrets.ts";
import type { Talos1Type, TypeSources, View } from "./type.ts";

/** The types of features that this system lacks, by namespace. They are always empty. */
const LACKING = {
  kubespan: ["Endpoints", "Identities", "PeerSpecs", "PeerStatuses"].map((name) =>
    `KubeSpan${name}.kubespan`
  ),
  config: [
    "KubeSpanConfigs.kubespan",
    ...["Configs", "Statuses", "Tunnels"].map((name) => `Siderolink${name}.siderolink`),
  ],
  network: ["DNSResolveCaches.net", "DNSUpstreams.net", "EthernetSpecs.net"],
  runtime: ["EventSinkConfigs.runtime", "UniqueMachineTokens.runtime", "OOMActions"],
};

/** The types that Talos has, too. */
export const TALOS1_TYPES: readonly Talos1Type[] = [
  { type: Namespace.type, fields: { description: 1 } },
  {
    type: ResourceDefinition.type,
    fields: {
      ...numbered(1, "type displayType defaultNamespace aliases allAliases"),
      printColumns: [6, message({ name: 1, jsonPath: 2 })],
      sensitivity: [7, enumeration({ sensitive: 1 })],
    },
    specs: ({ catalog }) =>
      Object.fromEntries(
        definitions(catalog).map((one) => {
          const spec = definitionSpec(one);
          const sensitivity = one.sensitive ? "sensitive" : undefined;
          return [definitionId(one), { ...spec, allAliases: spec.aliases, sensitivity }];
        }),
      ),
  },
  ...RUNTIME_TYPES,
  ...NETWORK_TYPES,
  ...KUBERNETES_TYPES,
  ...SECRET_TYPES,
  ...HARDWARE_TYPES,
  ...BLOCK_TYPES,
  ...Object.entries(LACKING).flatMap(([namespace, names]) =>
    names.map((name) => ({ type: `${name}.talos.dev`, namespace, fields: {} }))
  ),
];

const BY_TYPE = new Map(TALOS1_TYPES.map((entry) => [entry.type, entry]));
const PERIOD_MS = 15_000;

function definitions(own: Catalog): Definition[] {
  const all = new Map(own.definitions.map((one) => [one.type, one]));
  // Talos has it in another domain, and the short names would be ambiguous.
  all.delete(PlatformMetadata.type);
  for (const entry of TALOS1_TYPES) {
    const { type, columns, fields, yaml = (spec: object) => yamlData(fields, spec) } = entry;
    const known = all.get(type) ?? { namespace: "runtime", initials: false };
    const more = columns && { printColumns: printColumns(columns) };
    all.set(type, define({ ...known, ...entry, ...more, view: yaml }));
  }
  return [...all.values()];
}

/** Returns the protobuf of a spec. Empty for the types that only this system has. */
export function protoSpec({ type }: Kind, spec: unknown): Uint8Array {
  return encode(BY_TYPE.get(type)?.fields ?? {}, spec as object);
}

/** Serves `TALOS1_TYPES`, and the other kinds as they are. Does nothing until a client reads. */
export class Talos1Resources {
  #catalog: Catalog | undefined;
  #computed: ComputedKinds | undefined;

  constructor(readonly node: TypeSources) {}

  get catalog(): Catalog {
    return this.#catalog ??= new Catalog(definitions(this.node.catalog));
  }

  /** Whether an administrator gets secrets from the type with this name or alias. */
  hasSecrets(name: string): boolean {
    const found = this.catalog.resolve(name);
    if (found.kind !== "found") return false;
    return found.definition.sensitive || !!BY_TYPE.get(found.definition.type)?.secretKeys;
  }

  /** Returns the resources for one client. The caller refuses sensitive types. */
  open(isAdmin: boolean): ApiResources {
    const origin = (kind: Kind) => this.#origin(kind, isAdmin);
    const state = {
      async resource(kind: Kind, id: string) {
        const { state, stored, storedId, show } = origin(kind);
        const found = await state.resource(stored, storedId(id));
        return found && show(found)[0];
      },
      async list(kind: Kind) {
        const { state, stored, show } = origin(kind);
        return (await state.list(stored)).flatMap(show);
      },
      async *watch(kind: Kind, options: { readonly id?: string } = {}) {
        const { state, stored, storedId, show } = origin(kind);
        const { id } = options;
        const one = id === undefined ? {} : { id: storedId(id) };
        for await (const { type, resource } of state.watch(stored, { ...options, ...one })) {
          const shown = isTombstone(resource) ? [tombstone(kind, id!, Date.now())] : show(resource);
          for (const resource of shown) yield { type, resource };
        }
      },
    } as StateReader;
    const computed: ApiResources["computed"] = {
      refresh: (kind) => origin(kind).computed.refresh(origin(kind).stored),
      follow: (kind, signal) => origin(kind).computed.follow(origin(kind).stored, signal),
    };
    return { state, computed, catalog: this.catalog };
  }

  /** Returns where the resources of a kind are kept, and how the client sees them. */
  #origin({ type, namespace }: Kind, isAdmin: boolean) {
    const { node } = this;
    const { specs, view, secretKeys, namespace: home } = BY_TYPE.get(type) ?? {};
    const { only, convert = (spec: unknown) => spec }: Partial<View> = view ?? {};
    const own = this.#computed ??= new ComputedKinds(new MemoryState(), this.#sources());
    const hidden = secretKeys && Object.fromEntries(secretKeys.map((key) => [key, undefined]));
    return {
      state: specs ? own.state : node.state,
      computed: specs ? own : node.computed ?? own,
      stored: view && namespace === home ? view.kind : { type, namespace },
      storedId: (id: string) => !only ? id : id === only[1] ? only[0] : "none",
      show({ metadata, spec }: Resource): Resource[] {
        if (only && metadata.id !== only[0]) return [];
        const shown = convert(spec, node, metadata.id);
        return [{
          metadata: { ...metadata, type, namespace, id: only?.[1] ?? metadata.id },
          spec: hidden && !isAdmin ? { ...shown as object, ...hidden } : shown,
        }];
      },
    };
  }

  #sources(): Source[] {
    return this.catalog.definitions.flatMap((kind) => {
      const { specs, periodMs = PERIOD_MS } = BY_TYPE.get(kind.type) ?? {};
      const existing = async () =>
        Object.fromEntries(Object.entries(await specs!(this.node)).filter(([, spec]) => spec));
      return specs ? [{ kind, periodMs, specs: existing }] : [];
    });
  }
}

/** Adds the types that only `TALOS1_TYPES` has to `get rd` of our own client. */
export function definitionSource(own: Catalog): Source {
  const all = () => [...definitions(own), ...own.definitions];
  const specs = () =>
    Object.fromEntries(all().map((one) => [definitionId(one), definitionSpec(one)]));
  return { kind: ResourceDefinition, periodMs: PERIOD_MS, specs };
}
