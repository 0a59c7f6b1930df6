import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { DEFAULT_ENCRYPTION_KEYS, encryptionKeys } from "../encryption_keys.ts";
import { endpointFault, isAddress, isCidr, isDnsName, splitUrl } from "../endpoint.ts";
import { isControlPlane, localApiPort, machineType } from "../schema/document.ts";
import { type Rule, violation } from "../finding.ts";
import { addressed, staticAddresses } from "./network_rules.ts";

/** The endpoint is a URL with a host and a valid port. */
export const endpoint: Rule = {
  level: "error",
  requirements: {
    "cluster.controlPlane.endpoint":
      "Required: a URL with a scheme, a host (IPv6 in square brackets) and an optional port from 1 to 65535.",
  },
  *check({ cluster }) {
    const path = ["cluster", "controlPlane", "endpoint"];
    const url = cluster.controlPlane.endpoint;
    if (url === "") {
      yield {
        path,
        message: "cluster.controlPlane.endpoint must be set to the URL of the Kubernetes API",
      };
      return;
    }
    const host = URL.parse(`https://${splitUrl(url).raw}`)?.hostname.replace(/^\[|\]$/g, "") ?? "";
    const fault = endpointFault(url) ??
      (isAddress(host) || isDnsName(host)
        ? undefined
        : "the host is not a valid hostname or IP address");
    if (fault) yield { path, message: `cluster.controlPlane.endpoint: ${fault}` };
  },
};

/** Only for `gen config`, because `validate --strict` must accept a load balancer on port 443. */
export const endpointPort: Rule = {
  level: "warning",
  requirements: {},
  *check(config) {
    const { scheme, port } = splitUrl(config.cluster.controlPlane.endpoint);
    const listening = localApiPort(config);
    if (scheme !== "https" || port !== "" || listening === 443) return;
    yield violation(
      ["cluster", "controlPlane", "endpoint"],
      `the URL has no port, which means 443, but the API server listens on port ${listening}; ` +
        `add ":${listening}", or ":443" if a load balancer forwards that port`,
    );
  },
};

const CNI_NAMES = ["custom", "flannel", "none"];

/** Control plane nodes have a supported pod network. */
export const cni: Rule = {
  level: "error",
  requirements: {
    "cluster.network.cni.name": "`flannel`, `custom` or `none` on control plane nodes.",
    "cluster.network.cni.urls": "At least one for `custom` on the `init` node.",
  },
  *check(config) {
    const cni = config.cluster.network?.cni;
    if (!cni || !isControlPlane(config)) return;
    const path = ["cluster", "network", "cni"];
    if (cni.name === "custom") {
      if (machineType(config) === "init" && (cni.urls ?? []).length === 0) {
        const message = 'a "custom" CNI needs at least one manifest in urls';
        yield { path: [...path, "urls"], message };
      }
    } else if (!CNI_NAMES.includes(cni.name ?? "")) {
      const message =
        `unknown CNI name: use one of ${CNI_NAMES.join(", ")}; choose none to install a CNI such ` +
        "as Cilium yourself";
      yield { path: [...path, "name"], message };
    }
  },
};

/** A user who has asked for policies must not believe that they are enforced. */
export const networkPolicies: Rule = {
  level: "warning",
  requirements: {
    "cluster.network.cni.flannel.kubeNetworkPoliciesEnabled": "Only applies to the `flannel` CNI.",
  },
  *check(config) {
    const cni = config.cluster.network?.cni;
    if (!cni?.flannel?.kubeNetworkPoliciesEnabled) return;
    if (cni.name !== "custom" && cni.name !== "none") return;
    yield {
      path: ["cluster", "network", "cni", "flannel", "kubeNetworkPoliciesEnabled"],
      message: `kubeNetworkPoliciesEnabled has no effect when the CNI is "${cni.name}"; your CNI ` +
        "has to enforce network policies itself",
    };
  },
};

/** The cluster domain is a DNS name. */
export const dnsDomain: Rule = {
  level: "error",
  requirements: { "cluster.network.dnsDomain": "A DNS name." },
  *check({ cluster }) {
    const domain = cluster.network?.dnsDomain ?? "";
    if (domain === "" || isDnsName(domain)) return;
    const path = ["cluster", "network", "dnsDomain"];
    yield {
      path,
      message: `${JSON.stringify(domain)} cannot be the cluster domain: it is not a DNS name`,
    };
  },
};

/** Kubernetes supports one network of each address family. */
export const subnets: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    ["podSubnets", "serviceSubnets"].map((field) => [
      `cluster.network.${field}`,
      "At most one IPv4 and one IPv6 network.",
    ]),
  ),
  *check({ cluster }) {
    for (const field of ["podSubnets", "serviceSubnets"] as const) {
      const networks = (cluster.network?.[field] ?? []).map((text) => ({
        text,
        family: text.includes(":") ? "IPv6" : "IPv4",
      }));
      for (const [i, { text, family }] of networks.entries()) {
        if (!networks.slice(0, i).some((other) => other.family === family)) continue;
        const path = ["cluster", "network", field, i];
        yield violation(
          path,
          `${text} is the second ${family} subnet in the list; only one per IP family is allowed`,
        );
      }
    }
  },
};

/**
 * The networks of interfaces, pods and services do not overlap. Otherwise an address would be
 * ambiguous.
 */
export const overlappingSubnets: Rule = {
  level: "warning",
  requirements: {
    "cluster.network.podSubnets": "Must not overlap `serviceSubnets`.",
    "machine.network.interfaces[].cidr": "Must not overlap the pod or service subnets.",
    "machine.network.interfaces[].addresses": "Must not overlap the pod or service subnets.",
  },
  *check({ machine, cluster }) {
    const { podSubnets = [], serviceSubnets = [] } = cluster.network ?? {};
    const addresses = addressed(machine.network?.interfaces ?? []).flatMap(staticAddresses);
    for (const [path, cidr] of addresses) {
      const inner = [...podSubnets, ...serviceSubnets].find((one) =>
        isCidr(one) && overlap(one, cidr)
      );
      if (inner === undefined) continue;
      const what = `${cidr} overlaps the pod or service subnet ${inner}; change one of them`;
      yield violation(path, what);
    }
    for (const [i, pods] of podSubnets.entries()) {
      const services = serviceSubnets.find((one) =>
        isCidr(one) && isCidr(pods) && overlap(one, pods)
      );
      if (services === undefined) continue;
      const path = ["cluster", "network", "podSubnets", i];
      yield violation(path, `${pods} overlaps the service subnet ${services}`);
    }
  },
};

/** Prefix lengths of the pod network of one node. kube-controller-manager has the same defaults. */
const NODE_PREFIXES = { 4: 24, 6: 64 } as const;
/** Maximum difference between the prefix lengths of a node and of the pod network, for IPv6. */
const MAX_NODE_BITS = 16;

/** Each node gets a part of the pod networks. kube-controller-manager does not start otherwise. */
export const nodeSubnets: Rule = {
  level: "error",
  requirements: {
    "cluster.network.podSubnets":
      "/24 or larger for IPv4 and /48 to /64 for IPv6, unless `node-cidr-mask-size` is set.",
    "cluster.controllerManager.extraArgs":
      "With two pod subnets, use the flag for each IP family instead of `node-cidr-mask-size`.",
  },
  *check(config) {
    if (!isControlPlane(config)) return;
    const { network, controllerManager } = config.cluster;
    const flags = new Map(
      Object.entries(controllerManager?.extraArgs ?? {})
        .map(([name, value]) => [name.replace(/^--?/, "").replaceAll("_", "-"), value]),
    );
    const isOff = /(^|,)\s*-(nodeipam|node-ipam-controller)\s*(,|$)/.test(
      flags.get("controllers") ?? "",
    );
    if (isOff || flags.get("allocate-node-cidrs") === "false") return;
    const subnets = network?.podSubnets ?? [];
    const common = flags.get("node-cidr-mask-size");
    if (common !== undefined && subnets.length > 1) {
      const path = ["cluster", "controllerManager", "extraArgs", "node-cidr-mask-size"];
      const what = "not allowed with two pod subnets; use node-cidr-mask-size-ipv4 and -ipv6";
      yield violation(path, what);
      return;
    }
    for (const [i, subnet] of subnets.entries()) {
      if (!isCidr(subnet)) continue;
      const family = subnet.includes(":") ? 6 : 4;
      const { prefix } = parseCidr(subnet);
      const flag = `node-cidr-mask-size-ipv${family}`;
      const own = Number(common ?? flags.get(flag) ?? NODE_PREFIXES[family]);
      const what = prefix > own
        ? `smaller than the /${own} that each node gets`
        : family === 6 && own - prefix > MAX_NODE_BITS
        ? `too large to divide into one /${own} per node`
        : undefined;
      if (what === undefined) continue;
      const path = ["cluster", "network", "podSubnets", i];
      const remedy =
        `use a different subnet, or set ${flag} in cluster.controllerManager.extraArgs`;
      yield violation(path, `${subnet} is ${what}; ${remedy}`);
    }
  },
};

function overlap(a: string, b: string): boolean {
  const one = parseCidr(a);
  const other = parseCidr(b);
  return isInNetwork(one.address, other) || isInNetwork(other.address, one);
}

const COMPONENTS = ["apiServer", "controllerManager", "scheduler"] as const;

/**
 * The volumes of a static pod have different mount paths. The kubelet would not start it otherwise.
 */
export const volumePaths: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    COMPONENTS.map((name) => [
      `cluster.${name}.extraVolumes[].mountPath`,
      "Must be unique.",
    ]),
  ),
  *check({ cluster }) {
    for (const name of COMPONENTS) {
      const taken = new Set<string>();
      for (const [i, { mountPath }] of (cluster[name]?.extraVolumes ?? []).entries()) {
        const path = ["cluster", name, "extraVolumes", i, "mountPath"];
        const place = mountPath.replace(/\/+$/, "");
        if (taken.has(place)) yield violation(path, `more than one volume is mounted at ${place}`);
        taken.add(place);
      }
    }
  },
};

/** Manifests have different names, which identify them. */
export const manifestNames: Rule = {
  level: "error",
  requirements: { "cluster.inlineManifests[].name": "Must be unique." },
  *check({ cluster }) {
    const taken = new Set<string>();
    for (const [i, { name }] of (cluster.inlineManifests ?? []).entries()) {
      const path = ["cluster", "inlineManifests", i, "name"];
      if (taken.has(name)) {
        yield violation(path, `more than one manifest is named ${JSON.stringify(name)}`);
      }
      taken.add(name);
    }
  },
};

const ENCRYPTION_SECRET = /^[A-Za-z0-9+/]{43}=$/;

/** The secrets of the cluster have the format that Kubernetes requires. */
export const clusterSecrets: Rule = {
  level: "error",
  requirements: {
    "cluster.token": "Must match `[a-z0-9]{6}.[a-z0-9]{16}`.",
    "cluster.aescbcEncryptionSecret": "32 bytes in base64.",
    "cluster.secretboxEncryptionSecret": "32 bytes in base64.",
    "cluster.encryptionKeys[].provider": "`secretbox` or `aescbc`.",
    "cluster.encryptionKeys[].name": "Must not be empty.",
    "cluster.encryptionKeys[].secret": "32 bytes in base64.",
  },
  *check({ cluster }) {
    const { token } = cluster;
    if (token && !/^[a-z0-9]{6}\.[a-z0-9]{16}$/.test(token)) {
      const message = "cluster.token: expected the format [a-z0-9]{6}.[a-z0-9]{16}";
      yield { path: ["cluster", "token"], message };
    }
    for (const name of ["aescbcEncryptionSecret", "secretboxEncryptionSecret"] as const) {
      const secret = cluster[name];
      if (!secret || ENCRYPTION_SECRET.test(secret)) continue;
      yield { path: ["cluster", name], message: `cluster.${name}: expected 32 bytes in base64` };
    }
    const listed = encryptionKeys(cluster).slice(0, cluster.encryptionKeys?.length ?? 0);
    for (const [i, { provider, name, secret }] of listed.entries()) {
      const path = ["cluster", "encryptionKeys", i];
      if (!DEFAULT_ENCRYPTION_KEYS.some((one) => one.provider === provider)) {
        yield violation([...path, "provider"], `expected secretbox or aescbc, got "${provider}"`);
      } else if (name === "") {
        yield violation([...path, "name"], "the key needs a name");
      } else if (!ENCRYPTION_SECRET.test(secret)) {
        const what = `expected 32 bytes in base64, here or in cluster.${provider}EncryptionSecret`;
        yield violation([...path, "secret"], what);
      }
    }
  },
};

/** etcd flags that the node sets itself, so that it can reach its member. */
export const ETCD_FLAGS: ReadonlySet<string> = new Set([
  "name",
  "data-dir",
  "listen-peer-urls",
  "listen-client-urls",
  "cert-file",
  "key-file",
  "trusted-ca-file",
  "peer-client-cert-auth",
  "peer-cert-file",
  "peer-trusted-ca-file",
  "peer-key-file",
]);

/** kubelet flags that the node sets itself. */
const KUBELET_FLAGS = new Set([
  "bootstrap-kubeconfig",
  "kubeconfig",
  "container-runtime",
  "container-runtime-endpoint",
  "config",
  "dynamic-config-dir",
  "cert-dir",
  "cni-conf-dir",
  "hostname-override",
]);

/** On a control plane, the node creates static pods for the kubelet in a directory of its own. */
const STATIC_PODS_FLAG = "pod-manifest-path";

/** No extra argument overrides a flag that the node sets itself. */
export const extraArgs: Rule = {
  level: "error",
  requirements: {
    "machine.kubelet.extraArgs": `Must not include ${[...KUBELET_FLAGS].join(", ")}, or, on ` +
      `control plane nodes, ${STATIC_PODS_FLAG}.`,
    "cluster.etcd.extraArgs": `Must not include ${[...ETCD_FLAGS].join(", ")}.`,
  },
  *check(config) {
    const { machine, cluster } = config;
    const ofKubelet = isControlPlane(config)
      ? new Set([...KUBELET_FLAGS, STATIC_PODS_FLAG])
      : KUBELET_FLAGS;
    const groups = [
      { path: ["machine", "kubelet"], flags: machine.kubelet?.extraArgs, taken: ofKubelet },
      { path: ["cluster", "etcd"], flags: cluster.etcd?.extraArgs, taken: ETCD_FLAGS },
    ];
    for (const { path, flags = {}, taken } of groups) {
      for (const flag of Object.keys(flags)) {
        if (!taken.has(flag.replace(/^--?/, "").replaceAll("_", "-"))) continue;
        const field = [...path, "extraArgs"];
        const message = `flag ${JSON.stringify(flag)} cannot be overridden: it is managed by the ` +
          `node; remove it from ${field.join(".")}`;
        yield { path: [...field, flag], message };
      }
    }
  },
};
