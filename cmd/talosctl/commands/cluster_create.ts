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
  cniBinPath: flag.list("ignored", hidden),
  cniBundleUrl: flag.string("ignored", hidden),
  cniCacheDir: flag.string("ignored", hidden),
  cniConfDir: flag.string("ignored", hidden),
  dockerHostIp: flag.string("ignored", hidden),
  exposedPorts: flag.string("ignored", { short: "p", ...hidden }),
  image: flag.string("ignored", hidden),
} as const;

/** Flags of 0.9 for features that do not exist here. */
const UNSUPPORTED = {
  initNodeAsEndpoint: flag.boolean("not supported", hidden),
  ipv6: flag.boolean("not supported", hidden),
  wireguardCidr: flag.string("not supported", hidden),
} as const;

const ALTERNATIVES: Readonly<Record<keyof typeof UNSUPPORTED, string>> = {
  initNodeAsEndpoint: "set the address with --endpoint",
  ipv6: "local clusters only support IPv4",
  wireguardCidr: "configure the interfaces with --config-patch",
};

/** Flags of `cluster create` in 0.9 that do not apply to QEMU machines. */
export const FORMER_FLAGS = {
  ...WITHOUT_EFFECT,
  ...UNSUPPORTED,
  ipv4: flag.boolean("cannot be turned off", { fallback: true, ...hidden }),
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
    .map((name) => `--${kebab(name)} has no effect on QEMU VMs`);
}

function isSet(value: boolean | string | readonly string[]): boolean {
  return typeof value === "boolean" ? value : value.length > 0;
}

const FLAGS = {
  arch: flag.string("CPU architecture of the nodes", {
    fallback: HOST_ARCH.name,
    choices: Object.keys(ARCHS),
  }),
  accelerator: flag.string("QEMU accelerator: auto, kvm, hvf or tcg", {
    fallback: "auto",
    choices: ["auto", "kvm", "hvf", "tcg"],
  }),
  blank: flag.boolean(
    "leave the nodes in maintenance mode and write a cluster folder for 'talosctl sync'",
  ),
  cidr: flag.string("IPv4 subnet for the nodes", { fallback: DEFAULT_NETWORK.cidr }),
  configPatch: flag.repeated(
    "patch every machine configuration (JSON, YAML or @FILE); can be repeated",
  ),
  cpus: flag.float("CPUs per VM, rounded to a whole number", { fallback: 2 }),
  crashdump: flag.boolean("print the nodes' logs if the cluster fails to start"),
  customCniUrl: flag.string("URL of a CNI manifest to install instead of flannel"),
  disk: flag.int("disk size per VM, in MiB", { fallback: 10240 }),
  // Set by `deno task up`.
  diskTemplate: flag.string("disk with unpacked container images to use as a template for /var", {
    hidden: true,
  }),
  diskImagePath: flag.string("boot the VMs from this disk image (built by 'deno task disk')"),
  dnsDomain: flag.string("DNS domain for Kubernetes Services", { fallback: "cluster.local" }),
  encryptEphemeral: flag.boolean("encrypt the EPHEMERAL partition (/var)"),
  encryptState: flag.boolean("encrypt the STATE partition, which holds the configuration"),
  endpoint: flag.string("Kubernetes API URL to put in the machine configurations"),
  folder: flag.string("with --blank, the path of the cluster folder to create", {
    shownFallback: "the cluster name",
  }),
  initrdPath: flag.string("initramfs to boot the VMs with", { fallback: BUILT.initramfs }),
  inputDir: flag.string(
    "use the machine configurations in this directory instead of generating them",
    { short: "i" },
  ),
  installImage: flag.string("installer image to put in the machine configurations", {
    shownFallback: "this release's installer, or the one tagged $TAG",
  }),
  isoPath: flag.string("boot the VMs from this ISO image (built by 'deno task iso')"),
  kubernetesVersion: flag.string("Kubernetes version to install"),
  masters: flag.int("number of control plane nodes", { fallback: 1 }),
  memory: flag.int("memory per VM, in MiB", {
    shownFallback: `${MEMORY.kubernetes}, or ${MEMORY.bare} with --skip-kubernetes`,
  }),
  mtu: flag.int("MTU for the nodes' network interfaces", { fallback: DEFAULT_NETWORK.mtu }),
  nameservers: flag.list("DNS servers for the nodes", {
    shownFallback: "this computer's DNS servers",
  }),
  // Set by `deno task up`.
  printProvisioner: flag.boolean(
    "print the fastest provisioner that supports these flags, and exit",
    hidden,
  ),
  pxe: flag.string("boot the VMs with iPXE from this directory (built by 'deno task pxe')"),
  registryInsecureSkipVerify: flag.list(
    "registries whose TLS certificates the nodes should not verify",
  ),
  registryMirror: flag.list(
    "pull a registry's images from a mirror, given as REGISTRY=URL",
  ),
  skipInjectingConfig: flag.boolean(
    "start the VMs unconfigured and print how to configure them",
  ),
  skipKubeconfig: flag.boolean("don't add the cluster to your kubeconfig"),
  skipKubernetes: flag.boolean(
    "don't start Kubernetes; only wait for the Talos API",
  ),
  talosVersion: flag.string(
    "generate configurations that are compatible with this Talos version, such as v0.8",
  ),
  useVip: flag.boolean(
    "reach the Kubernetes API through a virtual IP instead of a load balancer",
  ),
  userDisk: flag.list(
    "add a disk to each VM, with partitions given as MOUNTPOINT:SIZE[:MOUNTPOINT:SIZE...]",
  ),
  vmlinuzPath: flag.string("kernel to boot the VMs with", { fallback: BUILT.kernel }),
  wait: flag.boolean("wait until the cluster is ready", { fallback: true }),
  waitTimeout: flag.duration("timeout for --wait", {
    shownFallback: "none, as long as the cluster makes progress",
  }),
  withApplyConfig: flag.boolean(
    "boot the VMs into maintenance mode, then configure them through the API",
  ),
  withBootloader: flag.undecided(
    "install the operating system on each VM's disk and boot from there",
    "true when booting from an ISO, a disk image or iPXE",
  ),
  withDebug: flag.boolean("copy all service logs to each node's console"),
  withInitNode: flag.boolean(
    "give the first node the init type, so that it bootstraps etcd automatically",
  ),
  withUefi: flag.undecided(
    "boot the VMs with UEFI instead of BIOS",
    "true when booting from an ISO, a disk image or iPXE",
  ),
  workers: flag.int("number of worker nodes", { fallback: 0 }),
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
    if (excluded) throw new UsageError(`--blank and --${kebab(excluded)} cannot be used together`);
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
    if (tag !== "" && skipKubernetes) out.note(`the API is up: Talos ${tag}`);
    for (const node of state.nodes) {
      out.note(`console: ${join(directory, node.name, "console.log")}`);
    }
    const suggest = (line: string) => `try: ${commandFor(namedCluster(state), line)}`;
    if (!state.folder) {
      out.note(`switched to context "${context}"; ${suggest("talosctl services")}`);
    }
    if (state.kubeconfig) {
      out.note(
        `switched kubectl to context "${state.kubeconfig.context}"; ` +
          suggest("kubectl get nodes"),
      );
    }
    show(session, state);
    if (!state.folder) return;
    const { syncCommand } = await import("../cluster/blank.ts");
    out.line(
      `\nthe nodes are waiting for a configuration; run: ${syncCommand(state.folder, state.nodes)}`,
    );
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
    `cannot use --masters ${masters} with --workers ${workers}: ` +
      `a cluster needs at least one control plane node, and can have at most ${MAX_NODES} nodes`,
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
