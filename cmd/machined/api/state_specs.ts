/** The specs of resources in protobuf, for the types that programs of Talos 1.x decode. */
import {
  create,
  type DescMessage,
  type JsonObject,
  type MessageInitShape,
  toBinary,
} from "@bufbuild/protobuf";
import { isIP } from "node:net";
import { parseIp } from "$lib/codec/mod.ts";
import type { Kind } from "$lib/cosi/mod.ts";
import {
  type Catalog,
  ClusterInfo,
  Disk,
  ExtensionStatus,
  HostnameStatus,
  KubeletSpec,
  MachineConfig,
  MachineStatus,
  type MachineStatusSpec,
  MachineType,
  Manifest,
  Member,
  NodeAddress,
  Nodename,
  ResolverStatus,
  ResourceDefinition,
  RouteStatus,
  Service,
  StaticPodStatus,
  SystemDisk,
  TimeStatus,
  VolumeStatus,
} from "$lib/resources/mod.ts";
import {
  MachineStatusEvent_Stage as Stage,
  MachineStatusEventSchema,
} from "$proto/machine/machine_pb.ts";
import * as pb from "$proto/specs/specs_pb.ts";

/** A spec in a response. */
export interface WireSpec {
  readonly protoSpec?: Uint8Array;
  readonly yamlSpec?: string;
}

type Encoder = (spec: unknown, catalog: Catalog) => WireSpec;

function encode<Desc extends DescMessage>(schema: Desc, init: MessageInitShape<Desc>): Uint8Array {
  return toBinary(schema, create(schema, init));
}

function encoder<Spec, Desc extends DescMessage>(
  { type }: Kind<Spec>,
  schema: Desc,
  message: (spec: Spec, catalog: Catalog) => MessageInitShape<Desc>,
): [string, Encoder] {
  return [type, (spec, catalog) => ({ protoSpec: encode(schema, message(spec as Spec, catalog)) })];
}

/** Encodes an address, or one with a prefix length. Anything else becomes the empty value. */
function ip(text: string): MessageInitShape<typeof pb.IpSchema> {
  const [address = "", length = "0"] = text.replace(/%[^/]*/, "").split("/");
  return isIP(address) ? { bytes: parseIp(address), prefixLength: Number(length) } : {};
}

const MACHINE_TYPES = { unknown: 0, init: 1, controlplane: 2, join: 3, worker: 3 } as const;
const VOLUME_PHASES = { waiting: 0, failed: 1, located: 3, ready: 6 } as const;
const FAMILIES = { inet4: 2, inet6: 10 } as const;

/** Encodes the status of a machine. The resource and the event have the same fields. */
export function encodeMachineStatus({ stage, status }: MachineStatusSpec): Uint8Array {
  return encode(MachineStatusEventSchema, {
    stage: Stage[stage.toUpperCase().replace(" ", "_") as keyof typeof Stage],
    status: { ready: status.ready, unmetConditions: [...status.unmetConditions] },
  });
}

const ENCODERS: ReadonlyMap<string, Encoder> = new Map<string, Encoder>([
  encoder(ResourceDefinition, pb.ResourceDefinitionSchema, (spec, catalog) => ({
    ...spec,
    aliases: [...spec.aliases],
    allAliases: [...spec.aliases],
    printColumns: [...spec.printColumns],
    sensitive: catalog.definitions.some(({ type, sensitive }) => type === spec.type && sensitive),
  })),
  encoder(MachineConfig, pb.TextSchema, ({ text }) => ({ text })),
  [MachineType.type, (spec) => ({
    protoSpec: encode(pb.MachineTypeSchema, { type: MACHINE_TYPES[spec as "join"] }),
    yamlSpec: `${spec === "join" ? "worker" : spec}\n`,
  })],
  [MachineStatus.type, (spec) => ({ protoSpec: encodeMachineStatus(spec as MachineStatusSpec) })],
  encoder(Service, pb.ServiceSchema, (spec) => spec),
  encoder(TimeStatus, pb.TimeStatusSchema, (spec) => spec),
  encoder(
    VolumeStatus,
    pb.VolumeStatusSchema,
    (spec) => ({ ...spec, phase: VOLUME_PHASES[spec.phase], size: BigInt(spec.size) }),
  ),
  encoder(Disk, pb.DiskSchema, (spec) => ({
    ...spec,
    size: BigInt(spec.size),
    busPath: spec.bus_path,
    devPath: spec.dev_path,
    prettySize: spec.pretty_size,
  })),
  encoder(SystemDisk, pb.SystemDiskSchema, ({ diskID, devPath }) => ({ diskId: diskID, devPath })),
  encoder(Member, pb.MemberSchema, (spec) => ({
    ...spec,
    addresses: spec.addresses.map(ip),
    machineType: MACHINE_TYPES[spec.machineType],
  })),
  encoder(ExtensionStatus, pb.ExtensionStatusSchema, (spec) => spec),
  encoder(ClusterInfo, pb.ClusterInfoSchema, (spec) => spec),
  encoder(Nodename, pb.TextSchema, ({ nodename }) => ({ text: nodename })),
  encoder(KubeletSpec, pb.TextSchema, ({ image }) => ({ text: image })),
  encoder(
    StaticPodStatus,
    pb.KubernetesObjectSchema,
    (status) => ({ object: status as JsonObject }),
  ),
  encoder(Manifest, pb.ManifestSchema, (objects) => ({
    items: objects.map((object) => ({ object: object as JsonObject })),
  })),
  encoder(HostnameStatus, pb.HostnameStatusSchema, (spec) => spec),
  encoder(NodeAddress, pb.NodeAddressSchema, ({ addresses }) => ({ addresses: addresses.map(ip) })),
  encoder(ResolverStatus, pb.ResolverStatusSchema, ({ dnsServers, searchDomains }) => ({
    dnsServers: dnsServers.map(ip),
    searchDomains: [...searchDomains],
  })),
  encoder(RouteStatus, pb.RouteStatusSchema, (route) => ({
    ...route,
    family: FAMILIES[route.family],
    // In Talos 1.x, a default route has no destination.
    destination: route.destination.endsWith("/0") ? undefined : ip(route.destination),
    source: route.source === "" ? undefined : ip(route.source),
    gateway: route.gateway === "" ? undefined : ip(route.gateway),
  })),
]);

/** Returns the protobuf of a spec, if its type has one, and its YAML where 1.x has another. */
export function talos1Spec({ type }: Kind, spec: unknown, catalog: Catalog): WireSpec {
  return ENCODERS.get(type)?.(spec, catalog) ?? {};
}

/** Returns the spec of a component of the control plane, such as `kube-scheduler`. */
export function componentSpec(name: string, { image }: { readonly image: string }): WireSpec {
  return {
    yamlSpec: `image: ${JSON.stringify(image)}\n`,
    protoSpec: name === "kube-apiserver"
      ? encode(pb.TextSchema, { text: image })
      : encode(pb.ComponentConfigSchema, { enabled: true, image }),
  };
}
