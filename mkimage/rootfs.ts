/** The content of the root filesystem, with the text files of `/etc`. */
import { basename, dirname, join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import type { ModuleIndex } from "$lib/kmod/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import { ADDON_HOSTS_DIRECTORY, POD_HOSTS_DIRECTORY, UIDS } from "$lib/role/paths.ts";
import type { BuildStamp } from "$lib/version/mod.ts";
import type { BuiltComponent } from "./components/build.ts";
import {
  type Find,
  layOutLibraries,
  layOutLoader,
  layOutPrograms,
  NODE_PROGRAMS,
} from "./debian_programs.ts";
import { firmwareOf, layOutFirmware } from "./drivers.ts";
import { Tree } from "./files.ts";
import { layOutHostFiles, layOutModuleIndex } from "./host_files.ts";
import type { Inputs } from "./archives.ts";
import { type KernelModules, requestIndex } from "./module_set.ts";
import { withoutLanguages, withoutTools } from "./runtime.ts";
import { DENO_LICENCE, layOutGoLicences, licenceOf } from "./sbom.ts";

/** Libraries of Deno, and those that glibc loads to resolve names. */
const LIBRARIES: readonly [string, string][] = [
  ["libc6", "libc.so.6"],
  ["libc6", "libm.so.6"],
  ["libc6", "libdl.so.2"],
  ["libc6", "libpthread.so.0"],
  ["libc6", "librt.so.1"],
  ["libc6", "libresolv.so.2"],
  ["libc6", "libnss_dns.so.2"],
  ["libc6", "libnss_files.so.2"],
  ["libgcc-s1", "libgcc_s.so.1"],
];

/** Mount points and other directories that must exist, even if they are empty. */
const MOUNT_POINTS = [
  ...["/dev", "/proc", "/sys", "/run", "/tmp", "/var", "/system", "/boot", "/usr/etc/udev"],
  ...["/etc/kubernetes", "/etc/cni", "/usr/libexec/kubernetes", "/mnt", "/usr/local", "/usr/sbin"],
  ADDON_HOSTS_DIRECTORY,
];

/** The node's program. */
export interface ProgramParts {
  readonly inputs: Inputs;
  /** Bundles of the node's programs. */
  readonly bundles: readonly string[];
  /** Path of a compiled program, which replaces Deno and the bundles. */
  readonly compiled?: string | undefined;
}

/** Content of the root filesystem. */
export interface RootfsParts extends ProgramParts {
  /** Programs built from Go or C sources. */
  readonly components: readonly BuiltComponent[];
  readonly stamp: BuildStamp;
  readonly kernel: KernelModules;
  readonly modules: ModuleIndex;
  readonly release: string;
}

/** Creates the root filesystem in the directory `root`. */
export async function layOutRootfs(root: string, parts: RootfsParts): Promise<Tree> {
  const tree = new Tree(root);
  await tree.directory("/");
  for (const path of MOUNT_POINTS) await tree.directory(path);
  await tree.linkToUsr("bin", "sbin", "lib", "lib64");
  await layOutProgram(tree, parts);
  await layOutPrograms(tree, NODE_PROGRAMS, parts.inputs.get);
  await layOutComponents(tree, parts.components);
  for (const [name, text] of Object.entries(etcFiles(parts.stamp))) {
    await tree.write(`/etc/${name}`, text);
  }
  await tree.write("/etc/ssl/certs/ca-certificates.crt", await certificates(parts.inputs.get));
  await layOutHostFiles(tree);
  await layOutModules(tree, parts);
  await layOutFirmware(tree, parts, firmwareOf(parts.inputs));
  await layOutModuleIndex(tree, parts.kernel, parts.release);
  await layOutLicences(tree, parts.inputs);
  return tree;
}

/** Copies the node's program into a tree, for the root filesystem and the initramfs. */
export async function layOutProgram(tree: Tree, parts: ProgramParts): Promise<void> {
  const { inputs, bundles, compiled } = parts;
  const path = compiled ? NODE_FILES.compiled : NODE_FILES.runtime;
  await layOutRuntime(tree, inputs, path, compiled);
  const runtime = withoutLanguages(await Deno.readFile(tree.host(path)));
  await tree.write(path, compiled ? runtime : withoutTools(runtime), 0o755);
  if (!compiled) await layOutBundles(tree, bundles);
}

/** Copies Deno, or a program that it has compiled, and its libraries into a tree. */
export async function layOutRuntime(
  tree: Tree,
  inputs: { readonly get: Find; readonly runtime: { readonly directory: string } },
  path: string,
  source = join(inputs.runtime.directory, "deno"),
): Promise<void> {
  await tree.copy(source, path, 0o755);
  await layOutLibraries(tree, LIBRARIES, inputs.get);
  await layOutLoader(tree, inputs.get);
}

/** Copies bundles into a tree. */
export async function layOutBundles(tree: Tree, bundles: readonly string[]): Promise<void> {
  for (const file of bundles) {
    await tree.copy(file, join(dirname(NODE_FILES.bundle), basename(file)));
  }
}

/** Copies the programs of components into a tree, with their licences. */
async function layOutComponents(tree: Tree, components: readonly BuiltComponent[]): Promise<void> {
  for (const built of components) {
    const target = built.component.directory ?? "/usr/bin";
    for (const { name, path, sha256 } of built.programs) {
      const first = built.programs.find((one) => one.sha256 === sha256)!.name;
      // With symbolic links, an add-on that overwrites one CNI plugin would overwrite all.
      if (first === name) await tree.copy(path, `${target}/${name}`, 0o755);
      else await Deno.link(tree.host(`${target}/${first}`), tree.host(`${target}/${name}`));
    }
    await layOutGoLicences(tree, built);
  }
}

/** Returns the certificates of public certificate authorities as one PEM file. */
export async function certificates(find: Find): Promise<string> {
  const directory = join(
    find("ca-certificates").directory,
    "usr/share/ca-certificates/mozilla",
  );
  const names: string[] = [];
  for await (const { name } of Deno.readDir(directory)) if (name.endsWith(".crt")) names.push(name);
  const texts = names.sort().map((name) => Deno.readTextFile(join(directory, name)));
  return (await Promise.all(texts)).map((text) => text.trimEnd() + "\n").join("");
}

/** Copies the kernel modules, with indexes for machined and modprobe. */
export async function layOutModules(
  tree: Tree,
  parts: Pick<RootfsParts, "kernel" | "modules" | "release">,
): Promise<void> {
  const directory = `/usr/lib/modules/${parts.release}`;
  for (const { file } of Object.values(parts.modules.modules)) {
    await tree.copy(join(parts.kernel.directory, file), `${directory}/${file}`);
  }
  await tree.write(`${directory}/index.json`, JSON.stringify(parts.modules));
  await tree.write(`${directory}/requests`, await requestIndex(parts.kernel, parts.modules));
}

async function layOutLicences(tree: Tree, inputs: Inputs): Promise<void> {
  for (const { name, type, directory } of inputs.packages) {
    const target = `/usr/share/doc/${name.replace(/^@/, "").replace("/", "-")}/copyright`;
    if (type === "npm") {
      await tree.copy(join(directory, "package.json"), target.replace("copyright", "package.json"));
      await tree.write(target, DENO_LICENCE);
      continue;
    }
    await tree.copy(await licenceOf(inputs.get, name), target);
  }
}

/**
 * Names of IP protocols. Without them, nft prints protocol numbers in maps. kube-proxy does not
 * recognize its own rules then, and removes them.
 */
export const PROTOCOLS = lines([
  "ip 0 IP",
  "icmp 1 ICMP",
  "tcp 6 TCP",
  "udp 17 UDP",
  "ipv6-icmp 58 IPv6-ICMP",
  "sctp 132 SCTP",
]);

/** Returns the text files of `/etc` by name. None of them contains a password. */
export function etcFiles(stamp: BuildStamp): Record<string, string> {
  const users = Object.entries(UIDS);
  return {
    "os-release": osRelease(stamp.tag),
    // Files that are replaced by bind mounts at boot. These are the defaults without a network.
    "hosts": "127.0.0.1 localhost\n::1 localhost\n",
    "resolv.conf": "",
    "machine-id": "",
    "iscsi/initiatorname.iscsi": "",
    "nvme/hostid": "",
    "nvme/hostnqn": "",
    "containerd/config.toml": systemContainerdConfig(),
    "cri/containerd.toml": criContainerdConfig(),
    "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    "passwd": lines([
      "root:x:0:0:root:/:/usr/sbin/nologin",
      ...users.map(([name, id]) => `${name}:x:${id}:${id}::/nonexistent:/usr/sbin/nologin`),
    ]),
    "group": lines(["root:x:0:", ...users.map(([name, id]) => `${name}:x:${id}:`)]),
    "protocols": PROTOCOLS,
  };
}

/** Returns the os-release file of a version. */
export function osRelease(tag: string): string {
  return lines([
    'NAME="Talos"',
    "ID=talos",
    `VERSION_ID=${tag}`,
    `PRETTY_NAME="Talos (${tag})"`,
  ]);
}

function lines(all: readonly string[]): string {
  return all.join("\n") + "\n";
}

/** Plugins that a node does not need. */
const UNUSED = [
  ...["blockfile", "btrfs", "devmapper", "erofs", "native", "zfs"]
    .map((name) => `io.containerd.snapshotter.v1.${name}`),
  "io.containerd.differ.v1.erofs",
  "io.containerd.internal.v1.tracing",
  "io.containerd.mount-handler.v1.erofs",
  "io.containerd.nri.v1.nri",
  "io.containerd.tracing.processor.v1.otlp",
];

const KUBERNETES = [
  "io.containerd.cri.v1.images",
  "io.containerd.cri.v1.runtime",
  "io.containerd.grpc.v1.cri",
  "io.containerd.podsandbox.controller.v1.podsandbox",
];

/** Returns the configuration of the containerd that runs system services. */
export function systemContainerdConfig(): string {
  return `version = 4
${disabled([...UNUSED, ...KUBERNETES])}
`;
}

/**
 * Returns the configuration of the containerd that runs Kubernetes pods. Users can extend it in
 * /var/cri/conf.d. `root` is the directory with the paths of a node, to run it on another host.
 *
 * containerd writes each unpacked layer to the disk before it records the layer. Otherwise, a power
 * failure could leave empty programs in an image that containerd considers complete. Only the diff
 * service has an option for that, but the transfer service pulls all images. Therefore, the
 * transfer service unpacks them with `synced`, which calls the diff service through containerd's
 * own socket.
 */
export function criContainerdConfig(root = ""): string {
  return `version = 4
root = "${root}/var/lib/containerd"
state = "${root}/system/run/cri"
imports = ["${root}/var/cri/conf.d/*.toml"]
${disabled(UNUSED)}

[plugins."io.containerd.server.v1.grpc"]
address = "${root}/run/containerd/containerd.sock"

[plugins."io.containerd.server.v1.ttrpc"]
address = "${root}/run/containerd/containerd.sock.ttrpc"

[proxy_plugins.synced]
type = "diff"
address = "${root}/run/containerd/containerd.sock"

[plugins."io.containerd.service.v1.diff-service"]
sync_fs = true

[[plugins."io.containerd.transfer.v1.local".unpack_config]]
platform = "linux"
snapshotter = "overlayfs"
differ = "synced"

[plugins."io.containerd.cri.v1.images"]
snapshotter = "overlayfs"

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "${IMAGES.pause}"

[plugins."io.containerd.cri.v1.images".registry]
config_path = "${root}${POD_HOSTS_DIRECTORY}"

# The default wakes each shim every second. The kubelet asks only every ten seconds.
[plugins."io.containerd.cri.v1.runtime"]
stats_collect_period = "10s"

[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = ["${root}/opt/cni/bin"]
conf_dir = "${root}/etc/cni/net.d"

[plugins."io.containerd.cri.v1.runtime".containerd]
default_runtime_name = "runc"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
SystemdCgroup = false
`;
}

function disabled(plugins: readonly string[]): string {
  return `disabled_plugins = [\n${plugins.map((name) => `  "${name}",\n`).join("")}]`;
}
