/** The schema of the document. */
import {
  always,
  bool,
  type Field,
  now,
  object,
  type ObjectNode,
  optional,
  REBOOT,
  scalar,
  type SchemaNode,
  text,
  type Value,
} from "./builder.ts";
import { cluster } from "./cluster.ts";
import { machine } from "./machine.ts";

/** The v1alpha1 document: the source of its types, decoder, encoder and documentation. */
export const document = object("MachineConfig", "The configuration of one machine.", {
  version: always(scalar(text), {
    doc: "The configuration format version.",
    values: ["v1alpha1"],
    effect: REBOOT,
  }),
  debug: always(scalar(bool), {
    doc:
      "Copies the logs of all system services to the console.\nA slow serial console may delay the boot.",
    default: "false",
    effect: now(),
  }),
  persist: always(scalar({ ...bool, zero: true }), {
    doc:
      "Whether the node keeps this configuration across reboots.\n`true` stores it on disk, and " +
      "`false` downloads it at every boot.",
    default: "true",
    effect: REBOOT,
  }),
  machine: optional(machine, {
    doc: "Settings for this node.",
  }),
  cluster: optional(cluster, {
    doc: "Settings for the cluster that this node belongs to.",
  }),
});

export type MachineSection = Value<typeof machine>;
export type ClusterSection = Value<typeof cluster>;
/** A parsed v1alpha1 document. A section may be absent only in an invalid file. */
export type RawConfig = Value<typeof document>;
/** A v1alpha1 document with both of its sections. */
export interface MachineConfig extends RawConfig {
  readonly machine: MachineSection;
  readonly cluster: ClusterSection;
}

/** A field and its path, such as `machine.network.interfaces[].cidr` or `machine.env.<name>`. */
export interface SchemaPath {
  readonly path: string;
  readonly key: string;
  readonly field: Field;
}

/** Yields every field of the document, parents before children, in the order of writing. */
export function* schemaPaths(
  node: SchemaNode = document,
  path: string = "",
): Generator<SchemaPath> {
  switch (node.kind) {
    case "scalar":
      return;
    case "list":
      return yield* schemaPaths(node.item, `${path}[]`);
    case "map":
      return yield* schemaPaths(node.value, `${path}.<${node.key}>`);
    case "object":
      for (const [key, field] of Object.entries(node.fields)) {
        const below = path === "" ? key : `${path}.${key}`;
        yield { path: below, key, field };
        yield* schemaPaths(field.node, below);
      }
  }
}

/** Returns every type of object in the document with all its paths. */
export function schemaObjects(): Map<ObjectNode, string[]> {
  const found = new Map<ObjectNode, string[]>();
  const add = (node: SchemaNode, path: string): void => {
    if (node.kind === "list") return add(node.item, `${path}[]`);
    if (node.kind === "map") return add(node.value, `${path}.<${node.key}>`);
    if (node.kind !== "object") return;
    const places = found.get(node) ?? [];
    found.set(node, places);
    places.push(path);
    for (const [key, field] of Object.entries(node.fields)) {
      add(field.node, path === "" ? key : `${path}.${key}`);
    }
  };
  add(document, "");
  return found;
}

/** The role of a machine. `join` is a worker. */
export type MachineType = "init" | "controlplane" | "join";

/** Returns the role of a machine. Every value except `init` and `controlplane` means a worker. */
export function machineType(config: RawConfig): MachineType {
  const type = config.machine?.type;
  return type === "init" || type === "controlplane" ? type : "join";
}

/** Whether the machine runs etcd and the Kubernetes control plane. */
export function isControlPlane(config: RawConfig): boolean {
  return machineType(config) !== "join";
}

/**
 * Returns the local port of the API server. Its flag `secure-port` overrides `localAPIServerPort`.
 */
export function localApiPort({ cluster: { controlPlane, apiServer } }: MachineConfig): number {
  const flag = Number(apiServer?.extraArgs?.["secure-port"]);
  return flag || (controlPlane.localAPIServerPort ?? 6443);
}

/** Returns the Kubernetes name of a node: its host name, with the domain only if configured. */
export function nodeName(config: MachineConfig, hostname: string): string {
  const name = hostname.toLowerCase();
  return config.machine.kubelet?.registerWithFQDN ? name : name.replace(/\..*$/, "");
}
