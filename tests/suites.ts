/** The test suites, and which of their files a run of each size includes. */

/** Selects tests by their duration. Tests read it from the environment variable TEST_SIZE. */
export type Size = "quick" | "ci" | "all" | "long";

/** Test files with the same requirements. */
export interface Suite {
  readonly name: string;
  /** What it tests, for docs/status.md. */
  readonly subject: string;
  readonly paths: readonly string[];
  /** Files to run in size `quick`. Default: all except those in `SLOW`. */
  readonly quick?: readonly string[];
  /** Files to run in size `ci`, which has a time limit. Default: all. */
  readonly ci?: readonly string[];
  /**
   * Whether to run each file in its own process. Required for HTTP/2 clients and servers, because an error in
   * one session can crash the process (denoland/deno#36788).
   */
  readonly isolated?: boolean;
  /** Number of concurrent processes. Default: 1. */
  readonly jobs?: number;
  /** Isolated files that must not run concurrently with others. They run first. */
  readonly alone?: readonly string[];
  /** Isolated files that must run in this order, because the later ones resume machines of the first. */
  readonly chains?: readonly (readonly string[])[];
  /** Whether a skipped test counts as a failure with CI=true. */
  readonly required: boolean;
  /** Whether the suite tests the image in dist/. */
  readonly image?: boolean;
}

/** Tests of the test tools. */
const OWN_TESTS = [
  "tests/bench",
  "tests/endurance",
  "tests/faults",
  "tests/powercut",
  ...["run", "selection", "sizes", "results", "record", "status", "built_image", "generated"]
    .map((name) => `tests/${name}_test.ts`),
];

/**
 * Boot tests that run for every change. The longest come first, so that concurrent machines end at
 * about the same time. Run `deno task test --all` before a release.
 */
const CI_BOOT_TESTS: readonly string[] = [
  ...["kubernetes", "install", "disk", "fallback", "node", "invalid_values"],
].map((name) => `tests/boot/${name}_test.ts`);

/**
 * Files that size `quick` leaves out. Each of them takes more than ten seconds, and tests rare events, several
 * machines or packaging, which most changes do not touch. A file that tests what each node does on each boot
 * does not belong here: make it faster instead.
 */
export const SLOW: readonly string[] = [
  // Several etcd members, or a bad network
  "cmd/machined/etcd/bad_network_test.ts",
  "cmd/machined/etcd/join_test.ts",
  "cmd/machined/etcd/upgrade_lock_test.ts",
  "cmd/talosctl/rotation_secrets_test.ts",
  "cmd/talosctl/rotation_steps_test.ts",
  "lib/etcd/members_test.ts",
  // A real control plane of Kubernetes
  "cmd/machined/kubernetes/api_access/api_access_test.ts",
  "cmd/machined/kubernetes/control_plane/controllers_test.ts",
  "tests/spec/control_plane_test.ts",
  "tests/spec/fleet_test.ts",
  // DHCPv6, and DHCP servers that do not respond
  "cmd/networkd/dhcp6_test.ts",
  "cmd/networkd/dhcp_timeouts_test.ts",
  // Random and hostile input
  "cmd/trustd/reserved_names_test.ts",
  "lib/config/fuzz_test.ts",
  "tests/api/attacks_test.ts",
  "tests/api/fuzz_test.ts",
  // Clock jumps, certificate renewal, and API calls that the boot test also makes
  "tests/api/clock_jumps_test.ts",
  "tests/api/python_test.ts",
  "tests/api/renewal_test.ts",
  "tests/api/replaced_secrets_test.ts",
  // Other people's clients
  "tests/api/h2spec_test.ts",
  "tests/api/talos_client_read_test.ts",
  "tests/api/talos_client_test.ts",
  "tests/api/talos_help_test.ts",
  "cmd/talosctl/folder/template_test.ts",
  // Packets on each path through two nodes
  "cmd/machined/settings/firewall_paths_test.ts",
  // Power failures
  "tests/powercut/formatting_test.ts",
  "tests/powercut/run_test.ts",
  // Suspending and resuming local clusters
  "cmd/talosctl/cluster/suspend_test.ts",
  // Packages of talosctl, and disks, CDs and installers made of the image
  "tests/image/assets_test.ts",
  "tests/image/bootloader_test.ts",
  "tests/image/compile_test.ts",
  "tests/image/disk_test.ts",
];

/** Files that do not fit into the time of CI. `members_test.ts` erases control planes there, too. */
const NOT_IN_CI: readonly string[] = ["tests/cluster/identity_test.ts"];

export const SUITES: readonly Suite[] = [
  {
    name: "unit",
    subject: "Each module, with real files, sockets and processes",
    paths: ["cmd", "lib", "ffi", "proto", "mkimage", "tests/lint", ...OWN_TESTS],
    jobs: 2,
    required: false,
  },
  // The slow files of these two suites mostly wait.
  {
    name: "spec",
    subject: "The output of talosctl, and the commands in the documentation",
    paths: ["tests/spec"],
    jobs: 3,
    required: false,
    isolated: true,
  },
  {
    name: "api",
    subject: "The API, with third-party clients and a fuzzer",
    paths: ["tests/api"],
    jobs: 3,
    required: false,
    isolated: true,
  },
  {
    name: "image",
    subject: "The built image and its boot media",
    paths: ["tests/image"],
    jobs: 2,
    required: true,
    image: true,
  },
  {
    name: "cluster",
    subject: "Clusters of containers",
    paths: ["tests/cluster"],
    quick: ["tests/cluster/api_test.ts"],
    // A cluster mostly waits. The first file with Kubernetes builds the images for the others.
    jobs: 2,
    alone: ["tests/cluster/host_test.ts", "tests/cluster/pods_test.ts"],
    required: true,
    isolated: true,
    image: true,
  },
  {
    name: "boot",
    subject: "The image in QEMU",
    paths: ["tests/boot"],
    quick: ["tests/boot/node_test.ts"],
    ci: CI_BOOT_TESTS,
    // A machine with one CPU uses only half of a small host, but two CPUs often wait for each other.
    jobs: 2,
    alone: ["tests/boot/kubernetes_test.ts"],
    chains: [
      ["tests/boot/disk_test.ts", "tests/boot/fallback_test.ts"],
      [
        ...["tests/boot/kept_config_test.ts", "tests/boot/full_disk_test.ts"],
        "tests/boot/faults_test.ts",
      ],
    ],
    required: true,
    isolated: true,
    image: true,
  },
];

/** Returns the files of a suite that a run of this size includes. */
export async function filesOf(suite: Suite, size: Size): Promise<string[]> {
  const selected = { quick: suite.quick, ci: suite.ci, all: undefined, long: undefined }[size];
  const files = (await Promise.all((selected ?? suite.paths).map(testFiles))).flat();
  const leftOut = size === "quick" ? SLOW : size === "ci" ? NOT_IN_CI : [];
  return files.filter((file) => !leftOut.includes(file));
}

/** Returns the test files at or below a path. */
async function testFiles(path: string): Promise<string[]> {
  if (path.endsWith(".ts")) return [path];
  const entries = await Array.fromAsync(Deno.readDir(path));
  const found = entries.map(({ name, isDirectory }) =>
    isDirectory || name.endsWith("_test.ts") ? testFiles(`${path}/${name}`) : []
  );
  return (await Promise.all(found)).flat().toSorted();
}
