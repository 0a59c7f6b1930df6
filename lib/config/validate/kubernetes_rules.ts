/** Rules for the Node, the kubelet's file, and the policies and resources of the control plane. */
import { isIP } from "node:net";
import { isMapping } from "../edit/splice.ts";
import { isCidr } from "../endpoint.ts";
import { type Path, type Rule, shorten, type Violation, violation } from "../finding.ts";
import { parseQuantity, taintOf } from "../kubernetes/values.ts";

const NAME = /^[a-z0-9]([\w.-]{0,61}[a-z0-9])?$/i;
const DOMAIN = /^(?=.{1,253}$)[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$/;
const NAME_FORMAT = "at most 63 letters, digits, `-`, `_` and `.`";
const EFFECTS = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

function keyFault(key: string): string | undefined {
  const at = key.indexOf("/");
  if (key.startsWith("talos.dev/owned-")) return "this key is managed by the node";
  return NAME.test(key.slice(at + 1)) && (at < 0 || DOMAIN.test(key.slice(0, at)))
    ? undefined
    : `invalid key; expected an optional "domain/" prefix followed by ${NAME_FORMAT}`;
}

function valueFault(value = ""): string | undefined {
  return value === "" || NAME.test(value) ? undefined : `invalid value; expected ${NAME_FORMAT}`;
}

function taintFault(text: string): string | undefined {
  const { value, effect } = taintOf(["", text]);
  return EFFECTS.includes(effect)
    ? valueFault(value)
    : `expected "value:effect" or "effect", where the effect is one of ${EFFECTS.join(", ")}`;
}

/** Kubernetes accepts the labels, annotations and taints. */
export const nodeMetadata: Rule = {
  level: "error",
  requirements: {
    "machine.nodeLabels": `Names and values may contain ${NAME_FORMAT}.`,
    "machine.nodeAnnotations": `Names may contain ${NAME_FORMAT}.`,
    "machine.nodeTaints": `The effect is one of ${EFFECTS.join(", ")}.`,
  },
  *check({ machine }) {
    const checks = { nodeLabels: valueFault, nodeAnnotations: () => {}, nodeTaints: taintFault };
    for (const field of ["nodeLabels", "nodeAnnotations", "nodeTaints"] as const) {
      for (const [key, value] of Object.entries(machine[field] ?? {})) {
        const fault = keyFault(field === "nodeAnnotations" ? key.toLowerCase() : key) ??
          checks[field](value);
        if (fault) yield violation(["machine", field, key], fault);
      }
    }
  },
};

/** Fields of the kubelet's file that the node or its protection depends on. */
const OWN_KUBELET_FIELDS = [
  ...["apiVersion", "kind", "authentication", "authorization", "port", "healthzPort"],
  ...["cgroupRoot", "kubeletCgroups", "systemCgroups", "containerRuntimeEndpoint"],
  ...["protectKernelDefaults", "resolvConf", "rotateCertificates", "seccompDefault"],
  "staticPodPath",
];

/** `extraConfig` overrides nothing that the node sets itself. */
export const kubeletConfig: Rule = {
  level: "error",
  requirements: {
    "machine.kubelet.extraConfig": `Must not include ${OWN_KUBELET_FIELDS.join(", ")}.`,
  },
  *check({ machine: { kubelet } }) {
    for (const key of Object.keys(kubelet?.extraConfig ?? {})) {
      if (!OWN_KUBELET_FIELDS.includes(key)) continue;
      const remedy = key === "seccompDefault"
        ? "use machine.kubelet.defaultRuntimeSeccompProfileEnabled"
        : "remove it";
      const path = ["machine", "kubelet", "extraConfig", key];
      yield violation(path, `this field is managed by the node; ${remedy}`);
    }
  },
};

function* invalidItems(
  path: string,
  items: readonly string[] = [],
  isValid: (item: string) => boolean,
  expected: string,
): Iterable<Violation> {
  for (const [i, item] of items.entries()) {
    if (isValid(item)) continue;
    const given = JSON.stringify(shorten(item));
    yield violation([...path.split("."), i], `expected ${expected}, got ${given}`);
  }
}

const isAddress = (text: string) => isIP(text) !== 0 && !text.includes("%");
const isSubnet = (text: string) => [isCidr, isAddress].some((is) => is(text.replace(/^!/, "")));
const SUBNET = "a subnet or an IP address";

/** The lists that select addresses have networks. */
export const addressLists: Rule = {
  level: "error",
  requirements: {
    "machine.kubelet.clusterDNS": "IP addresses.",
    "machine.kubelet.nodeIP.validSubnets": "Subnets or IP addresses.",
    "cluster.etcd.advertisedSubnets": "Subnets or IP addresses.",
    "cluster.etcd.listenSubnets": "Subnets or IP addresses.",
  },
  *check({ machine: { kubelet }, cluster: { etcd } }) {
    yield* invalidItems(
      "machine.kubelet.clusterDNS",
      kubelet?.clusterDNS,
      isAddress,
      "an IP address",
    );
    const { validSubnets } = kubelet?.nodeIP ?? {};
    yield* invalidItems("machine.kubelet.nodeIP.validSubnets", validSubnets, isSubnet, SUBNET);
    for (const field of ["advertisedSubnets", "listenSubnets"] as const) {
      yield* invalidItems(`cluster.etcd.${field}`, etcd?.[field], isSubnet, SUBNET);
    }
  },
};

const COMPONENTS = ["apiServer", "controllerManager", "scheduler"] as const;

/** Static pods have valid resources. The kubelet would otherwise ignore them. */
export const podResources: Rule = {
  level: "error",
  requirements: Object.fromEntries(COMPONENTS.map((name) => [
    `cluster.${name}.resources.requests`,
    "Quantities of `cpu`, `memory` and `ephemeral-storage`. Requests must not exceed their limits.",
  ])),
  *check({ cluster }) {
    for (const name of COMPONENTS) {
      const { requests = {}, limits = {} } = cluster[name]?.resources ?? {};
      for (const [field, values] of Object.entries({ requests, limits })) {
        for (const [key, value] of Object.entries(values)) {
          const fault = !["cpu", "memory", "ephemeral-storage"].includes(key)
            ? "expected cpu, memory or ephemeral-storage"
            : Number.isNaN(parseQuantity(value))
            ? "expected a quantity such as 500m or 2Gi"
            : parseQuantity(value) > parseQuantity(limits[key] ?? "") &&
              "the request exceeds the limit";
          if (fault) yield violation(["cluster", name, "resources", field, key], fault);
        }
      }
    }
  },
};

const API_SERVER: Path = ["cluster", "apiServer"];

/**
 * Admission plugins have unique names, and the audit policy has rules. The API server needs both.
 */
export const policies: Rule = {
  level: "error",
  requirements: {
    "cluster.apiServer.admissionControl[].name": "Required, and must be unique.",
    "cluster.apiServer.auditPolicy": "At least one rule, each with a `level`.",
  },
  *check({ cluster: { apiServer: { admissionControl = [], auditPolicy = {} } = {} } }) {
    const taken = new Set<string>();
    for (const [i, { name = "" }] of admissionControl.entries()) {
      const fault = name === ""
        ? "required"
        : taken.has(name) && "this plugin is listed twice; merge the entries";
      if (fault) yield violation([...API_SERVER, "admissionControl", i, "name"], fault);
      taken.add(name);
    }
    const { rules } = auditPolicy;
    const hasRules = Array.isArray(rules) && rules.length > 0 &&
      rules.every((rule) => isMapping(rule) && typeof rule.level === "string");
    if (hasRules || Object.keys(auditPolicy).length === 0) return;
    yield violation(
      [...API_SERVER, "auditPolicy"],
      "the policy needs at least one rule, and every rule needs a level",
    );
  },
};

/**
 * The authentication file and the flags do not configure the same thing. The API server would not
 * start otherwise.
 */
export const authentication: Rule = {
  level: "error",
  requirements: {},
  *check({ cluster: { apiServer: { authentication, extraArgs = {} } = {} } }) {
    if (!authentication) return;
    for (const flag of Object.keys(extraArgs)) {
      const isTaken = /^(oidc-|authentication-config$)/.test(flag) ||
        flag === "anonymous-auth" && authentication.anonymous;
      if (!isTaken) continue;
      const what = "cannot be used together with cluster.apiServer.authentication or a " +
        "KubeAuthenticationConfig; remove one of them";
      yield violation([...API_SERVER, "extraArgs", flag], what);
    }
  },
};
