/**
 * Flags that the configuration adds to Kubernetes and etcd, checked against the versions in use.
 */
import { KUBE_AUDIT_DIR, plainPath } from "$lib/role/paths.ts";
import { parseDuration } from "$lib/text/mod.ts";
import { imageVersion } from "$lib/version/kubernetes.ts";
import { type Path, type Rule, type Violation, violation } from "../finding.ts";
import { KUBERNETES_VERSION, type KubernetesImages } from "../generate/images.ts";
import { type ProgramOptions, programOptions } from "../kubernetes/options.ts";
import type { Program } from "../kubernetes/releases.ts";
import {
  configuredEtcd,
  configuredImages,
  configuredKubernetes,
  etcdMinorVersion,
} from "../kubernetes/versions.ts";
import type { MachineConfig } from "../schema/document.ts";
import { closest, LISTS, valueFault } from "./flag_values.ts";

type Arguments = Readonly<Record<string, string>>;

export interface CheckedArguments {
  /** The flags that the program accepts, without leading dashes. */
  readonly accepted: Arguments;
  /** Flags and values of older versions. They are left out. */
  readonly obsolete: readonly Violation[];
  /** Flags and values that no version has. */
  readonly unknown: readonly Violation[];
}

/** Flags of older versions that have another name today. */
const RENAMED_FLAGS: Readonly<Record<string, string>> = {
  "admission-control": "enable-admission-plugins",
  "experimental-cluster-signing-duration": "cluster-signing-duration",
  "experimental-encryption-provider-config": "encryption-provider-config",
  "experimental-kernel-memcg-notification": "kernel-memcg-notification",
  "log-output": "log-outputs",
  "service-account-api-audiences": "api-audiences",
};

/** Checks the flags for `program` in the field `path`, with this version of Kubernetes. */
export function checkArguments(
  program: Program,
  args: Arguments,
  path: Path,
  version: string = KUBERNETES_VERSION,
): CheckedArguments {
  // Most programs get no flags, and building their tables would slow down each boot.
  if (Object.keys(args).length === 0) return { accepted: {}, obsolete: [], unknown: [] };
  const options = programOptions(program, version);
  const { known, removed } = options.flags;
  const accepted: Record<string, string> = {};
  const obsolete: Violation[] = [];
  const unknown: Violation[] = [];
  for (const [flag, value] of Object.entries(args)) {
    const place = [...path, flag];
    const report = (into: Violation[], what: string) => void into.push(violation(place, what));
    const given = flag.replace(/^--?/, "").replaceAll("_", "-");
    const name = renamed(known, given);
    if (name !== given) report(obsolete, `this flag has been renamed to ${name}`);
    if (removed.has(name)) {
      report(obsolete, `${program} no longer has this flag, so it is ignored`);
      continue;
    }
    if (!known.has(name)) {
      report(unknown, `${program} has no such flag${closest(name, known)}`);
      continue;
    }
    if (name === "force-new-cluster") {
      const remedy = 'to recover etcd, run "talosctl bootstrap --recover-from FILE" once instead';
      report(
        obsolete,
        `ignored because etcd would remove all other members every time it starts; ${remedy}`,
      );
      continue;
    }
    if (name === "cloud-provider" && !["", "external"].includes(value)) {
      report(
        obsolete,
        "Kubernetes no longer has in-tree cloud providers, so this setting is ignored; use " +
          '"external"',
      );
      continue;
    }
    if (name === "rotate-server-certificates" && /^(0|f|false)$/i.test(value)) {
      report(obsolete, "ignored because the cluster signs every kubelet's serving certificate");
      continue;
    }
    const only = onlyValue(name, options.minor);
    if (only !== undefined && value !== only) {
      report(obsolete, `${program} only accepts ${only}, so this setting is ignored`);
      continue;
    }
    // Templates leave flags empty. The API server does not start if these two are empty, so keep
    // their defaults.
    if (value === "" && ["etcd-servers", "service-account-issuer"].includes(name)) continue;
    const fault = valueFault(options, name, value);
    if (fault !== undefined) {
      report(unknown, fault);
      continue;
    }
    const checkEntry = LISTS[name];
    if (!checkEntry || program === "etcd") {
      accepted[name] = value;
      continue;
    }
    const kept: string[] = [];
    for (const entry of value.split(",").map((text) => text.trim()).filter((text) => text !== "")) {
      const refusal = checkEntry(entry, options);
      if (refusal === undefined) kept.push(entry);
      else report(refusal.isObsolete ? obsolete : unknown, refusal.problem);
    }
    if (kept.length > 0 || value.trim() === "") accepted[name] = kept.join(",");
  }
  obsolete.push(...dropIncomplete(options, accepted, path));
  for (const pair of PAIRS[program] ?? []) unknown.push(...dropPair(pair, accepted, path));
  unknown.push(...dropCiphers(program, accepted, path));
  return { accepted, obsolete, unknown };
}

/** Two flags whose values depend on each other. Often only one of them is set. */
interface FlagPair {
  /** Name and default of the flag with the smaller value. */
  readonly small: readonly [flag: string, value: string];
  readonly large: readonly [flag: string, value: string];
  /** How many times larger the second value has to be. If absent, it only has to be larger. */
  readonly times?: number;
}

const ELECTION: readonly FlagPair[] = [
  { small: ["leader-elect-renew-deadline", "10s"], large: ["leader-elect-lease-duration", "15s"] },
  {
    small: ["leader-elect-retry-period", "2s"],
    large: ["leader-elect-renew-deadline", "10s"],
    times: 1.25,
  },
];

/** The pairs of each program. It does not start if their values do not fit together. */
const PAIRS: { readonly [program in Program]?: readonly FlagPair[] } = {
  "kubelet": [
    { small: ["image-gc-low-threshold", "80"], large: ["image-gc-high-threshold", "85"] },
  ],
  "kube-controller-manager": ELECTION,
  "kube-scheduler": ELECTION,
  "etcd": [
    { small: ["heartbeat-interval", "100"], large: ["election-timeout", "1000"], times: 5 },
  ],
};

/** Removes both flags if their values do not fit together. */
function dropPair({ small, large, times }: FlagPair, args: Record<string, string>, path: Path) {
  const flags = [small, large];
  const [from, to] = flags.map(([flag, value]) => args[flag] ?? value);
  const [low = 0, high = 0] = [from, to].map((text = "") => parseDuration(text) ?? Number(text));
  if (times === undefined ? low < high : times * low <= high) return [];
  const given = flags.map(([flag]) => flag).filter((flag) => args[flag] !== undefined);
  for (const flag of given) delete args[flag];
  const relation = times === undefined ? "greater than" : `at least ${times} times`;
  const what = `${large[0]} (${to}) must be ${relation} ${small[0]} (${from})`;
  return given.map((flag) => violation([...path, flag], what));
}

/**
 * Removes a list of cipher suites that lacks the one that HTTP/2 requires for TLS 1.2, because the
 * program would not start. The API server adds the list to its defaults, and the kubelet uses TLS
 * 1.3 by default.
 */
function dropCiphers(program: Program, args: Record<string, string>, path: Path): Violation[] {
  const flag = program === "etcd" ? "cipher-suites" : "tls-cipher-suites";
  const hasDefaults = program === "kube-apiserver" ||
    (program === "kubelet" && !args["tls-min-version"]);
  const isUsable = /\bTLS_ECDHE_(RSA|ECDSA)_WITH_AES_128_GCM_SHA256\b/.test(args[flag] ?? "");
  if (!args[flag] || hasDefaults || isUsable || /1\.?3$/.test(args["tls-min-version"] ?? "")) {
    return [];
  }
  delete args[flag];
  const what = "HTTP/2 requires TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256; add it to the list";
  return [violation([...path, flag], what)];
}

/** Entries of lists that need another flag, by flag and entry. `*` is for all entries. */
const NEEDED_FLAGS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  "detect-local-mode": {
    BridgeInterface: "pod-bridge-interface",
    InterfaceNamePrefix: "pod-interface-name-prefix",
  },
  "authorization-mode": {
    ABAC: "authorization-policy-file",
    Webhook: "authorization-webhook-config-file",
  },
  "enable-admission-plugins": {
    EventRateLimit: "admission-control-config-file",
    ImagePolicyWebhook: "admission-control-config-file",
  },
  "enforce-node-allocatable": {
    "kube-reserved": "kube-reserved-cgroup",
    "system-reserved": "system-reserved-cgroup",
  },
  "eviction-soft": { "*": "eviction-soft-grace-period" },
};

/** The API server refuses all other `oidc-` flags unless both of these are set. */
const OIDC_FLAGS = ["oidc-issuer-url", "oidc-client-id"];

/**
 * Removes flags and entries that need another flag that is not set. The programs do not start with
 * them. Templates often have flags for OpenID Connect without values, which Kubernetes 1.20
 * accepted.
 */
function dropIncomplete(
  { flags }: ProgramOptions,
  args: Record<string, string>,
  path: Path,
): Violation[] {
  const notes: Violation[] = [];
  const note = (flag: string, what: string) => void notes.push(violation([...path, flag], what));
  for (const [flag, needs] of Object.entries(NEEDED_FLAGS)) {
    if (!args[flag]) continue;
    const kept = args[flag].split(",").filter((entry) => {
      const needed = (Object.hasOwn(needs, entry) ? needs[entry] : needs["*"]) ?? "";
      // The program may lack the needed flag: for Webhook, the kubelet asks the API server and
      // needs no file.
      if (needed === "" || args[needed] || !flags.known.has(needed)) return true;
      note(flag, `${entry} is ignored because ${needed} is not set`);
      return false;
    });
    if (kept.length === 0) delete args[flag];
    else args[flag] = kept.join(",");
  }
  const missing = OIDC_FLAGS.find((flag) => !args[flag]);
  for (const flag of Object.keys(args).filter((name) => name.startsWith("oidc-"))) {
    if (missing === undefined) break;
    if (args[flag] !== "") note(flag, `ignored because ${missing} is not set`);
    delete args[flag];
  }
  return notes;
}

/** Flags of the control plane with the path of a file. */
const FILE_FLAG =
  /^(kube)?config$|-((ca|cert|key)?file|(kube)?config|path|certificate|authority|client-key)$/;

/** Directories that the containers have without `extraVolumes`. */
const OWN_DIRECTORIES = /^\/(dev|etc\/ssl|proc|system\/secrets|tmp|usr)\//;

type UserFile = NonNullable<MachineConfig["machine"]["files"]>[number];

/** Returns why a program of the control plane cannot use the file in a flag, or undefined. */
export function fileFault(
  flag: string,
  value: string,
  volumes: readonly {
    readonly hostPath: string;
    readonly mountPath: string;
    readonly readonly?: boolean;
  }[],
  files: readonly Pick<UserFile, "path" | "permissions" | "content">[] = [],
  hasKmsV1: boolean = false,
): string | undefined {
  const wanted = plainPath(value);
  if (!FILE_FLAG.test(flag) || !value.startsWith("/") || OWN_DIRECTORIES.test(wanted)) {
    return undefined;
  }
  const trimmed = (path: string) => plainPath(`${path}/`).slice(0, -1);
  // A volume hides the files of those that are mounted above it.
  const [volume] = volumes.filter(({ mountPath }) =>
    `${wanted}/`.startsWith(`${trimmed(mountPath)}/`)
  )
    .sort((a, b) => trimmed(b.mountPath).length - trimmed(a.mountPath).length);
  // Only this flag has a file that the program writes.
  const isWritten = flag === "audit-log-path";
  if (!volume && isWritten && isAuditFile(wanted)) return undefined;
  if (!volume || (isWritten && volume.readonly)) {
    const kind = isWritten && volumes.some((one) => one.readonly)
      ? "writable directory"
      : "directory";
    return `${value} is not in a ${kind} mounted by extraVolumes`;
  }
  const onHost = trimmed(volume.hostPath) + wanted.slice(trimmed(volume.mountPath).length);
  const file = files.find(({ path }) => plainPath(path) === onHost);
  // The programs do not run as root.
  if (file && (file.permissions & 0o004) === 0) {
    return `the component cannot read ${file.path} unless its permissions are set to 0o644`;
  }
  // A KMS provider without `apiVersion: v2` has version 1.
  const count = (pattern: RegExp) => file?.content.match(pattern)?.length ?? 0;
  if (
    flag === "encryption-provider-config" && !hasKmsV1 &&
    count(/^[\s-]*kms:/gm) > count(/\bapiVersion: *["']?v2\b/g)
  ) {
    return `${value} uses a KMS v1 provider; set apiVersion: v2 on the provider, or set the ` +
      "feature gate KMSv1=true";
  }
  const version = /\bkubescheduler\.config\.k8s\.io\/(v\w+)/.exec(file?.content ?? "")?.[1] ?? "v1";
  return version === "v1"
    ? undefined
    : `${value} uses API version ${version}, which Kubernetes no longer supports; use v1`;
}

/** Returns whether a path names a file in the directory that the node mounts for the audit log. */
function isAuditFile(path: string): boolean {
  const isPlain = path.split("/").slice(1).every((name) => !["", ".", ".."].includes(name));
  return isPlain && path.startsWith(`${KUBE_AUDIT_DIR}/`);
}

function renamed(known: ReadonlySet<string>, flag: string): string {
  const name = Object.hasOwn(RENAMED_FLAGS, flag) ? RENAMED_FLAGS[flag] : undefined;
  return name !== undefined && known.has(name) ? name : flag;
}

/** Flags with only one valid value. The programs do not start with the values of older versions. */
const ONLY_VALUES: Readonly<Record<string, string>> = {
  "audit-log-version": "audit.k8s.io/v1",
  "audit-webhook-version": "audit.k8s.io/v1",
  "leader-elect-resource-lock": "leases",
  "logger": "zap",
};

function onlyValue(flag: string, minor: string): string | undefined {
  if (flag === "show-hidden-metrics-for-version") return `1.${Number(minor.split(".")[1]) - 1}`;
  return Object.hasOwn(ONLY_VALUES, flag) ? ONLY_VALUES[flag] : undefined;
}

interface ProgramSection {
  readonly program: Program;
  readonly path: readonly [string, keyof KubernetesImages | "etcd"];
  readonly of: (config: MachineConfig) => { readonly extraArgs?: Arguments } | undefined;
}

/** The programs with `extraArgs`. */
export const PROGRAM_SECTIONS: readonly ProgramSection[] = [
  { program: "kubelet", path: ["machine", "kubelet"], of: ({ machine }) => machine.kubelet },
  { program: "kube-apiserver", path: ["cluster", "apiServer"], of: (all) => all.cluster.apiServer },
  {
    program: "kube-controller-manager",
    path: ["cluster", "controllerManager"],
    of: ({ cluster }) => cluster.controllerManager,
  },
  { program: "kube-scheduler", path: ["cluster", "scheduler"], of: (all) => all.cluster.scheduler },
  { program: "kube-proxy", path: ["cluster", "proxy"], of: ({ cluster }) => cluster.proxy },
  { program: "etcd", path: ["cluster", "etcd"], of: ({ cluster }) => cluster.etcd },
];

/** Checks the flags of a program against the version of its image. */
export function checkSection(
  config: MachineConfig,
  { program, path, of }: ProgramSection,
): CheckedArguments {
  const [, name] = path;
  const tagged = name === "etcd"
    ? etcdMinorVersion(configuredEtcd(config))
    : imageVersion(configuredImages(config)[name]);
  const version = tagged ?? configuredKubernetes(config);
  return checkArguments(program, of(config)?.extraArgs ?? {}, [...path, "extraArgs"], version);
}

/** The programs have the flags in `extraArgs`. They do not start with unknown ones. */
export const knownFlags: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    PROGRAM_SECTIONS.map(({ program, path }) => [
      [...path, "extraArgs"].join("."),
      `Must be valid ${program} flags. Flags that have been removed are ignored with a warning.`,
    ]),
  ),
  *check(config) {
    for (const section of PROGRAM_SECTIONS) {
      if (section.of(config)?.extraArgs) yield* checkSection(config, section).unknown;
    }
  },
};
