/** Spegel for long tests: its image, and objects with the settings that its chart has for Talos. */
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { packImage } from "./images.ts";
import { privilegedNamespace } from "./objects.ts";
import { compiledProgram, SPEGEL } from "./programs.ts";

const IMAGE = "ghcr.io/spegel-org/spegel:v0.8.1";
const NAMESPACE = "spegel";
const LABELS = { app: "spegel" };
const PORTS = { registry: 5000, node: 30020 } as const;

export const SPEGEL_HOSTS = "/etc/cri/conf.d/hosts";
const SOCKET = "/run/containerd/containerd.sock";
const CONTENT = "/var/lib/containerd/io.containerd.content.v1.content";

/** The entry of `machine.files` that Spegel's users have for Talos. */
export const SPEGEL_FILE = {
  op: "create",
  path: "/etc/cri/conf.d/20-customization.part",
  content: '[plugins."io.containerd.cri.v1.images"]\n  discard_unpacked_layers = false\n',
};

export async function spegelImage(directory: string): Promise<BuiltImage> {
  const program = await compiledProgram(SPEGEL);
  return await packImage(directory, IMAGE, { entrypoint: ["/spegel"] }, async (tree) => {
    await tree.copy(program, "/spegel", 0o755);
    // Spegel starts only in an image without a distribution, which it recognizes by this name.
    await tree.write("/etc/os-release", 'PRETTY_NAME="Distroless"\n');
  });
}

function service(name: string, spec: object) {
  const metadata = { name, namespace: NAMESPACE };
  return { apiVersion: "v1", kind: "Service", metadata, spec: { selector: LABELS, ...spec } };
}

const CONFIGURATION = {
  name: "configuration",
  image: IMAGE,
  args: [
    "configuration",
    `--containerd-registry-config-path=${SPEGEL_HOSTS}`,
    ...["--mirror-targets", `http://$(NODE_IP):${PORTS.node}`],
  ],
  env: [{ name: "NODE_IP", valueFrom: { fieldRef: { fieldPath: "status.hostIP" } } }],
  volumeMounts: [{ name: "hosts", mountPath: SPEGEL_HOSTS }],
};

const REGISTRY = {
  name: "registry",
  image: IMAGE,
  args: [
    "registry",
    `--containerd-registry-config-path=${SPEGEL_HOSTS}`,
    "--bootstrap-kind=dns",
    `--dns-bootstrap-domain=bootstrap.${NAMESPACE}.svc.cluster.local.`,
    // The default of 20 ms is too short on a busy host.
    "--mirror-resolve-timeout=2s",
  ],
  readinessProbe: {
    periodSeconds: 3,
    timeoutSeconds: 5,
    httpGet: { path: "/readyz", port: PORTS.registry },
  },
  volumeMounts: [
    { name: "socket", mountPath: SOCKET },
    { name: "content", mountPath: CONTENT, readOnly: true },
  ],
};

export const SPEGEL_OBJECTS = [
  privilegedNamespace(NAMESPACE),
  service("bootstrap", { clusterIP: "None", publishNotReadyAddresses: true }),
  service("registry", {
    type: "NodePort",
    trafficDistribution: "PreferSameNode",
    ports: [{ port: PORTS.registry, nodePort: PORTS.node }],
  }),
  {
    apiVersion: "apps/v1",
    kind: "DaemonSet",
    metadata: { name: "spegel", namespace: NAMESPACE },
    spec: {
      selector: { matchLabels: LABELS },
      template: {
        metadata: { labels: LABELS },
        spec: {
          tolerations: [{ operator: "Exists" }],
          initContainers: [CONFIGURATION],
          containers: [REGISTRY],
          volumes: [
            { name: "hosts", hostPath: { path: SPEGEL_HOSTS, type: "DirectoryOrCreate" } },
            { name: "socket", hostPath: { path: SOCKET, type: "Socket" } },
            { name: "content", hostPath: { path: CONTENT, type: "Directory" } },
          ],
        },
      },
    },
  },
];
