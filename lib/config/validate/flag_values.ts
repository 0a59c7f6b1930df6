/** The values that Kubernetes and etcd accept for their flags. */
import { parseDuration } from "$lib/text/mod.ts";
import { isAddress, isCidr, isPort, splitUrl } from "../endpoint.ts";
import { shorten } from "../finding.ts";
import { type ProgramOptions, words } from "../kubernetes/options.ts";
import type { Program } from "../kubernetes/releases.ts";
import { suggest } from "../parse.ts";
import { readInteger } from "../schema/builder.ts";

/** Flags of Kubernetes with a fixed set of values. */
const CHOICES: Readonly<Record<string, readonly string[]>> = {
  "audit-log-format": ["json", "legacy"],
  "audit-log-mode": ["batch", "blocking", "blocking-strict"],
  // The node has no systemd.
  "cgroup-driver": ["cgroupfs"],
  "cpu-manager-policy": ["none", "static"],
  "detect-local-mode": ["BridgeInterface", "ClusterCIDR", "InterfaceNamePrefix", "NodeCIDR"],
  "endpoint-reconciler-type": ["lease", "master-count", "none"],
  "hairpin-mode": ["hairpin-veth", "none", "promiscuous-bridge"],
  "logging-format": ["json", "text"],
  "memory-manager-policy": ["None", "Static"],
  "proxy-mode": ["iptables", "ipvs", "nftables"],
  "tls-min-version": ["VersionTLS10", "VersionTLS11", "VersionTLS12", "VersionTLS13"],
  "topology-manager-policy": ["best-effort", "none", "restricted", "single-numa-node"],
  "topology-manager-scope": ["container", "pod"],
};

/** Flags for which the kubelet accepts fewer values than the API server. */
const KUBELET_CHOICES: Readonly<Record<string, readonly string[]>> = {
  "authorization-mode": ["AlwaysAllow", "Webhook"],
};

/** Flags of etcd with a fixed set of values. */
const ETCD_CHOICES: Readonly<Record<string, readonly string[]>> = {
  "auto-compaction-mode": ["periodic", "revision"],
  "log-level": ["debug", "info", "warn", "error", "panic", "fatal"],
};

/**
 * Values with which the node still reaches its own programs. It connects to them over 127.0.0.1.
 */
const REACHABLE: { readonly [program in Program]?: Readonly<Record<string, readonly string[]>> } = {
  "kubelet": {
    "healthz-bind-address": ["0.0.0.0", "::", "127.0.0.1"],
    "healthz-port": ["10248"],
  },
  "kube-apiserver": { "bind-address": ["0.0.0.0", "::"] },
};

/** A quantity of Kubernetes, such as `500m` or `1.5Gi`. */
const QUANTITY = /^[+-]?(\d+\.?\d*|\.\d+)([KMGTPE]i|[numkMGTPE]|[eE][+-]?\d+)?$/;

/** The form of the values of some flags. */
interface Form {
  readonly flags: ReadonlySet<string>;
  /** Default: all programs of Kubernetes. */
  readonly programs?: readonly Program[];
  readonly description: string;
  isValid(value: string): boolean;
}

/** Flags of Kubernetes whose values have a special format, such as an address or a range. */
const FORMS: readonly Form[] = [
  {
    flags: words("healthz-bind-address metrics-bind-address"),
    programs: ["kube-proxy"],
    description: "an address with a port, such as 0.0.0.0:10249",
    isValid(value) {
      const { host, port, raw } = splitUrl(value);
      return isAddress(value) || (raw === value && isAddress(host) && isPort(port));
    },
  },
  {
    flags: words("address advertise-address bind-address healthz-bind-address"),
    description: "an IP address",
    isValid: isAddress,
  },
  {
    flags: words("service-node-port-range"),
    description: "a range such as 30000-32767",
    isValid: (value) => /^\d{1,5}([-+]\d{1,5})?$/.test(value),
  },
  {
    flags: words("container-log-max-size"),
    description: "a size such as 10Mi",
    isValid: (value) => QUANTITY.test(value),
  },
];

/** Returns why the program cannot use the value of a flag, or undefined. */
export function valueFault(
  { program, types }: ProgramOptions,
  flag: string,
  value: string,
): string | undefined {
  // The kubelet replaces $(POD_IP) in the arguments of static pods.
  if (program.startsWith("kube-") && value.includes("$(")) return undefined;
  const { boolean, integer, number, duration } = types;
  const got = JSON.stringify(shorten(value));
  const known = program === "etcd"
    ? ETCD_CHOICES
    : program === "kubelet"
    ? { ...CHOICES, ...KUBELET_CHOICES }
    : CHOICES;
  const choices = Object.hasOwn(known, flag) ? known[flag] : undefined;
  if (choices && value !== "" && !choices.includes(value)) {
    return `expected ${choices.join(" or ")}, got ${got}`;
  }
  if (flag === "oidc-issuer-url" && !/^(https:\/\/|$)/i.test(value)) {
    return `expected an https:// URL, got ${got}`;
  }
  if (boolean.has(flag) && !/^([01tfTF]|true|True|TRUE|false|False|FALSE)$/.test(value)) {
    return `expected true or false, got ${got}`;
  }
  if ((integer.has(flag) || flag === "v") && readInteger(value) === undefined) {
    return `expected an integer, got ${got}`;
  }
  if (number.has(flag) && (value.trim() === "" || !Number.isFinite(Number(value)))) {
    return `expected a number, got ${got}`;
  }
  const form = program === "etcd" || value === ""
    ? undefined
    : FORMS.find(({ flags, programs }) =>
      flags.has(flag) && (programs ?? [program]).includes(program)
    );
  if (form && !form.isValid(value)) return `expected ${form.description}, got ${got}`;
  if (flag === "container-log-max-files" && Number(value) < 2) {
    return `expected 2 or more, got ${got}`;
  }
  if (duration.has(flag) && parseDuration(value) === undefined) {
    return `expected a duration such as 30s or 5m, got ${got}`;
  }
  const reachable = REACHABLE[program]?.[flag];
  if (reachable && value !== "" && !reachable.includes(value)) {
    return `expected ${
      reachable.join(" or ")
    } so that the node can reach this component, got ${got}`;
  }
  return undefined;
}

/** Returns why an entry of a list cannot be used, or undefined. */
export type EntryCheck = (
  entry: string,
  options: ProgramOptions,
) => { isObsolete: boolean; problem: string } | undefined;

/** Flags of Kubernetes whose value is a comma-separated list, with the check for each entry. */
export const LISTS: Readonly<Record<string, EntryCheck>> = {
  "authorization-mode": checkMode,
  "cluster-cidr": checkNetwork,
  "cluster-dns": checkAddress,
  "controllers": checkController,
  "eviction-hard": checkEviction,
  "eviction-soft": checkEviction,
  "ipvs-exclude-cidrs": checkNetwork,
  "kube-reserved": checkReservation,
  "cors-allowed-origins": checkOrigin,
  "feature-gates": checkGate,
  "enable-admission-plugins": checkPlugin,
  "disable-admission-plugins": checkPlugin,
  "node-ip": checkAddress,
  "node-labels": checkLabel,
  "nodeport-addresses": (entry) => entry === "primary" ? undefined : checkNetwork(entry),
  "register-with-taints": checkTaint,
  "runtime-config": checkApiGroup,
  "service-cluster-ip-range": checkNetwork,
  "system-reserved": checkReservation,
  "tls-cipher-suites": checkCipher,
};

function checkAddress(entry: string): ReturnType<EntryCheck> {
  if (isAddress(entry)) return undefined;
  return { isObsolete: false, problem: `${JSON.stringify(shorten(entry))} is not an IP address` };
}

function checkNetwork(entry: string): ReturnType<EntryCheck> {
  if (isCidr(entry)) return undefined;
  const remedy = isAddress(entry) ? `; use ${entry}/${entry.includes(":") ? 128 : 32}` : "";
  const problem = `${JSON.stringify(shorten(entry))} is not a network in CIDR notation${remedy}`;
  return { isObsolete: false, problem };
}

function checkReservation(entry: string): ReturnType<EntryCheck> {
  const [, value = ""] = /^(?:cpu|memory|ephemeral-storage|pid)=(.*)$/.exec(entry) ?? [];
  if (QUANTITY.test(value)) return undefined;
  const problem = `expected an entry such as memory=500Mi, got ${JSON.stringify(shorten(entry))}`;
  return { isObsolete: false, problem };
}

function checkEviction(entry: string): ReturnType<EntryCheck> {
  const [, value = ""] = /^[\w.]+<([^<]+)$/.exec(entry) ?? [];
  if (QUANTITY.test(value) || /^\d+(\.\d+)?%$/.test(value)) return undefined;
  const problem = `expected an entry such as memory.available<100Mi, got ${JSON.stringify(entry)}`;
  return { isObsolete: false, problem };
}

/** Former names of controllers, which are still accepted. All others end in `-controller`. */
const CONTROLLERS = words(`
attachdetach bootstrapsigner cloud-node-lifecycle clusterrole-aggregation cronjob csrapproving
csrcleaner csrsigning daemonset deployment disruption endpoint endpointslice endpointslicemirroring
ephemeral-volume garbagecollector horizontalpodautoscaling job legacy-service-account-token-cleaner
namespace nodeipam nodelifecycle persistentvolume-binder persistentvolume-expander podgc
pv-protection pvc-protection replicaset replicationcontroller resourcequota root-ca-cert-publisher
route service serviceaccount serviceaccount-token statefulset storage-version-gc svm tokencleaner
ttl ttl-after-finished
`);

function checkController(entry: string): ReturnType<EntryCheck> {
  const name = entry.replace(/^-/, "");
  if (entry === "*" || CONTROLLERS.has(name) || name.endsWith("-controller")) return undefined;
  const problem = `unknown controller ${JSON.stringify(shorten(name))}` +
    closest(name, CONTROLLERS);
  return { isObsolete: false, problem };
}

/**
 * Checks an allowed CORS origin. The API server no longer starts with an expression that matches a
 * part of a host name.
 */
function checkOrigin(entry: string): ReturnType<EntryCheck> {
  if (/\^|\/\//.test(entry) && /[$:]/.test(entry)) return undefined;
  const problem = `${JSON.stringify(shorten(entry))} is ignored because it also matches partial ` +
    "hostnames; use a pattern such as //example\\.com(:|$)";
  return { isObsolete: true, problem };
}

function checkTaint(entry: string): ReturnType<EntryCheck> {
  if (/^[^:]+:(NoSchedule|PreferNoSchedule|NoExecute)$/.test(entry)) return undefined;
  const problem = `${
    JSON.stringify(shorten(entry))
  } is not a valid taint; use the format key=value:NoSchedule`;
  return { isObsolete: false, problem };
}

const AUTHORIZATION_MODES = ["AlwaysAllow", "AlwaysDeny", "ABAC", "Webhook", "RBAC", "Node"];

function checkMode(entry: string): ReturnType<EntryCheck> {
  if (AUTHORIZATION_MODES.includes(entry)) return undefined;
  const problem = `unknown authorization mode ${JSON.stringify(shorten(entry))}; use one of ` +
    `${AUTHORIZATION_MODES.join(", ")}`;
  return { isObsolete: false, problem };
}

/** The cipher suites of Go, and two former names that Kubernetes still accepts. */
const CIPHERS = new RegExp(
  "^TLS_(AES_128_GCM_SHA256|AES_256_GCM_SHA384|CHACHA20_POLY1305_SHA256" +
    "|ECDHE_(ECDSA|RSA)_WITH_CHACHA20_POLY1305(_SHA256)?" +
    "|(ECDHE_ECDSA|ECDHE_RSA|RSA)_WITH_(AES_(128|256)_CBC_SHA|AES_128_(CBC|GCM)_SHA256" +
    "|AES_256_GCM_SHA384|RC4_128_SHA|3DES_EDE_CBC_SHA))$",
);

function checkCipher(entry: string): ReturnType<EntryCheck> {
  if (CIPHERS.test(entry)) return undefined;
  const problem = `unknown cipher suite ${JSON.stringify(shorten(entry))}; use names such as ` +
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
  return { isObsolete: false, problem };
}

/** Labels in Kubernetes' own namespaces that a kubelet may set. */
const KUBELET_LABELS =
  /^(([\w.-]+\.)?(kubelet|node)\.kubernetes\.io\/.*|(beta\.)?kubernetes\.io\/(os|arch)|kubernetes\.io\/hostname|(topology|failure-domain\.beta)\.kubernetes\.io\/(zone|region)|beta\.kubernetes\.io\/instance-type)$/;

function checkLabel(entry: string): ReturnType<EntryCheck> {
  const [, key = "", value = ""] = /^([^=]*)=?(.*)$/s.exec(entry) ?? [];
  if (/^([\w.-]+\.)?(kubernetes|k8s)\.io\//.test(key) && !KUBELET_LABELS.test(key)) {
    const problem =
      `the kubelet is not allowed to set the label ${key}; use "kubectl label node" instead`;
    return { isObsolete: false, problem };
  }
  const name = /^([a-z0-9]([a-z0-9.-]*[a-z0-9])?\/)?[a-z0-9]([\w.-]{0,61}[a-z0-9])?$/i;
  if (!name.test(key)) {
    return {
      isObsolete: false,
      problem: `${JSON.stringify(shorten(key))} is not a valid label key`,
    };
  }
  if (/^([a-z0-9]([\w.-]{0,61}[a-z0-9])?)?$/i.test(value)) return undefined;
  return {
    isObsolete: false,
    problem: `${JSON.stringify(shorten(value))} is not a valid label value`,
  };
}

/** API groups of Kubernetes 1.20 that no longer exist. */
const REMOVED_GROUPS = ["auditregistration.k8s.io", "settings.k8s.io"];

/** Checks that an API group and version exist. The API server does not start otherwise. */
function checkApiGroup(
  entry: string,
  { minor, apiVersions }: ProgramOptions,
): ReturnType<EntryCheck> {
  const [name = ""] = entry.split("=");
  const [group = "", version] = name.split("/");
  if (group === "api" || apiVersions.has(`${group}/${version}`)) return undefined;
  const isKnown = [...apiVersions].some((one) => one.startsWith(`${group}/`));
  if (!isKnown && !REMOVED_GROUPS.includes(group)) {
    const known = new Set([...apiVersions].map((one) => one.replace(/\/.*/, "")));
    const what = `unknown API group ${JSON.stringify(shorten(group))}${closest(group, known)}`;
    return { isObsolete: false, problem: what };
  }
  const problem = `Kubernetes ${minor} no longer has the API ` +
    `${isKnown ? `${group}/${version}` : group}, so it is ignored`;
  return { isObsolete: true, problem };
}

/**
 * Feature gates that cannot be disabled alone, because gates that are on by default depend on them.
 */
const NEEDED_GATES = words(
  "GracefulNodeShutdown MatchLabelKeysInPodTopologySpread UserNamespacesSupport",
);

function checkGate(
  entry: string,
  { minor, gates, lockedGates }: ProgramOptions,
): ReturnType<EntryCheck> {
  // A component can precede the name: "kube:Name=true".
  const [, name = "", value = ""] = /^(?:[\w-]+:)?([^=]*)=?(.*)$/.exec(entry) ?? [];
  if (gates.removed.has(name)) {
    const problem = `Kubernetes ${minor} no longer has the feature gate ${name}, so it is ignored`;
    return { isObsolete: true, problem };
  }
  if (!gates.known.has(name)) {
    const near = closest(name, gates.known);
    return {
      isObsolete: false,
      problem: `unknown feature gate ${JSON.stringify(name)}${near}`,
    };
  }
  const locked = ["true", "false"].find((fixed) => lockedGates.has(`${name}=${fixed}`));
  // A gate that had to be set in one version must not prevent the upgrade to the next.
  if (locked !== undefined && locked !== String(/^(t|true|1)$/i.test(value))) {
    return {
      isObsolete: true,
      problem: `${name} is locked to ${locked}, so this setting is ignored`,
    };
  }
  if (/^(f|false|0)$/i.test(value) && NEEDED_GATES.has(name)) {
    const problem = `other features depend on ${name}, so this setting is ignored`;
    return { isObsolete: true, problem };
  }
  if (/^(true|false|t|f|1|0)$/i.test(value)) return undefined;
  return { isObsolete: false, problem: `expected ${name}=true or ${name}=false` };
}

function checkPlugin(
  name: string,
  { minor, admissionPlugins }: ProgramOptions,
): ReturnType<EntryCheck> {
  if (admissionPlugins.known.has(name)) return undefined;
  if (admissionPlugins.removed.has(name)) {
    const problem =
      `Kubernetes ${minor} no longer has the admission plugin ${name}, so it is ignored`;
    return { isObsolete: true, problem };
  }
  const near = closest(name, admissionPlugins.known);
  return {
    isObsolete: false,
    problem: `unknown admission plugin ${JSON.stringify(name)}${near}`,
  };
}

/** Returns a suggestion for a misspelled name, or an empty string. */
export function closest(name: string, known: ReadonlySet<string>): string {
  const near = suggest(name, [...known]);
  return near === undefined ? "" : `; did you mean ${JSON.stringify(near)}?`;
}
