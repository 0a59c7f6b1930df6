/**
 * Generates `program_options.ts` and `typed_flags.ts` in `lib/config/validate`: the command line flags and
 * feature gates of Kubernetes and etcd, read from the Go sources of the versions that this release uses, and
 * those of older versions that have been removed since. Run it in the top folder of the repository.
 *
 * @module
 */
import { readdir } from "node:fs/promises";
import { ETCD_VERSION, KUBERNETES_VERSION } from "$lib/config/mod.ts";

/** Versions whose options users may still have in their configurations. 0.9 used the first. */
const FORMER_KUBERNETES = ["1.20.5", "1.24.17", "1.28.15", "1.32.8"];
const FORMER_ETCD = "3.5.21";

/** Sources of flags that several Kubernetes programs have, by module. */
const COMMON = ["component-base", "klog"];
const SERVER = ["authentication", "authorization", "serving", "serving_with_loopback"]
  .concat("deprecated_insecure_serving")
  .map((name) => `apiserver/pkg/server/options/${name}.go`);

/** Directories and files that define the flags of a program. */
const PROGRAMS: Readonly<Record<string, readonly string[]>> = {
  "kubelet": ["kubernetes/cmd/kubelet/app/options", "kubernetes/pkg/kubelet/config"],
  "kube-apiserver": [
    "apiserver/pkg/server/options",
    "kubernetes/cmd/kube-apiserver/app",
    "kubernetes/pkg/kubeapiserver/options",
    "kubernetes/pkg/controlplane/apiserver/options",
    "kubernetes/plugin/pkg/admission",
  ],
  "kube-controller-manager": [
    ...SERVER,
    "kubernetes/cmd/kube-controller-manager/app",
    "controller-manager",
    "cloud-provider/options",
  ],
  "kube-scheduler": [...SERVER, "kubernetes/cmd/kube-scheduler/app"],
  "kube-proxy": ["kubernetes/cmd/kube-proxy/app"],
};

/** Defined with computed names, or by libraries that are not searched. */
const OTHER_FLAGS = ["help", "version", "v", "vmodule", "feature-gates"];

const LEADER = ["", "-lease-duration", "-renew-deadline", "-resource-lock", "-resource-name"]
  .concat("-resource-namespace", "-retry-period").map((end) => `leader-elect${end}`);
const METRICS = ["allow-metric-labels", "allow-metric-labels-manifest", "disabled-metrics"];
const VERSIONS = ["emulated-version", "min-compatibility-version"];
/** Names in the sources of all programs that look like flags but are not. */
const NO_FLAGS = ["feature-gate", "log-file-size"];

/** Flags in the searched sources that belong to other programs: these programs reject them. */
const FOREIGN_FLAGS: Readonly<Record<string, readonly string[]>> = {
  "kubelet": [...LEADER, ...METRICS, ...VERSIONS, "show-hidden-metrics-for-version"],
  "kube-apiserver": [
    ...LEADER,
    ...["authentication-kubeconfig", "authentication-skip-lookup", "kubeconfig"],
    ...["authentication-tolerate-lookup-failure", "authorization-always-allow-paths"],
    "authorization-kubeconfig",
  ],
  "kube-controller-manager": [
    ...["concurrent-node-syncs", "node-status-update-frequency", "webhooks"],
    ...["bind-address", "cert-dir", "secure-port", "tls-cert-file", "tls-private-key-file"]
      .map((name) => `webhook-${name}`),
  ],
  "kube-proxy": [...LEADER, ...METRICS, ...VERSIONS],
  // Flags of etcd's proxies and of its client.
  "etcd": [
    ...["advertise-client-url", "cacert", "cert", "debug", "dial-keepalive-time"],
    ...["dial-keepalive-timeout", "endpoints", "endpoints-auto-sync-interval"],
    ...["experimental-enable-grpc-logging", "experimental-leasing-prefix"],
    ...["experimental-serializable-ordering", "insecure-discovery", "insecure-skip-tls-verify"],
    ...["key", "listen-addr", "listen-cipher-suites", "max-recv-bytes", "max-send-bytes"],
    ...["metrics-addr", "namespace", "permit-without-stream", "resolver-prefix", "resolver-ttl"],
    "retry-delay",
  ],
};

/** Flags of earlier versions that the searched sources lack. */
const FORMER_FLAGS: Readonly<Record<string, readonly string[]>> = {
  "kubelet": ["show-hidden-metrics-for-version"],
  // 0.9 used etcd 3.4, which is another module.
  "etcd": ["debug", "log-output", "log-package-levels"],
};

/** Directories that define feature gates. */
const GATES = ["kubernetes/pkg/features", "apiserver/pkg/features", "component-base"]
  .concat("controller-manager/pkg/features", "kubernetes/cmd/kubeadm/app/features");

/** Names of Go constants and examples in these sources that are not feature gates. */
const NO_GATES = ["CPUCFSQuotaPeriod", "LoggingStableOptions", "MyFeature"]
  .concat("RuntimeClassInImageCriAPI");

/** Directories that define admission plugins. */
const PLUGINS = ["kubernetes/plugin/pkg/admission", "apiserver/pkg/admission/plugin"];

type Directories = ReadonlyMap<string, string>;

/** Downloads the modules of a Kubernetes version, and returns their directories. */
async function kubernetes(version: string): Promise<Directories> {
  const minor = version.replace(/^1\./, "");
  const staging = ["apiserver", "component-base", "controller-manager", "cloud-provider"];
  return await download([
    ["kubernetes", `k8s.io/kubernetes@v${version}`],
    ...staging.map((name): [string, string] => [name, `k8s.io/${name}@v0.${minor}`]),
    // Later versions have removed the flags of klog.
    ...(minor.startsWith("20.") ? [["klog", "k8s.io/klog/v2@v2.4.0"] as [string, string]] : []),
  ]);
}

async function download(modules: readonly [string, string][]): Promise<Directories> {
  const command = new Deno.Command("go", {
    args: ["mod", "download", "-json", ...modules.map(([, module]) => module)],
    cwd: Deno.env.get("TMPDIR") ?? "/tmp",
    stderr: "inherit",
  });
  const { success, stdout } = await command.output();
  if (!success) throw new Error("Cannot download the sources: go mod download failed");
  const found = new TextDecoder().decode(stdout).matchAll(/"Dir": "([^"]+)"/g);
  return new Map([...found].map(([, directory = ""], i) => [modules[i]![0], directory]));
}

async function sources(directories: Directories, paths: readonly string[]): Promise<string> {
  const texts: string[] = [];
  for (const path of paths) {
    const [name = "", ...rest] = path.split("/");
    const top = directories.get(name);
    const place = top && [top, ...rest].join("/");
    const info = place && await Deno.stat(place).catch(() => undefined);
    if (!info) continue;
    const files = info.isFile ? [""] : (await readdir(place, { recursive: true })).sort();
    for (const file of files) {
      if (file !== "" && !/(?<!_test|_windows)\.go$/.test(file)) continue;
      texts.push(await Deno.readTextFile(file === "" ? place : `${place}/${file}`));
    }
  }
  return texts.join("\n");
}

/** A call that defines a flag, up to its name: `fs.StringVar(&o.Name, "name"`. */
const DEFINITION =
  /\b(?:\w*Var(?:PF?|F)?\((?:[^,()"]|\([^()]*\)|\((?:[^()]|\([^()]*\))*\))+,\s*|(?:register(?:Deprecated)?|Register)\((?:\w+,\s*){1,2}|[fF]s\.(?:String|Bool|Int|Duration|StringSlice)P?\()(?:"([\w.-]+)"|fmt\.Sprintf\("([\w%-]+)"|(\w+)\b)/g;

/** Returns the names of the flags for the audit log and its webhook, which one call defines. */
function expanded(pattern: string): string[] {
  return ["log", "webhook"].map((one) => pattern.replace("%s", one));
}

/** Returns the names of the flags that Go sources define. */
export function flagsIn(source: string): string[] {
  const names = new Set<string>();
  for (const [, text, pattern, constant] of source.matchAll(DEFINITION)) {
    const value = constant && new RegExp(`\\b${constant}\\s*=\\s*"([\\w.-]+)"`).exec(source)?.[1];
    const found = pattern ? expanded(pattern) : [];
    for (const name of [text, value, ...found]) if (name) names.add(name.replaceAll("_", "-"));
  }
  return [...names];
}

/** A call that defines a flag with a boolean, a number or a duration. */
const TYPED =
  /\b\w+\.(Bool|Int|Uint|Float|Duration)(?:8|16|32|64)?Var\((?:[^,()"]|\([^()]*\)|\((?:[^()]|\([^()]*\))*\))+,\s*(?:"([\w.-]+)"|fmt\.Sprintf\("([\w%-]+)")/g;

/** Returns the flags of a type that Go sources define. */
export function typedFlagsIn(
  source: string,
  type: "Bool" | "Int" | "Uint" | "Float" | "Duration",
): string[] {
  return [...source.matchAll(TYPED)].filter(([, one]) => one === type)
    .flatMap(([, , name, pattern = ""]) => name ?? expanded(pattern))
    .map((name) => name.replaceAll("_", "-"));
}

/** Returns the feature gates that Go sources define. */
export function gatesIn(source: string): string[] {
  return [...source.matchAll(/\bFeature\s*=\s*"(\w+)"/g)].map(([, name = ""]) => name);
}

/** Returns the admission plugins that Go sources define. */
export function pluginsIn(source: string): string[] {
  return [...source.matchAll(/\bPluginName\s*=\s*"(\w+)"/g)].map(([, name = ""]) => name);
}

/** Returns the versions of an API group, from the sources that name and register it. */
export function apiVersionsIn(source: string): string[] {
  const group = /\bGroupName\s*=\s*"([\w.-]*)"/.exec(source)?.[1];
  const versions = [...source.matchAll(/"k8s\.io\/kubernetes\/pkg\/apis\/\w+\/(v\w+)"/g)];
  return versions.map(([, version]) => `${group}/${version}`);
}

/** API versions that are defined in other Go modules. */
const OTHER_APIS = ["apiextensions.k8s.io", "apiregistration.k8s.io"].flatMap((group) =>
  ["v1", "v1beta1"].map((version) => `${group}/${version}`)
);

/** Returns the versions of all API groups. */
async function apiVersions(version: Directories): Promise<string[]> {
  const found = [...OTHER_APIS];
  for (const group of await readdir(`${version.get("kubernetes")}/pkg/apis`)) {
    const files = ["register.go", "install/install.go"];
    const paths = files.map((file) => `kubernetes/pkg/apis/${group}/${file}`);
    found.push(...apiVersionsIn(await sources(version, paths)));
  }
  return found;
}

/** Returns the gates that cannot be changed, with their value, from Kubernetes' list of gates. */
export function lockedGates(list: string): string[] {
  return list.split(/^- name: /m).slice(1).flatMap((entry) => {
    const last = entry.slice(entry.lastIndexOf("- default:"));
    const value = /default: (\w+)/.exec(last)?.[1];
    return /lockToDefault: true/.test(last) ? [`${entry.split("\n")[0]}=${value}`] : [];
  });
}

function listing(names: Iterable<string>): string {
  const lines = [""];
  for (const name of [...new Set(names)].sort()) {
    if (`${lines.at(-1)} ${name}`.length > 96) lines.push("");
    lines.push(`${lines.pop()} ${name}`.trim());
  }
  return `words(\`\n${lines.join("\n")}\n\`)`;
}

/** Returns the texts of the generated files by name. */
async function generate(): Promise<Record<string, string>> {
  const current = await kubernetes(KUBERNETES_VERSION);
  const former: Directories[] = [];
  for (const version of FORMER_KUBERNETES) former.push(await kubernetes(version));
  const flags: string[] = [];
  const typed: string[] = [];
  const removed: string[] = [];
  const add = (
    program: string,
    source: string,
    found: readonly string[],
    before: readonly string[],
  ) => {
    const foreign = [...NO_FLAGS, ...FOREIGN_FLAGS[program] ?? []];
    const now = found.filter((name) => !foreign.includes(name));
    const ofType = (...types: Parameters<typeof typedFlagsIn>[1][]) =>
      listing(
        types.flatMap((type) => typedFlagsIn(source, type)).filter((one) => now.includes(one)),
      );
    typed.push(
      `  "${program}": {`,
      `    boolean: ${ofType("Bool")},`,
      `    integer: ${ofType("Int", "Uint")},`,
      `    number: ${ofType("Float")},`,
      `    duration: ${ofType("Duration")},`,
      "  },",
    );
    const gone = before.filter((name) => !found.includes(name) && !foreign.includes(name));
    flags.push(`  "${program}": ${listing(now)},`);
    removed.push(`  "${program}": ${listing([...gone, ...FORMER_FLAGS[program] ?? []])},`);
  };
  for (const [program, paths] of Object.entries(PROGRAMS)) {
    const read = (version: Directories) => sources(version, [...COMMON, ...paths]);
    const source = await read(current);
    const before = await Promise.all(former.map(read));
    add(program, source, [...flagsIn(source), ...OTHER_FLAGS], before.flatMap(flagsIn));
  }
  const etcd = async (version: string) =>
    await sources(await download([["etcd", `go.etcd.io/etcd/server/v3@v${version}`]]), [
      "etcd/embed",
      "etcd/etcdmain",
      "etcd/features",
    ]);
  const source = await etcd(ETCD_VERSION);
  add("etcd", source, [...flagsIn(source), "feature-gates"], flagsIn(await etcd(FORMER_ETCD)));
  const list = await Deno.readTextFile(
    `${
      current.get("kubernetes")
    }/test/compatibility_lifecycle/reference/versioned_feature_list.yaml`,
  );
  const names = [...list.matchAll(/^- name: (\w+)/gm)].map(([, name = ""]) => name);
  const gates = [...names, ...gatesIn(await sources(current, GATES))]
    .filter((name) => !NO_GATES.includes(name));
  const plugins = pluginsIn(await sources(current, PLUGINS));
  const before = async (paths: readonly string[]) =>
    (await Promise.all(former.map((one) => sources(one, paths)))).join("\n");
  const formerGates = gatesIn(await before(GATES))
    .filter((name) => !gates.includes(name) && !NO_GATES.includes(name));
  const formerPlugins = pluginsIn(await before(PLUGINS)).filter((name) => !plugins.includes(name));
  const header = (content: string) =>
    `/**
 * ${content} of Kubernetes ${KUBERNETES_VERSION} and etcd ${ETCD_VERSION}.
 *
 * Generated by mkimage/components/program_options.ts.
 *
 * @module
 */
`;
  const options = `${header("Command line flags and feature gates")}
/** Returns the words of a text. */
export function words(text: string): ReadonlySet<string> {
  return new Set(text.match(/\\S+/g));
}

/** A program that gets flags from the configuration. */
export type Program = keyof typeof FLAGS;

/** The flags of each program. */
export const FLAGS = {
${flags.join("\n")}
} as const;

/** Flags that earlier versions had. */
export const REMOVED_FLAGS: Readonly<Record<Program, ReadonlySet<string>>> = {
${removed.join("\n")}
};

/** The feature gates of Kubernetes. */
export const FEATURE_GATES = ${listing(gates)};

/** Feature gates that only accept this value. */
export const LOCKED_GATES = ${listing(lockedGates(list))};

/** Feature gates that earlier versions had. */
export const REMOVED_GATES = ${listing(formerGates)};

/** The admission plugins of the API server. */
export const ADMISSION_PLUGINS = ${listing(plugins)};

/** Admission plugins that earlier versions had. */
export const REMOVED_PLUGINS = ${listing(formerPlugins)};

/** The versions of Kubernetes' API groups. */
export const API_VERSIONS = ${listing(await apiVersions(current))};
`;
  const types = `${header("Types of the command line flags")}
import { type Program, words } from "./program_options.ts";

type FlagType = "boolean" | "integer" | "number" | "duration";

/** Flags whose values have a certain type. All others are texts, lists or mappings. */
export const TYPED_FLAGS: {
  readonly [program in Program]: { readonly [type in FlagType]: ReadonlySet<string> };
} = {
${typed.join("\n")}
};
`;
  return { "program_options.ts": options, "typed_flags.ts": types };
}

if (import.meta.main) {
  for (const [name, text] of Object.entries(await generate())) {
    await Deno.writeTextFile(`lib/config/validate/${name}`, text);
  }
}
