import { join, resolve } from "node:path";
import { ARCHS, findArch, HOST_ARCH } from "$lib/arch/mod.ts";
import { flag, kebab, UsageError, type Values } from "$lib/cli/mod.ts";
import { checkEndpoint, type GenerateInput, type PatchOperation } from "$lib/config/mod.ts";
import { cacheDirectory } from "$lib/files/host_cache.ts";
import { imagePrefix } from "$lib/version/mod.ts";
import { type Boot, chooseBoot, hasStateDisk } from "../cluster/boot.ts";
import { MAX_NODES, type Milestone } from "../cluster/plan.ts";
import { type ClusterNetwork, DEFAULT_NETWORK, planNetwork } from "../cluster/network.ts";
import { parseUserDisk, userDisksConfig } from "../cluster/disks.ts";
import { findState, namedCluster } from "../cluster/state.ts";
import { registryMirrors } from "./gen_config.ts";
import { supportedVersion } from "../kubernetes/images.ts";
import { defaultKubeconfigPath } from "../kubernetes/kubeconfig.ts";
import type { Host } from "../host.ts";
import { readPatches } from "../patches.ts";
import { command, type Session } from "../session.ts";
import { commandFor } from "../output/commands.ts";
import { selectedCluster } from "../cluster/selection.ts";
import { show } from "../cluster/show.ts";

const ACCELERATORS = ["kvm", "hvf", "tcg"] as const;

/** Default memory in MiB, with and without Kubernetes. */
const MEMORY = { kubernetes: 4096, bare: 2048 } as const;

/** The files of `deno task image`. */
const BUILT = { kernel: "dist/vmlinuz-${ARCH}", initramfs: "dist/initramfs-${ARCH}.xz" } as const;

const hidden = { hidden: true } as const;

/**
 * Flags of 0.9 for containers and for CNI plugins on the host. They have no effect on QEMU
 * machines.
 */
const WITHOUT_EFFECT = {
  cniBinPath: flag.list("search path for CNI binaries", hidden),
  cniBundleUrl: flag.string("URL to download the CNI bundle from", hidden),
  cniCacheDir: flag.string("CNI cache directory path", hidden),
  cniConfDir: flag.string("CNI config directory path", hidden),
  dockerHostIp: flag.string("host IP to forward exposed ports to", hidden),
  exposedPorts: flag.string("ports/protocols to expose on init node", { short: "p", ...hidden }),
  image: flag.string("the image to use", hidden),
} as const;

/** Flags of 0.9 for features that do not exist here. */
const UNSUPPORTED = {
  initNodeAsEndpoint: flag.boolean("use the init node as endpoint", hidden),
  ipv6: flag.boolean("enable IPv6 network in the cluster", hidden),
  wireguardCidr: flag.string("CIDR of the WireGuard network", hidden),
} as const;

const ALTERNATIVES: Readonly<Record<keyof typeof UNSUPPORTED, string>> = {
  initNodeAsEndpoint: "give the address with --endpoint",
  ipv6: "the machines' network is IPv4",
  wireguardCidr: "describe the interfaces with --config-patch",
};

/** Flags of `cluster create` in 0.9 that do not apply to QEMU machines. */
export const FORMER_FLAGS = {
  ...WITHOUT_EFFECT,
  ...UNSUPPORTED,
  ipv4: flag.boolean("enable IPv4 network in the cluster", { fallback: true, ...hidden }),
} as const;

/**
 * Returns notes about flags of 0.9 without an effect.
 *
 * @throws {UsageError} for a flag whose feature does not exist
 */
export function formerFlagNotes(flags: Values<typeof FORMER_FLAGS>): string[] {
  if (!flags.ipv4) {
    throw new UsageError(`flag --ipv4=false is not supported: ${ALTERNATIVES.ipv6}`);
  }
  for (const [name, instead] of Object.entries(ALTERNATIVES)) {
    if (!isSet(flags[name as keyof typeof ALTERNATIVES])) continue;
    throw new UsageError(`flag --${kebab(name)} is not supported: ${instead}`);
  }
  return Object.keys(WITHOUT_EFFECT)
    .filter((name) => isSet(flags[name as keyof typeof WITHOUT_EFFECT]))
    .map((name) => `--${kebab(name)} has no effect on machines in QEMU`);
}

function isSet(value: boolean | string | readonly string[]): boolean {
  return typeof value === "boolean" ? value : value.length > 0;
}

const FLAGS = {
  arch: flag.string("cluster architecture", {
    fallback: HOST_ARCH.name,
    choices: Object.keys(ARCHS),
  }),
  accelerator: flag.string("accelerator of QEMU (auto, kvm, hvf, tcg)", {
    fallback: "auto",
    choices: ["auto", "kvm", "hvf", "tcg"],
  }),
  blank: flag.boolean("leave the nodes in maintenance mode, and write a folder for talosctl sync"),
  cidr: flag.string("CIDR of the cluster network", { fallback: DEFAULT_NETWORK.cidr }),
  configPatch: flag.repeated(
    "patch generated machineconfigs (JSON or YAML, or @FILE); can be repeated",
  ),
  cpus: flag.float("the share of CPUs as fraction (each container/VM)", { fallback: 2 }),
  crashdump: flag.boolean("print debug crashdump to stderr when cluster startup fails"),
  customCniUrl: flag.string("install custom CNI from the URL (Talos cluster)"),
  disk: flag.int("default limit on disk size in MB (each VM)", { fallback: 10240 }),
  // Set by `deno task up`.
  diskTemplate: flag.string("disk with unpacked container images to copy for /var", {
    hidden: true,
  }),
  diskImagePath: flag.string("disk image to start machines from (created by 'deno task disk')"),
  dnsDomain: flag.string("the dns domain to use for cluster", { fallback: "cluster.local" }),
  encryptEphemeral: flag.boolean("enable ephemeral partition encryption"),
  encryptState: flag.boolean("enable state partition encryption"),
  endpoint: flag.string("use endpoint instead of provider defaults"),
  folder: flag.string("the directory that --blank writes", {
    shownFallback: "the name of the cluster",
  }),
  initrdPath: flag.string("initramfs image to use", { fallback: BUILT.initramfs }),
  inputDir: flag.string("location of pre-generated config files", { short: "i" }),
  installImage: flag.string("the installer image to use", {
    shownFallback: "the installer of this release, or of the tag in $TAG",
  }),
  isoPath: flag.string("CD to start machines from (created by 'deno task iso')"),
  kubernetesVersion: flag.string("desired kubernetes version to run"),
  masters: flag.int("the number of masters to create", { fallback: 1 }),
  memory: flag.int("the limit on memory usage in MB (each container/VM)", {
    shownFallback: `${MEMORY.kubernetes}, or ${MEMORY.bare} with --skip-kubernetes`,
  }),
  mtu: flag.int("MTU of the cluster network", { fallback: DEFAULT_NETWORK.mtu }),
  nameservers: flag.list("list of nameservers to use", {
    shownFallback: "the nameservers of this host",
  }),
  // Set by `deno task up`.
  printProvisioner: flag.boolean("only print the faster provisioner for these flags", hidden),
  pxe: flag.string("directory to start machines from by iPXE (created by 'deno task pxe')"),
  registryInsecureSkipVerify: flag.list(
    "list of registry hostnames to skip TLS verification for",
  ),
  registryMirror: flag.list(
    "list of registry mirrors to use in format: <registry host>=<mirror URL>",
  ),
  skipInjectingConfig: flag.boolean(
    "leave machines without a configuration, and print how to apply it",
  ),
  skipKubeconfig: flag.boolean("skip merging kubeconfig from the created cluster"),
  skipKubernetes: flag.boolean(
    "only create the machines and wait for the Talos API",
  ),
  talosVersion: flag.string(
    "the desired Talos version to generate config for (if not set, defaults to image version)",
  ),
  useVip: flag.boolean(
    "use a virtual IP for the controlplane endpoint instead of the loadbalancer",
  ),
  userDisk: flag.list(
    "list of disks to create for each VM in format: <mount_point1>:<size1>:<mount_point2>:<size2>",
  ),
  vmlinuzPath: flag.string("the compressed kernel image to use", { fallback: BUILT.kernel }),
  wait: flag.boolean("wait for the cluster to be ready before returning", { fallback: true }),
  waitTimeout: flag.duration("timeout to wait for the cluster to be ready", {
    shownFallback: "as long as there is progress",
  }),
  withApplyConfig: flag.boolean("apply the configurations to machines in maintenance mode"),
  withBootloader: flag.undecided(
    "have machines install Talos to their own disk and boot from it",
    "true for a CD, a disk image and iPXE",
  ),
  withDebug: flag.boolean("enable debug in Talos config to send service logs to the console"),
  withInitNode: flag.boolean("create the cluster with an init node"),
  withUefi: flag.undecided(
    "use UEFI instead of BIOS",
    "true for a CD, a disk image and iPXE",
  ),
  workers: flag.int("the number of workers to create", { fallback: 0 }),
  ...FORMER_FLAGS,
} as const;

export const clusterCreateCommand = command({
  flags: FLAGS,
  async run(flags, session: Session) {
    checkCounts(flags.masters, flags.workers);
    for (const note of formerFlagNotes(flags)) session.out.note(note);
    const inContainers = session.globals.provisioner === "container";
    const refused = inContainers && machineFlag(flags);
    if (refused) {
      throw new UsageError(`flag --${refused} needs a virtual machine: use --provisioner qemu`);
    }
    for (const name of inContainers ? sizeFlags(session) : []) {
      session.out.note(`--${name} has no effect on containers, which share the host's resources`);
    }
    const excluded = flags.blank && NOT_BLANK.find((name) => flags[name]);
    if (excluded) throw new UsageError(`--blank and --${kebab(excluded)} exclude each other`);
    const network = clusterNetwork(flags);
    const { skipKubernetes, skipKubeconfig } = flags;
    const { name, directory } = selectedCluster(session);
    const arch = findArch(flags.arch).name;
    const file = (path: string): string => path.replaceAll("${ARCH}", arch);
    // `deno task image` writes the image of another architecture to a folder of that name.
    const built = (path: string, usual: string): string =>
      file(path === usual && arch !== HOST_ARCH.name ? path.replace("/", `/${arch}/`) : path);
    const boot = chooseBoot({
      arch,
      withUefi: flags.withUefi,
      withBootloader: flags.withBootloader,
      vmlinuzPath: built(flags.vmlinuzPath, BUILT.kernel),
      initrdPath: built(flags.initrdPath, BUILT.initramfs),
      isoPath: file(flags.isoPath),
      diskImagePath: file(flags.diskImagePath),
      pxe: flags.pxe,
      skipInjectingConfig: flags.skipInjectingConfig || flags.blank,
      withApplyConfig: flags.withApplyConfig,
      encrypts: flags.encryptState || flags.encryptEphemeral,
    });
    const { out, host, signal } = session;
    const patch = await readPatches(flags.configPatch);
    if (flags.printProvisioner) return await printProvisioner(session, flags, boot, patch);
    const userDisks = flags.userDisk.map(parseUserDisk);
    const { createCluster } = await import("../cluster/create.ts");
    const containers = inContainers ? await import("../cluster/containers/create.ts") : undefined;
    const created = await createCluster(host, {
      name,
      directory,
      arch,
      accelerator: ACCELERATORS.find((known) => known === flags.accelerator) ?? "auto",
      masters: flags.masters,
      workers: flags.workers,
      cpus: Math.max(1, Math.round(flags.cpus)),
      memoryMib: flags.memory || (skipKubernetes ? MEMORY.bare : MEMORY.kubernetes),
      diskMib: flags.disk,
      ...unlessEmpty("diskTemplate", flags.diskTemplate),
      userDisks,
      boot,
      initNode: flags.withInitNode,
      network,
      config: {
        ...generateInput(flags),
        ...unlessEmpty("installImage", installImage(flags, host)),
        ...userDisksConfig(userDisks, hasStateDisk(boot) ? 2 : 1),
      },
      inputDirectory: flags.inputDir === "" ? undefined : flags.inputDir,
      ...flags.blank && { folder: resolve(flags.folder || name) },
      patch,
      talosconfig: await session.talosconfigPath(),
      kubeconfig: skipKubeconfig ? undefined : defaultKubeconfigPath(host),
      crashdump: flags.crashdump,
      until: milestone(flags),
      limitMs: flags.waitTimeout || undefined,
      signal,
      say: (line) => out.note(line),
    }, containers?.createContainers);
    const { state, context, tag } = created;
    if (tag !== "" && skipKubernetes) out.note(`the API answers: Talos ${tag}`);
    for (const node of state.nodes) {
      out.note(`console: ${join(directory, node.name, "console.log")}`);
    }
    const suggest = (line: string) => `try: ${commandFor(namedCluster(state), line)}`;
    if (!state.folder) out.note(`context "${context}" is current, ${suggest("talosctl services")}`);
    if (state.kubeconfig) {
      out.note(
        `context "${state.kubeconfig.context}" of kubectl is current, ${
          suggest("kubectl get nodes")
        }`,
      );
    }
    show(session, state);
    if (!state.folder) return;
    const { syncCommand } = await import("../cluster/blank.ts");
    out.line(`\nthe nodes are blank; run: ${syncCommand(state.folder, state.nodes)}`);
  },
});

const NOT_BLANK = ["inputDir", "withApplyConfig", "withInitNode"] as const;

/** Flags for the firmware, the disks and the first boot of a machine. */
const MACHINE_FLAGS = [
  "diskImagePath",
  "encryptEphemeral",
  "encryptState",
  "isoPath",
  "pxe",
  "userDisk",
  "skipInjectingConfig",
  "withApplyConfig",
  "withBootloader",
  "withUefi",
] as const;

/** Returns the name of a given flag that containers cannot follow, or undefined. */
function machineFlag(flags: Values<typeof FLAGS>): string | undefined {
  if (flags.arch !== HOST_ARCH.name) return "arch";
  if (flags.accelerator !== "auto") return "accelerator";
  const name = MACHINE_FLAGS.find((name) => isSet(flags[name] ?? false));
  return name && kebab(name);
}

/** Returns the given flags for the size of a machine. */
function sizeFlags({ given }: Session): string[] {
  return ["cpus", "disk", "memory"].filter((name) => given.has(name));
}

/** Prints the provisioner of the selected cluster, or the one to create it with. */
async function printProvisioner(
  session: Session,
  flags: Values<typeof FLAGS>,
  boot: Boot,
  patch: readonly PatchOperation[],
) {
  const { host, out } = session;
  const directory = resolve(selectedCluster(session).directory);
  const existing = await findState(directory);
  if (existing) return out.line(existing.provisioner);
  const { chooseAccelerator, kernelOf } = await import("../cluster/accelerator.ts");
  const { chooseProvisioner, patchNeedsMachine } = await import("../cluster/containers/choice.ts");
  const { hostFault } = await import("../cluster/containers/host_tools.ts");
  const arch = findArch(flags.arch).name;
  const kernel = await kernelOf(boot.source, arch);
  const check = { arch, kernel, cacheDirectory: cacheDirectory(host.env) };
  const { provisioner, note } = await chooseProvisioner({
    needsMachines: machineFlag(flags) !== undefined || sizeFlags(session).length > 0 ||
      flags.installImage !== "" || patchNeedsMachine(patch),
    isEmulated: async () => (await chooseAccelerator(check)).accelerator === "tcg",
    hostFault: hostFault({ kubernetes: !flags.skipKubernetes, directory }),
  });
  if (note !== undefined) out.note(note);
  out.line(provisioner);
}

/** @throws {UsageError} if there is no control plane or too many nodes */
function checkCounts(masters: number, workers: number): void {
  if (masters >= 1 && workers >= 0 && masters + workers <= MAX_NODES) return;
  throw new UsageError(
    `cannot create ${masters} masters and ${workers} workers: a cluster has at least one master, ` +
      `and at most ${MAX_NODES} nodes`,
  );
}

/** @throws {UsageError} if the network is invalid */
function clusterNetwork(flags: Values<typeof FLAGS>): ClusterNetwork {
  try {
    return planNetwork(flags);
  } catch (error) {
    throw error instanceof RangeError ? new UsageError(error.message) : error;
  }
}

function milestone({ wait, skipKubernetes }: Values<typeof FLAGS>): Milestone {
  if (skipKubernetes) return wait ? "api" : "started";
  return wait ? "healthy" : "bootstrapped";
}

function generateInput(flags: Values<typeof FLAGS>): Partial<GenerateInput> {
  if (flags.endpoint !== "") checkEndpoint(flags.endpoint);
  const unverified = flags.registryInsecureSkipVerify;
  return {
    dnsDomain: flags.dnsDomain,
    debug: flags.withDebug,
    ...encrypted(flags),
    ...(flags.customCniUrl === "" ? {} : { cni: { name: "custom", urls: [flags.customCniUrl] } }),
    ...unlessEmpty("endpoint", flags.endpoint),
    ...(flags.kubernetesVersion === ""
      ? {}
      : { kubernetesVersion: supportedVersion(flags.kubernetesVersion) }),
    ...unlessEmpty("talosVersion", flags.talosVersion),
    ...registryMirrors(flags.registryMirror),
    ...(unverified.length === 0 ? {} : {
      registryConfig: Object.fromEntries(
        unverified.map((host) => [host, { tls: { insecureSkipVerify: true } }]),
      ),
    }),
  };
}

/** Returns the installer image of the flag, or that with the tag in `TAG`, or an empty string. */
export function installImage(
  { installImage }: Pick<Values<typeof FLAGS>, "installImage">,
  { env: { TAG } }: Pick<Host, "env">,
): string {
  return installImage || (TAG ? `${imagePrefix()}/installer:${TAG}` : "");
}

/** Encrypts with a key derived from the machine's node ID. */
function encrypted(
  { encryptState, encryptEphemeral }: Values<typeof FLAGS>,
): Pick<GenerateInput, "systemDiskEncryption"> {
  if (!encryptState && !encryptEphemeral) return {};
  const encryption = { provider: "luks2", keys: [{ nodeID: {}, slot: 0 }] };
  return {
    systemDiskEncryption: {
      ...(encryptState ? { state: encryption } : {}),
      ...(encryptEphemeral ? { ephemeral: encryption } : {}),
    },
  };
}

/** Returns an object with this property, or without it if the value is empty. */
function unlessEmpty<K extends string>(key: K, value: string): { [P in K]?: string } {
  return value === "" ? {} : { [key]: value } as { [P in K]?: string };
}
