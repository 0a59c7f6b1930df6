/** Flags that a command accepts but would not use, as in scripts for Talos 0.9. */
import { kebab, type Parsed } from "$lib/cli/mod.ts";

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
  ...["add", "context", "contexts", "endpoint", "export"].map((name) => `config ${name}`),
  ...["generate", "info", "merge", "node", "remove"].map((name) => `config ${name}`),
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
    'on this command; use "talosctl config endpoint ADDRESS" and "talosctl config node ADDRESS"',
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

/**
 * Returns a warning for each given flag that has no effect.
 *
 * @param command the command's name without the program's, such as `gen config`
 */
export function unusedFlags(command: string, { flags, given }: Parsed): string[] {
  return [...given].flatMap((name) => {
    const value = flags[name];
    const row = UNUSED.find(([commands, names, , when]) =>
      commands.includes(command) && names.includes(name) && value !== false && when(flags)
    );
    return row ? `--${kebab(name)} has no effect ${row[2]}` : [];
  });
}
