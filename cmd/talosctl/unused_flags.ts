/**
 * Flags that a command accepts but would not use, as in scripts for Talos 0.9 or with an unset
 * variable.
 */
import { kebab, type Parsed, UsageError } from "$lib/cli/mod.ts";

type Flags = Parsed["flags"];

/** The commands, their flags, why these have no effect, and when. */
type Row = readonly [
  commands: string[],
  flags: string[],
  why: string,
  when: (flags: Flags) => unknown,
];

/** The flags of `cluster create` that only go into generated configurations. */
const GENERATED = [
  ...["customCniUrl", "dnsDomain", "encryptEphemeral", "encryptState", "installImage", "withDebug"],
  ...["kubernetesVersion", "registryInsecureSkipVerify", "registryMirror", "talosVersion"],
];

/** The commands that neither call a node nor read a folder. */
const WITHOUT_FOLDER = [
  ...["completion", "images", "validate", "machineconfig gen", "machineconfig patch"],
  ...["ca", "config", "crt", "csr", "key", "keypair", "secrets"].map((name) => `gen ${name}`),
  ...["add", "destroy", "show", "start", "stop"].map((name) => `cluster ${name}`),
  ...["add", "context", "contexts", "endpoint", "generate", "info", "merge", "node", "remove"]
    .map((name) => `config ${name}`),
  "etcd check-snapshot",
];

const UNUSED: readonly Row[] = [
  [
    ["apply-config", "edit", "patch", "config-history restore"],
    ["timeout"],
    "without --try",
    (flags) => !flags.try && flags.mode !== "try",
  ],
  [
    ["apply-config", "disks", "get", "version", "why"],
    ["endpoints"],
    "with --insecure, which connects directly to the node in --nodes",
    (flags) => flags.insecure && String(flags.endpoints) !== String(flags.nodes),
  ],
  [
    ["backup list", "backup restore", "backup verify"],
    ["virtualHost"],
    "without --bucket",
    (flags) => !flags.bucket,
  ],
  [
    ["bootstrap"],
    ["recoverSkipHashCheck"],
    "without --recover-from",
    (flags) => !flags.recoverFrom,
  ],
  [
    ["cluster create"],
    GENERATED,
    "with --input-dir; use --config-patch",
    (flags) => flags.inputDir,
  ],
  [
    ["config add", "gen config", "machineconfig gen"],
    ["endpoints", "nodes"],
    'on this command; use "talosctl config endpoint" and "talosctl config node"',
    () => true,
  ],
  [["cluster create"], ["folder"], "without --blank", (flags) => !flags.blank],
  [
    ["gen cluster", "gen talosconfig", "render"],
    ["context", "endpoints", "nodes"],
    "on this command, which gets the nodes from the cluster folder",
    () => true,
  ],
  [
    ["gen cluster"],
    ["kubernetesVersion", "vip", "vipInterface", "withSecrets"],
    "with --import, which reads this setting from the imported files",
    (flags) => flags.import,
  ],
  [["gen cluster"], ["schematic"], "without --import", (flags) => !flags.import],
  [["gen cluster"], ["vipInterface"], "without --vip", (flags) => !flags.vip],
  [["convert-k8s"], ["endpoint"], "because this command no longer converts anything", () => true],
  [
    ["gen secrets"],
    ["talosVersion"],
    "with --from-controlplane-config",
    (flags) => flags.fromControlplaneConfig,
  ],
  [["kubeconfig"], ["forceContextName"], "with --merge=false", (flags) => !flags.merge],
  [WITHOUT_FOLDER, ["folder"], "here", () => true],
  [["render", "serve"], ["context", "talosconfig"], "on this command; use --folder", () => true],
  [["list"], ["humanize"], "without --long", (flags) => !flags.long],
  [["serve"], ["any", "boot-port", "mac"], "with --boot=false", (flags) => !flags.boot],
  [["serve"], ["endpoints", "nodes"], "on this command; select machines with --mac", () => true],
  [["netstat"], ["listening"], "with --all", (flags) => flags.all],
  [
    ["reboot", "reset", "shutdown", "upgrade"],
    ["timeout"],
    "with --wait=false",
    (flags) => flags.wait === false,
  ],
];

/** What happens without each of these flags. That must not follow from an unset variable. */
const NEVER_EMPTY: Readonly<Record<string, string>> = {
  certFingerprint: "trust any node",
  nodesFilter: "select all nodes",
  roles: "grant admin access",
  state: "use the clusters in ~/.talos/clusters",
  systemLabelsToWipe: "erase the whole system disk",
};

/** The commands that read or change an existing context, which `--context` selects. */
const ON_CONTEXT = ["config endpoint", "config info", "config node"];
const ON_TALOSCONFIG = [...ON_CONTEXT, "config context", "config contexts", "config remove"];

/** Whether a flag selects the cluster or its nodes, so that `Selection` refuses an empty value. */
function isRefusedLater(command: string, name: string, flags: Flags): boolean {
  if (name === "nodes") return true;
  if (name === "context" && ON_CONTEXT.includes(command)) return true;
  if (name === "talosconfig" && ON_TALOSCONFIG.includes(command)) return true;
  const callsNoCluster = [...WITHOUT_FOLDER, "cluster create", "gen cluster"].includes(command);
  if (callsNoCluster || flags.insecure || flags.client) return false;
  if (name === "folder") return true;
  if (["gen talosconfig", "render", "serve"].includes(command)) return false;
  return name === "endpoints" || (["context", "talosconfig"].includes(name) && !flags.folder);
}

/**
 * Returns a warning for each given flag that has no effect.
 *
 * @param command its names after that of the program, such as `gen config`
 * @throws {UsageError} if that would do harm
 */
export function unusedFlags(command: string, { flags, given }: Parsed): string[] {
  return [...given].flatMap((name) => {
    const value = flags[name];
    const flag = `--${kebab(name)}`;
    if (String(value) === "") {
      const harm = NEVER_EMPTY[name];
      if (harm) throw new UsageError(`${flag} is empty; omit the flag if you want to ${harm}`);
      return isRefusedLater(command, name, flags)
        ? []
        : `${flag} has no effect because it is empty`;
    }
    if (Array.isArray(value) && value.includes("")) {
      return `an empty value in ${flag} has no effect`;
    }
    const row = UNUSED.find(([commands, names, , when]) =>
      commands.includes(command) && names.includes(name) && value !== false && when(flags)
    );
    return row ? `${flag} has no effect ${row[2]}` : [];
  });
}
