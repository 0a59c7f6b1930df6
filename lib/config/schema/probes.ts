/** Which probes a trial runs for the change of a field. cmd/machined/probes has their code. */
import { formatPath, type Path } from "../finding.ts";

/** What each probe shows, in the order in which one needs the other. */
export const PROBES = {
  endpoint: "The node reaches Kubernetes at the cluster endpoint",
  address: "No other host has the node's IPv4 address",
  room: "The kubelet has room for a pod and is not rejecting or evicting pods",
  podStart: "A new pod starts on this node",
  podNetwork: "A pod reaches another node's pod network with full-size packets",
  egress: "A pod reaches the default gateway",
  service: "A pod connects to a Service",
  newService: "A control plane node reaches a Service that it has just created",
  dns: "A pod resolves a cluster DNS name",
  transport: "A pod reaches CoreDNS on another node over TCP and UDP",
  registries: "Every registry that the node has pulled from responds",
  kubelet: "The API server reaches the kubelet",
  admission: "The API server accepts a pod",
  scheduling: "A new Deployment's pod is created and scheduled",
  endpointSlices: "A new Service gets its EndpointSlice",
  apiBackends: "The API server responds at its advertised address",
  staticPods: "No configured static pod is crash-looping",
  userPods: "Your pods that were ready on this node stay ready",
} as const;

export type ProbeName = keyof typeof PROBES;

const NONE = [] as const;
const TRAFFIC = ["podStart", "podNetwork", "egress", "service", "dns", "transport"] as const;
const KUBELET = ["room", ...TRAFFIC, "kubelet"] as const;
const NETWORK = ["endpoint", ...TRAFFIC, "registries", "kubelet"] as const;
const RESOLVER = ["endpoint", "registries"] as const;
const CONTROL_PLANE = ["endpoint", "kubelet", "admission", "scheduling"] as const;

const PODS = ["userPods"] as const;

/** The probes of a field and of those below it. The longest path counts. */
const OWN_PROBES: Readonly<Record<string, readonly ProbeName[]>> = {
  "version": NONE,
  "debug": NONE,
  "persist": NONE,
  "machine.type": NONE,
  "machine.token": NONE,
  "machine.ca": NONE,
  "machine.acceptedCAs": NONE,
  "machine.certSANs": NONE,
  "machine.kubelet": KUBELET,
  "machine.network": [...NETWORK, "address"],
  "machine.network.nameservers": RESOLVER,
  "machine.network.extraHostEntries": RESOLVER,
  "machine.disks": ["podStart"],
  "machine.udev": ["podStart"],
  "machine.install": NONE,
  "machine.files": [...KUBELET, "registries", "staticPods"],
  "machine.pods": ["staticPods"],
  "machine.env": [...KUBELET, "registries"],
  "machine.time": NONE,
  "machine.sysctls": NETWORK,
  "machine.sysfs": NETWORK,
  "machine.registries": ["registries"],
  "machine.watchdogTimeout": NONE,
  "machine.extensionServices": PODS,
  "machine.nodeLabels": NONE,
  "machine.nodeAnnotations": NONE,
  "machine.nodeTaints": NONE,
  "machine.features.kubePrism": ["endpoint", ...KUBELET],
  "machine.features.hostDNS": RESOLVER,
  "machine.features.stableHostname": KUBELET,
  "machine.features.kubernetesTalosAPIAccess": PODS,
  "machine.features.podMetadataAccess": PODS,
  "machine.features.workloadCheck": NONE,
  "machine.logging": NONE,
  "machine.metrics": NONE,
  "machine.systemDiskEncryption": NONE,
  "machine.volumes": PODS,
  "machine.filesystemTrim": NONE,
  "machine.kernel": TRAFFIC,
  "cluster.controlPlane": [...CONTROL_PLANE, ...TRAFFIC],
  "cluster.clusterName": NONE,
  "cluster.network": [...TRAFFIC, "scheduling"],
  "cluster.token": NONE,
  "cluster.aescbcEncryptionSecret": NONE,
  "cluster.secretboxEncryptionSecret": NONE,
  "cluster.encryptionKeys": NONE,
  // A rotation passes through states in which other nodes do not accept this one yet.
  "cluster.ca": NONE,
  "cluster.acceptedCAs": NONE,
  "cluster.aggregatorCA": NONE,
  "cluster.serviceAccount": NONE,
  "cluster.apiServer": [...CONTROL_PLANE, "podStart", "service", "apiBackends"],
  "cluster.apiServer.certSANs": ["endpoint"],
  "cluster.controllerManager": ["scheduling", "endpointSlices"],
  "cluster.proxy": [...TRAFFIC, "newService"],
  // The replacement may be installed only afterwards. The rules of kube-proxy stay meanwhile.
  "cluster.proxy.disabled": TRAFFIC,
  "cluster.scheduler": ["scheduling"],
  "cluster.etcd": NONE,
  "cluster.etcd.extraArgs": ["admission", "scheduling"],
  "cluster.backup": NONE,
  "cluster.podCheckpointer": NONE,
  "cluster.coreDNS": ["podStart", "dns"],
  "cluster.externalCloudProvider": KUBELET,
  "cluster.extraManifests": NONE,
  "cluster.extraManifestHeaders": NONE,
  "cluster.inlineManifests": NONE,
  "cluster.adminKubeconfig": NONE,
  "cluster.allowSchedulingOnControlPlanes": NONE,
  "cluster.allowSchedulingOnMasters": NONE,
};

/** A field that can make any probe fail can also harm the user's pods. */
const COVERAGE = Object.fromEntries(
  Object.entries(OWN_PROBES).map(([field, probes]): [string, readonly ProbeName[]] => [
    field,
    probes.length === 0 ? probes : [...new Set([...probes, ...PODS])],
  ]),
);

/** Returns the probes that cover the value at `path`. Undefined if the table lacks the field. */
export function probesOf(path: Path): readonly ProbeName[] | undefined {
  for (let length = path.length; length > 0; length--) {
    const field = formatPath(path.slice(0, length));
    if (Object.hasOwn(COVERAGE, field)) return COVERAGE[field];
  }
  return undefined;
}

/** Returns the page that lists the probes and their fields, in Markdown. */
export function probesMarkdown(): string {
  const fields = (covers: (probes: readonly ProbeName[]) => boolean) =>
    Object.entries(COVERAGE).filter(([, probes]) => covers(probes))
      .map(([field]) => `\`${field}\``).join(", ");
  return [
    "<!-- deno-fmt-ignore-file -->",
    "# Probes",
    "<!-- Generated by lib/config/docs.ts from lib/config/schema/probes.ts. -->",
    "A [trial](../changes.md#what-the-node-checks) runs the probes that cover the changed fields.",
    ...Object.entries(PROBES).map(([name, text]) =>
      `- **${text}:** ${fields((probes) => probes.includes(name as ProbeName))}.`
    ),
    "## Fields without a probe",
    "For these fields, a trial only checks that the settings are accepted and the components are " +
    `running: ${fields((probes) => probes.length === 0)}.\n`,
  ].join("\n\n");
}
