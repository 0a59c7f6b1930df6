import {
  IMPLICIT_ETCD,
  IMPLICIT_KUBERNETES,
  KUBERNETES_RELEASES,
  KUBERNETES_VERSION,
  NEWER_ETCD,
  PAUSE_VERSION,
} from "$lib/config/mod.ts";
import { minorVersion } from "$lib/version/kubernetes.ts";
import { kubernetesFolder, PROGRAMS } from "./kubernetes_module.ts";

/** One or more programs that are built from source, because no Debian package has them. */
export type Component = GoComponent | CComponent;

interface Named {
  readonly name: string;
  /** Directory of the sources, next to this file. */
  readonly folder: string;
  /** Directory of the programs in an image. Default: `/usr/bin`. */
  readonly directory?: string;
  /** Paths on this host of the licences of statically linked C libraries. */
  readonly licences?: readonly string[];
}

/** A program built from one C file with the same name. */
export interface CComponent extends Named {
  readonly language: "c";
  readonly version: string;
  /** Use the C library of the node, which saves 0.3 MB. Only for old, basic functions. */
  readonly dynamic?: boolean;
}

/** Programs built from a Go module in this repository, which pins the versions of other modules. */
export interface GoComponent extends Named {
  readonly language: "go";
  /** The required module whose version becomes that of the component. */
  readonly module: string;
  /** Packages to build. Programs have the names that Go gives them. */
  readonly packages: readonly string[];
  /** Build the tests of the packages: `x.test` for a package x. */
  readonly tests?: boolean;
  readonly tags?: readonly string[];
  /**
   * Link the packages into one program, which acts as the plugin whose name it is called by. The
   * image has it under each name and stores it once.
   */
  readonly merged?: boolean;
  /** Packages that the program's `main.go` imports as plugins, and that are left out. */
  readonly withoutImports?: readonly string[];
  /** Let the linker remove unused methods, which templates can then not call. */
  readonly withoutUnusedMethods?: boolean;
  /** Use a C compiler. Programs are statically linked anyway. */
  readonly cgo?: boolean;
  /** Variables that the linker sets, for a version such as `v1.2.3`. */
  readonly variables?: (version: string) => Readonly<Record<string, string>>;
}

const CONTAINERD = "github.com/containerd/containerd/v2";
const PLUGINS = "github.com/containernetworking/plugins";
const RUNC = "github.com/opencontainers/runc";

const containerdVersion = (version: string) => ({
  [`${CONTAINERD}/version.Version`]: version,
  [`${CONTAINERD}/version.Package`]: CONTAINERD,
});
const pluginVersion = (version: string) => ({
  [`${PLUGINS}/pkg/utils/buildversion.BuildVersion`]: version,
});

/** Directory of the CNI plugins. Network plugins can add files through an overlay. */
const CNI_DIRECTORY = "/opt/cni/bin";

const STANDARD_PLUGINS = Object.entries({
  main: [
    "bridge",
    "dummy",
    "host-device",
    "ipvlan",
    "loopback",
    "macvlan",
    "ptp",
    "tap",
    "vlan",
  ],
  // `dhcp` would double the size: with net/rpc, the linker cannot remove unused methods.
  ipam: ["host-local", "static"],
  meta: ["bandwidth", "firewall", "portmap", "sbr", "tuning", "vrf"],
}).flatMap(([group, names]) => names.map((name) => `${PLUGINS}/plugins/${group}/${name}`));

/**
 * Talos' flannel DaemonSet expects this plugin on the node. cni-plugins/go.mod explains the module
 * name.
 */
const FLANNEL_PLUGIN = "plugins.invalid/with-flannel/plugins/meta/flannel";

/**
 * Programs on the node itself. Build tags remove snapshotters, tracing and WebAssembly plugins from
 * containerd, and gRPC from the shim, which uses ttrpc.
 */
export const NODE_COMPONENTS: readonly Component[] = [
  {
    name: "containerd",
    language: "go",
    folder: "containerd",
    module: CONTAINERD,
    packages: [`${CONTAINERD}/cmd/containerd`],
    tags: [
      ...["no_btrfs", "no_devmapper", "no_zfs", "no_tracing", "nri_no_wasm"],
      "urfave_cli_no_docs",
    ],
    withoutUnusedMethods: true,
    variables: containerdVersion,
  },
  {
    name: "containerd-shim-runc-v2",
    language: "go",
    folder: "containerd",
    module: CONTAINERD,
    packages: [`${CONTAINERD}/cmd/containerd-shim-runc-v2`],
    tags: ["no_grpc"],
    variables: containerdVersion,
  },
  {
    name: "runc",
    language: "go",
    folder: "runc",
    module: RUNC,
    packages: [RUNC],
    // Pods need libseccomp, because their sandboxes have a seccomp filter.
    tags: ["seccomp", "netgo", "osusergo", "urfave_cli_no_docs"],
    cgo: true,
    variables: (version) => ({ "main.version": version.slice(1) }),
    licences: ["/usr/share/doc/libseccomp-dev/copyright"],
  },
  {
    name: "cni-plugins",
    language: "go",
    folder: "cni-plugins",
    module: PLUGINS,
    packages: [...STANDARD_PLUGINS, FLANNEL_PLUGIN],
    merged: true,
    directory: CNI_DIRECTORY,
    variables: pluginVersion,
  },
  {
    name: "modprobe",
    language: "c",
    folder: "modprobe",
    version: "v1.0.0",
    dynamic: true,
    // The kernel runs it by this path.
    directory: "/usr/sbin",
    licences: ["/usr/share/doc/libc6/copyright"],
  },
  {
    name: "poweroff",
    language: "c",
    folder: "poweroff",
    version: "v1.0.0",
    dynamic: true,
    directory: "/usr/sbin",
    licences: ["/usr/share/doc/libc6/copyright"],
  },
  {
    name: "on-host",
    language: "c",
    folder: "on-host",
    version: "v1.0.0",
    dynamic: true,
    directory: "/usr/libexec",
    licences: ["/usr/share/doc/libc6/copyright"],
  },
  {
    name: "runc-no-limits",
    language: "c",
    folder: "runc-no-limits",
    version: "v1.0.0",
    dynamic: true,
    licences: ["/usr/share/doc/libc6/copyright"],
  },
];

/**
 * The module of the default Kubernetes. It also builds the other programs that use Kubernetes'
 * packages, so that these are compiled once.
 */
const SHARED = kubernetesFolder(KUBERNETES_VERSION);

/**
 * The versions of Kubernetes that can be compiled, and whose kubelets a release has: that of
 * configurations that name none, and one of each supported minor release.
 */
export const COMPILED_KUBERNETES: readonly string[] = [
  IMPLICIT_KUBERNETES,
  ...KUBERNETES_RELEASES.map(({ version }) => version),
];

/** Packages with version variables. */
const VERSION_PACKAGES = ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"];

/**
 * Returns variables with the version. Without them, programs report a development version and
 * reject each other.
 */
function versionVariables(version: string): Record<string, string> {
  const [major = "", minor = ""] = version.slice(1).split(".");
  const values = { gitVersion: version, gitMajor: major, gitMinor: minor, gitCommit: "" };
  return Object.fromEntries(
    VERSION_PACKAGES.flatMap((name) =>
      Object.entries(values).map(([variable, value]) => [`${name}.${variable}`, value])
    ),
  );
}

/** Returns the name of the component that builds a program of a Kubernetes release. */
export function kubernetesComponent(program: string, version: string): string {
  return version === KUBERNETES_VERSION ? program : `${program}-${version}`;
}

function component(program: string, version: string): GoComponent {
  return {
    name: kubernetesComponent(program, version),
    language: "go",
    folder: kubernetesFolder(version),
    module: "k8s.io/kubernetes",
    packages: [`k8s.io/kubernetes/cmd/${program}`],
    variables: versionVariables,
  };
}

/** Returns a component for each program of a Kubernetes release, and for kubectl. */
function kubernetesComponents(version: string): GoComponent[] {
  return [...PROGRAMS, "kubectl"].map((program) => component(program, version));
}

/** Client and server for network tests in pods, from the Kubernetes project. */
export const AGNHOST: GoComponent = {
  name: "agnhost",
  language: "go",
  folder: SHARED,
  module: "k8s.io/kubernetes",
  packages: ["k8s.io/kubernetes/test/images/agnhost"],
};

/** End-to-end tests of Kubernetes, including the conformance tests. */
const E2E: GoComponent = {
  name: "e2e",
  language: "go",
  folder: SHARED,
  module: "k8s.io/kubernetes",
  packages: ["k8s.io/kubernetes/test/e2e"],
  tests: true,
  variables: versionVariables,
};

const ETCD = "go.etcd.io/etcd";
const COREDNS = "github.com/coredns/coredns";
const FLANNEL = "github.com/flannel-io/flannel";

/** The component that builds the etcd of configurations that name no image. */
export const IMPLICIT_ETCD_COMPONENT = `etcd-${IMPLICIT_ETCD}`;
/** The component that builds the next minor version of etcd. It is only built on request. */
export const NEWER_ETCD_COMPONENT = `etcd-${minorVersion(NEWER_ETCD)}`;

function etcdComponent(name: string): GoComponent {
  return {
    name,
    language: "go",
    folder: name,
    module: `${ETCD}/server/v3`,
    packages: [`${ETCD}/server/v3`, `${ETCD}/etcdctl/v3`, `${ETCD}/etcdutl/v3`],
  };
}

/** Other programs in the containers of a cluster. */
const CLUSTER_COMPONENTS: readonly Component[] = [
  etcdComponent("etcd"),
  {
    name: "coredns",
    language: "go",
    folder: SHARED,
    module: COREDNS,
    packages: ["./coredns"],
  },
  {
    name: "flannel",
    language: "go",
    folder: SHARED,
    module: FLANNEL,
    packages: [FLANNEL],
    // The UDP backend is written in C. With cgo, Go would compile all shared packages again.
    withoutImports: ["udp", "tencentvpc"].map((name) => `${FLANNEL}/pkg/backend/${name}`),
    variables: (version) => ({ [`${FLANNEL}/pkg/version.Version`]: version }),
  },
  {
    name: "kube-network-policies",
    language: "go",
    folder: "kube-network-policies",
    module: "sigs.k8s.io/kube-network-policies",
    packages: ["sigs.k8s.io/kube-network-policies/cmd"],
  },
  {
    name: "pause",
    language: "c",
    folder: "pause",
    version: `v${PAUSE_VERSION}`,
    licences: ["/usr/share/doc/libc6/copyright"],
  },
];

/** Components of this release's clusters. */
const CURRENT: readonly Component[] = [
  ...NODE_COMPONENTS,
  ...kubernetesComponents(KUBERNETES_VERSION),
  ...CLUSTER_COMPONENTS,
];

export const COMPONENTS: readonly Component[] = [
  ...CURRENT,
  ...COMPILED_KUBERNETES.filter((one) => one !== KUBERNETES_VERSION).flatMap(kubernetesComponents),
  etcdComponent(IMPLICIT_ETCD_COMPONENT),
  etcdComponent(NEWER_ETCD_COMPONENT),
  AGNHOST,
  E2E,
];

/**
 * Returns the components `names`, or all of this release. @throws {TypeError} for an unknown name.
 */
export function chooseComponents(names: readonly string[]): readonly Component[] {
  if (names.length === 0) return CURRENT;
  return names.map((name) => {
    const found = COMPONENTS.find((component) => component.name === name);
    if (found) return found;
    const known = COMPONENTS.map((component) => component.name).join(", ");
    throw new TypeError(`Cannot build component "${name}": it must be one of ${known}`);
  });
}
