/**
 * Generates the file of a version in `lib/config/kubernetes` from its Go sources: command line
 * flags, feature gates, admission plugins, APIs and kinds.
 * Run it in the top folder of the repository.
 *
 *     deno run -A mkimage/components/program_options.ts 1.37.3    # also updates its Go module
 *     deno run -A mkimage/components/program_options.ts etcd 3.6.17
 *
 * @module
 */
import { readdir } from "node:fs/promises";
import { run } from "../tools.ts";
import { updateModule } from "./kubernetes_module.ts";

/** Sources of flags that several Kubernetes programs have, by module. */
const COMMON = ["component-base"];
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
    "cloud-provider/options/kubecloudshared.go",
    "cloud-provider/options/cloudprovider.go",
  ],
  "kube-scheduler": [...SERVER, "kubernetes/cmd/kube-scheduler/app"],
  "kube-proxy": ["kubernetes/cmd/kube-proxy/app"],
};

/** Defined with computed names, or by libraries that are not searched. */
const OTHER_FLAGS = ["help", "version", "v", "vmodule", "feature-gates"];
const OTHER_KUBELET_FLAGS = [...OTHER_FLAGS, "housekeeping-interval"];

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

/** Directories that define feature gates. */
const GATES = [
  "apiserver/pkg/features",
  "client-go/features",
  "component-base",
  "controller-manager/pkg/features",
  "kubernetes/pkg/features",
];

/** Names of Go constants and examples in these sources that are not feature gates. */
const NO_GATES = ["CPUCFSQuotaPeriod", "LoggingStableOptions", "MyFeature"]
  .concat("RuntimeClassInImageCriAPI");

/** Directories that define admission plugins. */
const PLUGINS = ["kubernetes/plugin/pkg/admission", "apiserver/pkg/admission/plugin"];

type Directories = ReadonlyMap<string, string>;

/** Downloads the modules of a Kubernetes version, and returns their directories. */
async function kubernetes(version: string): Promise<Directories> {
  const minor = version.replace(/^1\./, "");
  const staging = ["api", "apiserver", "component-base", "controller-manager", "cloud-provider"]
    .concat("client-go");
  return await download([
    ["kubernetes", `k8s.io/kubernetes@v${version}`],
    ...staging.map((name): [string, string] => [name, `k8s.io/${name}@v0.${minor}`]),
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

/** The function with the release that has introduced a kind. */
const INTRODUCED = /\(in \*(\w+)\) APILifecycleIntroduced\(\)[^{]*\{\s*return 1, (\d+)/g;

/** Returns the kinds that a minor version has added to an API, as `group/version/Kind`. */
export function newKindsIn(source: string, apiVersion: string, minor: number): string[] {
  const group = /\bGroupName\s*=\s*"([\w.-]*)"/.exec(source)?.[1];
  const prefix = group ? `${group}/${apiVersion}` : apiVersion;
  return [...source.matchAll(INTRODUCED)]
    .filter(([, kind = "", since]) => Number(since) === minor && !kind.endsWith("List"))
    .map(([, kind]) => `${prefix}/${kind}`);
}

/** Returns the kinds that are stable, and so served by default, for the first time. */
async function newKinds(directories: Directories, version: string): Promise<string[]> {
  const minor = Number(version.split(".")[1]);
  const found: string[] = [];
  for (const path of await readdir(directories.get("api")!, { recursive: true })) {
    const apiVersion = /^\w+\/(v\d+)$/.exec(path)?.[1];
    if (apiVersion === undefined) continue;
    const files = ["register.go", "zz_generated.prerelease-lifecycle.go"];
    const source = await sources(directories, files.map((file) => `api/${path}/${file}`));
    found.push(...newKindsIn(source, apiVersion, minor));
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

/** Like `lockedGates()`, for the gates of client-go, which that list leaves out. */
export function lockedClientGates(source: string): string[] {
  const locked = /^\t(\w+): \{\n(?:\t\t.*\n)*\t\t.* Default: (\w+),.*LockToDefault: true.*\n\t\}/gm;
  return [...source.matchAll(locked)].map(([, name, value]) => `${name}=${value}`);
}

function listing(names: Iterable<string>): string {
  const lines = [""];
  for (const name of [...new Set(names)].sort()) {
    if (`${lines.at(-1)} ${name}`.length > 100) lines.push("");
    lines.push(`${lines.pop()} ${name}`.trim());
  }
  return lines.length === 1 && lines[0]!.length < 76
    ? `"${lines[0]}"`
    : `\`\n${lines.join("\n")}\``;
}

/** Returns the source text of a program's `FlagTable`. */
function flagTable(program: string, source: string, more: readonly string[]): string {
  const foreign = [...NO_FLAGS, ...FOREIGN_FLAGS[program] ?? []];
  const flags = new Set([...flagsIn(source), ...more]).difference(new Set(foreign));
  const ofType = (...types: Parameters<typeof typedFlagsIn>[1][]) =>
    types.flatMap((type) => typedFlagsIn(source, type)).filter((one) => flags.has(one));
  const typed = {
    boolean: ofType("Bool"),
    integer: ofType("Int", "Uint"),
    number: ofType("Float"),
    duration: ofType("Duration"),
  };
  const text = flags.difference(new Set(Object.values(typed).flat()));
  const rows = Object.entries({ ...typed, text });
  return `{\n${rows.map(([type, names]) => `${type}: ${listing(names)},\n`).join("")}}`;
}

async function kubernetesFields(version: string): Promise<string[]> {
  const directories = await kubernetes(version);
  const flags: string[] = [];
  for (const [program, paths] of Object.entries(PROGRAMS)) {
    let source = await sources(directories, [...COMMON, ...paths]);
    // Until 1.36, kube-controller-manager has these flags of the cloud providers.
    if (source.includes("cpoptions.ServiceControllerOptions")) {
      source += await sources(directories, ["cloud-provider/options/servicecontroller.go"]);
    }
    const other = program === "kubelet" ? OTHER_KUBELET_FLAGS : OTHER_FLAGS;
    flags.push(`"${program}": ${flagTable(program, source, other)},`);
  }
  const reference = `${directories.get("kubernetes")}/test/compatibility_lifecycle/reference`;
  const list = await Deno.readTextFile(`${reference}/versioned_feature_list.yaml`);
  const names = [...list.matchAll(/^- name: (\w+)/gm)].map(([, name = ""]) => name);
  const gates = [...names, ...gatesIn(await sources(directories, GATES))]
    .filter((name) => !NO_GATES.includes(name));
  const clientSource = await sources(directories, ["client-go/features"]);
  return [
    `flags: {\n${flags.join("\n")}\n}`,
    `gates: ${listing(gates)}`,
    `lockedGates: ${listing([...lockedGates(list), ...lockedClientGates(clientSource)])}`,
    `admissionPlugins: ${listing(pluginsIn(await sources(directories, PLUGINS)))}`,
    `apiVersions: ${listing(await apiVersions(directories))}`,
    `newKinds: ${listing(await newKinds(directories, version))}`,
  ];
}

async function etcdFields(version: string): Promise<string[]> {
  const directories = await download([["etcd", `go.etcd.io/etcd/server/v3@v${version}`]]);
  const source = await sources(directories, ["etcd/embed", "etcd/etcdmain", "etcd/features"]);
  return [`flags: ${flagTable("etcd", source, ["feature-gates"])}`];
}

async function write(name: string, version: string, fields: readonly string[]): Promise<void> {
  const path = `lib/config/kubernetes/${name}.ts`;
  const header = "// Generated by mkimage/components/program_options.ts.";
  const body = [`version: "${version}"`, ...fields].join(",\n");
  await Deno.writeTextFile(path, `${header}\nexport default {\n${body},\n};\n`);
  await run(Deno.execPath(), ["fmt", path]);
}

if (import.meta.main) {
  const version = Deno.args.at(-1) ?? "";
  if (!/^\d+\.\d+\.\d+$/.test(version)) throw new TypeError("Expected a version such as 1.37.3");
  if (Deno.args[0] === "etcd") await write("etcd", version, await etcdFields(version));
  else {
    await write(`v${version.split(".", 2).join("_")}`, version, await kubernetesFields(version));
    await updateModule(version);
  }
}
