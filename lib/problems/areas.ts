/**
 * The facts that the problems of one area share. The area is the first part of a code. A row of a
 * table can replace each of these facts, and a code of a newer release gets those of its area.
 */
import {
  BACKUP_FIELDS,
  DISK_FIELDS,
  ETCD_FIELDS,
  HOST_FIELDS,
  NETWORK_FIELDS,
  NODE_METADATA_FIELDS,
  POD_NETWORK_FIELDS,
  SINGLE_PURPOSE_FIELDS,
  WORKLOAD_FIELDS,
} from "./fields.ts";
import type { ProblemFacts } from "./type.ts";

/** Labels and taints decide where pods run, and do nothing on the machine. */
const OF_MACHINE = { unrelatedFields: [...SINGLE_PURPOSE_FIELDS, ...NODE_METADATA_FIELDS] };

export const AREAS = {
  addon: { reportedBy: "controlPlane", quotesPods: true },
  apiserver: { reportedBy: "controlPlane", quotesPods: true },
  backup: { reportedBy: "controlPlane", callsRemoteHost: true, causedByFields: BACKUP_FIELDS },
  boot: { ...OF_MACHINE, isNodeLocal: true },
  certificate: OF_MACHINE,
  config: { unrelatedFields: [] },
  controller: {},
  dhcp: { causedByFields: NETWORK_FIELDS, isNodeLocal: true, isOfNetwork: true },
  disk: {
    causedByFields: [...DISK_FIELDS, ...WORKLOAD_FIELDS, "machine.files"],
    isNodeLocal: true,
  },
  dns: OF_MACHINE,
  endpoint: { ...OF_MACHINE, callsRemoteHost: true, warnsOn: "kubelet" },
  etcd: { reportedBy: "controlPlane", causedByFields: ETCD_FIELDS },
  extension: { ...OF_MACHINE, isNodeLocal: true },
  hardware: { causedByFields: HOST_FIELDS, isNodeLocal: true },
  image: { ...OF_MACHINE, callsRemoteHost: true, warnsOn: "kubelet" },
  kernel: {},
  kubelet: { warnsOn: "kubelet", quotesPods: true },
  kubernetes: { reportedBy: "controlPlane" },
  logging: { callsRemoteHost: true, causedByFields: [...NETWORK_FIELDS, "machine.logging"] },
  manifest: { reportedBy: "controlPlane", quotesPods: true },
  network: { causedByFields: POD_NETWORK_FIELDS, isOfNetwork: true },
  node: {},
  platform: { ...OF_MACHINE, callsRemoteHost: true },
  pod: { reportedBy: "controlPlane", warnsOn: "kubelet" },
  pods: { quotesPods: true },
  service: {
    // The server for metrics is a service.
    unrelatedFields: OF_MACHINE.unrelatedFields.filter((field) => field !== "machine.metrics"),
    isNodeLocal: true,
  },
  time: { causedByFields: [...NETWORK_FIELDS, "machine.time"] },
  trustd: { ...OF_MACHINE, callsRemoteHost: true },
  volume: { causedByFields: DISK_FIELDS, isNodeLocal: true },
  workload: { reportedBy: "talosctl" },
} as const satisfies Record<string, Partial<ProblemFacts>>;

/** The first part of a code. A newer release can have further areas, which count as `other`. */
export type ProblemArea = keyof typeof AREAS | "other";

/** The facts that neither a row nor its area states. */
const DEFAULTS: ProblemFacts = {
  explains: [],
  graceMs: 0,
  failsTrial: false,
  reportedBy: "anyNode",
  warnsOn: "machined",
  probes: ["podStart"],
  unrelatedFields: SINGLE_PURPOSE_FIELDS,
};

/** Returns the area of a code, and the facts that hold unless the row of the code differs. */
export function areaFacts(code: string): ProblemFacts & { readonly area: ProblemArea } {
  const [prefix = ""] = code.split(".");
  if (!Object.hasOwn(AREAS, prefix)) return { ...DEFAULTS, area: "other" };
  const area = prefix as keyof typeof AREAS;
  return { ...DEFAULTS, ...AREAS[area], area };
}
