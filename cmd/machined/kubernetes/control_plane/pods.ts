/**
 * The static pods of the control plane: kube-apiserver, kube-controller-manager and kube-scheduler.
 */
import { parseQuantity } from "$lib/config/mod.ts";
import type {
  ApiServerConfig,
  ControllerManagerConfig,
  KubernetesObject,
  SchedulerConfig,
} from "$lib/resources/mod.ts";
import { auditLogPath, withAuditVolume } from "./audit_log.ts";
import { authenticationSettings } from "./authentication.ts";

export type Component = "kube-apiserver" | "kube-controller-manager" | "kube-scheduler";

/**
 * The user of each component, which also owns its secrets. No other container should use these ids.
 */
export const COMPONENT_UIDS: Readonly<Record<Component, number>> = {
  "kube-apiserver": 61,
  "kube-controller-manager": 62,
  "kube-scheduler": 63,
};
/** The group of all components in releases up to 0.9. Files in extra volumes may belong to it. */
const FORMER_GID = 65534;
/** Where the secrets of each component are, on the machine and in its pod. */
export const SECRETS_DIR = "/system/secrets/kubernetes";

/** Versions of the inputs of a static pod. A change restarts the pod. */
export interface PodVersions {
  /** Version of the resource that holds the settings. */
  readonly config: string;
  /** Version of the secret files: pods read them when they start. */
  readonly secrets: string;
}

export interface PodParts {
  readonly component: Component;
  readonly config: Pick<SchedulerConfig, "image" | "extraVolumes" | "env" | "resources">;
  readonly versions: PodVersions;
  readonly flags: Flags;
  readonly requests: Readonly<Record<string, string>>;
  readonly env?: readonly KubernetesObject[];
  /** Default: none. */
  readonly capabilities?: readonly string[];
  /** Default: none. */
  readonly probes?: KubernetesObject;
}

/** Returns the path of a secret inside the pod. */
export function secretPath(component: Component, file: string): string {
  return `${SECRETS_DIR}/${component}/${file}`;
}

const CONFIG_VERSION = "talos.dev/config-version";
const SECRETS_VERSION = "talos.dev/secrets-version";

export function versionsOf(pod: KubernetesObject): PodVersions {
  const { annotations } = pod.metadata as { readonly annotations: Record<string, string> };
  return { config: annotations[CONFIG_VERSION] ?? "", secrets: annotations[SECRETS_VERSION] ?? "" };
}

/** Returns `pod` with another version of its secret files, so that the kubelet restarts it. */
export function withSecrets(pod: KubernetesObject, version: string): KubernetesObject {
  const metadata = pod.metadata as { readonly annotations: KubernetesObject };
  const annotations = { ...metadata.annotations, [SECRETS_VERSION]: version };
  return { ...pod, metadata: { ...metadata, annotations } };
}

/** Returns the resources. A default request above the user's limit would make the pod invalid. */
function resourcesOf({ requests: usual, config: { resources } }: PodParts): KubernetesObject {
  const { requests = {}, limits } = resources ?? {};
  const fitting = Object.entries(usual)
    .filter(([name, value]) => !(parseQuantity(value) > parseQuantity(limits?.[name] ?? "")));
  return { requests: { ...Object.fromEntries(fitting), ...requests }, ...limits ? { limits } : {} };
}

function staticPod(parts: PodParts): KubernetesObject {
  const { component, versions, config: { image, extraVolumes } } = parts;
  const directory = `${SECRETS_DIR}/${component}`;
  // The kubelet would expand `$(NAME)`.
  const own = Object.entries(parts.config.env ?? {})
    .map(([name, value]) => ({ name, value: value.replaceAll("$", () => "$$") }));
  const env = [...parts.env ?? [], ...own];
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: {
      name: component,
      namespace: "kube-system",
      annotations: {
        [CONFIG_VERSION]: versions.config,
        [SECRETS_VERSION]: versions.secrets,
      },
      labels: { tier: "control-plane", "k8s-app": component },
    },
    spec: {
      // The kubelet needs the number, because static pods start before the API server knows the
      // class.
      priority: 2_000_000_000,
      priorityClassName: "system-cluster-critical",
      hostNetwork: true,
      securityContext: {
        runAsNonRoot: true,
        runAsUser: COMPONENT_UIDS[component],
        runAsGroup: COMPONENT_UIDS[component],
        supplementalGroups: [FORMER_GID],
        seccompProfile: { type: "RuntimeDefault" },
      },
      containers: [{
        name: component,
        image,
        command: commandLine(`/usr/local/bin/${component}`, parts.flags),
        ...(env.length > 0 ? { env } : {}),
        ...parts.probes,
        resources: resourcesOf(parts),
        securityContext: {
          allowPrivilegeEscalation: false,
          capabilities: {
            drop: ["ALL"],
            ...(parts.capabilities ? { add: parts.capabilities } : {}),
          },
        },
        volumeMounts: [
          { name: "secrets", mountPath: directory, readOnly: true },
          ...extraVolumes.map(({ name, mountPath, readonly }) => ({
            name,
            mountPath,
            readOnly: readonly,
          })),
        ],
      }],
      volumes: [
        { name: "secrets", hostPath: { path: directory } },
        ...extraVolumes.map(({ name, hostPath }) => ({ name, hostPath: { path: hostPath } })),
      ],
    },
  };
}

/**
 * Returns the probes of a component with these flags. They allow ten minutes for the start:
 * restarting a slow component would only add more load.
 */
function probes(flags: Flags): KubernetesObject {
  const { "bind-address": address = "", "secure-port": port = "" } = flags;
  // 0 turns the port off.
  if (Number(port) === 0) return {};
  const host = ["", "0.0.0.0", "::"].includes(address) ? "127.0.0.1" : address;
  const probe = {
    httpGet: { host, path: "/healthz", port: Number(port), scheme: "HTTPS" },
    timeoutSeconds: 15,
  };
  return {
    startupProbe: { ...probe, periodSeconds: 5, failureThreshold: 120 },
    livenessProbe: { ...probe, initialDelaySeconds: 15, failureThreshold: 8 },
  };
}

/** Flags of a program, without the leading dashes. */
export type Flags = Readonly<Record<string, string>>;

/** Flags with lists. Values of the user are appended to the defaults, as in Talos 0.9. */
const ADDITIVE: ReadonlySet<string> = new Set([
  "enable-admission-plugins",
  "disable-admission-plugins",
  "api-audiences",
  "authorization-mode",
  "requestheader-allowed-names",
  "requestheader-extra-headers-prefix",
  "requestheader-group-headers",
  "requestheader-username-headers",
  "service-account-key-file",
  "tls-cipher-suites",
  "controllers",
]);

/** Flags that are repeated for each item of their list. */
const REPEATED: ReadonlySet<string> = new Set([
  "service-account-issuer",
  "service-account-key-file",
]);

/** Merges flags with those of the user: appends to lists and replaces other values. */
export function mergeFlags(flags: Flags, extra: Flags): Record<string, string> {
  const merged: Record<string, string> = { ...flags };
  for (const [name, value] of Object.entries(extra)) {
    const known = merged[name];
    merged[name] = ADDITIVE.has(name) && known !== undefined ? union(known, value) : value;
  }
  return merged;
}

/** Returns the command line of a program, with sorted flags. */
export function commandLine(program: string, flags: Flags): string[] {
  const args = Object.keys(flags).sort().flatMap((name) => {
    const value = flags[name] ?? "";
    const values = REPEATED.has(name) ? value.split(",") : [value];
    return values.map((one) => `--${name}=${one}`);
  });
  return [program, ...args];
}

function union(a: string, b: string): string {
  const items = [...a.split(","), ...b.split(",")].map((item) => item.trim());
  return [...new Set(items)].filter((item) => item !== "").join(",");
}

const ADMISSION_PLUGINS = [
  "NamespaceLifecycle",
  "LimitRanger",
  "ServiceAccount",
  "PersistentVolumeClaimResize",
  "DefaultStorageClass",
  "DefaultTolerationSeconds",
  "MutatingAdmissionWebhook",
  "ValidatingAdmissionWebhook",
  "ResourceQuota",
  "Priority",
  "NodeRestriction",
  "PodSecurity",
];

const CIPHER_SUITES = [
  "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
  "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
  "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
  "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
  "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
  "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
];

export function apiServerFlags(config: ApiServerConfig): Flags {
  const { controlPlaneEndpoint, etcdServers, localPort, serviceCIDR, extraArgs } = config;
  const file = (name: string) => secretPath("kube-apiserver", name);
  return withoutConflicts(mergeFlags({
    "admission-control-config-file": file("admission-control-config.yaml"),
    "advertise-address": "$(POD_IP)",
    "allow-privileged": "true",
    "api-audiences": controlPlaneEndpoint,
    "audit-log-maxage": "30",
    // Requests do not wait until their log entry is written.
    "audit-log-mode": "batch",
    "audit-log-path": auditLogPath(config),
    "audit-policy-file": file("auditpolicy.yaml"),
    ...authenticationSettings(config) && { "authentication-config": file("authentication.yaml") },
    "authorization-mode": "Node,RBAC",
    // "::" would need IPv6, which users can disable.
    "bind-address": serviceCIDR.split(",")[0]?.includes(":") ? "::" : "0.0.0.0",
    "client-ca-file": file("ca.crt"),
    "enable-admission-plugins": ADMISSION_PLUGINS.join(","),
    "enable-bootstrap-token-auth": "true",
    "encryption-provider-config": file("encryptionconfig.yaml"),
    "etcd-cafile": file("etcd-client-ca.crt"),
    "etcd-certfile": file("etcd-client.crt"),
    "etcd-keyfile": file("etcd-client.key"),
    "etcd-servers": etcdServers.join(","),
    "kubelet-client-certificate": file("apiserver-kubelet-client.crt"),
    "kubelet-client-key": file("apiserver-kubelet-client.key"),
    "kubelet-preferred-address-types": "InternalIP,ExternalIP,Hostname",
    "profiling": "false",
    "proxy-client-cert-file": file("front-proxy-client.crt"),
    "proxy-client-key-file": file("front-proxy-client.key"),
    "requestheader-allowed-names": "front-proxy-client",
    "requestheader-client-ca-file": file("aggregator-ca.crt"),
    "requestheader-extra-headers-prefix": "X-Remote-Extra-",
    "requestheader-group-headers": "X-Remote-Group",
    "requestheader-username-headers": "X-Remote-User",
    "secure-port": String(localPort),
    "service-account-issuer": controlPlaneEndpoint,
    "service-account-key-file": file("service-account.pub"),
    "service-account-signing-key-file": file("service-account.key"),
    "service-cluster-ip-range": serviceCIDR,
    // Otherwise open watches delay each stop until the server is killed, 30 seconds later.
    "shutdown-watch-termination-grace-period": "2s",
    "tls-cert-file": file("apiserver.crt"),
    "tls-cipher-suites": CIPHER_SUITES.join(","),
    "tls-min-version": "VersionTLS12",
    "tls-private-key-file": file("apiserver.key"),
  }, extraArgs));
}

/** Leaves out defaults that the API server rejects together with flags of the user. */
function withoutConflicts(flags: Flags): Flags {
  const { "authorization-mode": mode, ...others } = flags;
  const disabled = flags["disable-admission-plugins"]?.split(",") ?? [];
  const plugins = flags["enable-admission-plugins"]?.split(",") ?? [];
  return {
    ...others,
    "enable-admission-plugins": plugins.filter((name) => !disabled.includes(name)).join(","),
    ...(mode === undefined || flags["authorization-config"] ? {} : { "authorization-mode": mode }),
  };
}

/**
 * Creates the static pod of kube-apiserver. It has no probes, which could interrupt a slow start.
 */
export function apiServerPod(config: ApiServerConfig, versions: PodVersions): KubernetesObject {
  return staticPod({
    component: "kube-apiserver",
    config: withAuditVolume(config),
    versions,
    flags: apiServerFlags(config),
    requests: { cpu: "200m", memory: "512Mi" },
    // The program in the public image has this file capability. Without it, the kernel does not run
    // the program (kubernetes/kubernetes#100914).
    capabilities: ["NET_BIND_SERVICE"],
    env: [{ name: "POD_IP", valueFrom: { fieldRef: { fieldPath: "status.podIP" } } }],
  });
}

export const DEFAULT_CONTROLLERS = "*,tokencleaner";

export function controllerManagerFlags(config: ControllerManagerConfig): Flags {
  const file = (name: string) => secretPath("kube-controller-manager", name);
  const kubeconfig = file("kubeconfig");
  return mergeFlags({
    "allocate-node-cidrs": "true",
    "authentication-kubeconfig": kubeconfig,
    "authorization-kubeconfig": kubeconfig,
    "bind-address": "127.0.0.1",
    ...config.cloudProvider ? { "cloud-provider": config.cloudProvider } : {},
    "cluster-cidr": config.podCIDR,
    "cluster-signing-cert-file": file("signing-ca.crt"),
    "cluster-signing-key-file": file("signing-ca.key"),
    "configure-cloud-routes": "false",
    "controllers": DEFAULT_CONTROLLERS,
    "kubeconfig": kubeconfig,
    "leader-elect": "true",
    "profiling": "false",
    "root-ca-file": file("ca.crt"),
    "secure-port": "10257",
    "service-account-private-key-file": file("service-account.key"),
    "service-cluster-ip-range": config.serviceCIDR,
    "tls-cert-file": file("server.crt"),
    "tls-min-version": "VersionTLS13",
    "tls-private-key-file": file("server.key"),
    "use-service-account-credentials": "true",
  }, config.extraArgs);
}

export function controllerManagerPod(
  config: ControllerManagerConfig,
  versions: PodVersions,
): KubernetesObject {
  const flags = controllerManagerFlags(config);
  return staticPod({
    component: "kube-controller-manager",
    config,
    versions,
    flags,
    requests: { cpu: "50m", memory: "256Mi" },
    probes: probes(flags),
  });
}

export function schedulerFlags({ extraArgs, config }: SchedulerConfig): Flags {
  const file = (name: string) => secretPath("kube-scheduler", name);
  const kubeconfig = file("kubeconfig");
  return mergeFlags({
    "authentication-kubeconfig": kubeconfig,
    "authorization-kubeconfig": kubeconfig,
    "bind-address": "127.0.0.1",
    ...config ? { config: file("config.yaml") } : {},
    "kubeconfig": kubeconfig,
    "leader-elect": "true",
    "profiling": "false",
    "secure-port": "10259",
    "tls-cert-file": file("server.crt"),
    "tls-min-version": "VersionTLS13",
    "tls-private-key-file": file("server.key"),
  }, extraArgs);
}

export function schedulerPod(config: SchedulerConfig, versions: PodVersions): KubernetesObject {
  const flags = schedulerFlags(config);
  return staticPod({
    component: "kube-scheduler",
    config,
    versions,
    flags,
    requests: { cpu: "10m", memory: "64Mi" },
    probes: probes(flags),
  });
}
