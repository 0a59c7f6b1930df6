/** The test suites. */

/**
 * The sizes of a run. `quick` is for a commit, `ci` also has what fits into the time of CI, and
 * `all` is for a release. `long` runs the cases that take many minutes instead.
 */
export const SIZES = ["quick", "ci", "all", "long"] as const;
export type Size = typeof SIZES[number];

/** Test files with the same requirements. */
export interface Suite {
  readonly name: string;
  readonly paths: readonly string[];
  /** The size of a file that does not name its own. */
  readonly size: Size;
  /**
   * Whether to run each file in its own process. Required for HTTP/2 clients and servers, because
   * an error in one session can crash the process (denoland/deno#36788).
   */
  readonly isolated?: boolean;
  /** Whether files without the mark `@isolated` share their modules, which saves loading them. */
  readonly shared?: boolean;
  /** Number of concurrent processes. Default: 1. */
  readonly jobs?: number;
  /** Isolated files that must not run concurrently with others. They run first. */
  readonly alone?: readonly string[];
  /**
   * Isolated files that must run in this order, because the later ones resume machines of the
   * first.
   */
  readonly chains?: readonly (readonly string[])[];
  /** Whether a skipped test counts as a failure with CI=true. */
  readonly required: boolean;
  /** Whether the suite tests the image in dist/. */
  readonly image?: boolean;
}

/** Tests of the test tools. */
const OWN_TESTS = [
  "tests/bench",
  "tests/conformance",
  "tests/endurance",
  "tests/faults",
  "tests/powercut",
  "tests/runner",
  "tests/support",
];

export const SUITES: readonly Suite[] = [
  {
    name: "unit",
    // A file of mkimage waits for most of a minute, so it must not start last.
    paths: ["mkimage", "cmd", "lib", "ffi", "proto", "tests/lint", "tests/stored", ...OWN_TESTS],
    size: "quick",
    shared: true,
    // These tests wait half of the time.
    jobs: 4,
    required: false,
  },
  // The slow files of these two suites mostly wait.
  {
    name: "spec",
    paths: ["tests/spec"],
    size: "quick",
    jobs: 3,
    required: false,
    isolated: true,
  },
  {
    name: "api",
    paths: ["tests/api"],
    size: "ci",
    jobs: 3,
    required: false,
    isolated: true,
  },
  {
    name: "image",
    paths: ["tests/image"],
    size: "ci",
    jobs: 2,
    required: true,
    image: true,
  },
  {
    name: "cluster",
    paths: ["tests/cluster"],
    size: "ci",
    // A cluster mostly waits. The first file with Kubernetes builds the images for the others.
    jobs: 2,
    alone: ["tests/cluster/host_test.ts", "tests/cluster/pods_test.ts"],
    required: true,
    isolated: true,
    image: true,
  },
  {
    name: "boot",
    paths: ["tests/boot"],
    size: "all",
    // A machine with one CPU uses only half of a small host, but two CPUs often wait for each
    // other.
    jobs: 2,
    alone: ["tests/boot/kubernetes_test.ts", "tests/boot/network_policies_test.ts"],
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

/** Whether a suite declares its tests with `declareTest()`. */
export function startsNodes({ name }: Suite): boolean {
  return name === "boot" || name === "cluster";
}

/** Returns all test files of a suite. */
export async function allFiles(suite: Suite): Promise<string[]> {
  return (await Promise.all(suite.paths.map(testFiles))).flat();
}

/** Returns the test files at or below a path. */
export async function testFiles(path: string): Promise<string[]> {
  if (path.endsWith(".ts")) return [path];
  const entries = await Array.fromAsync(Deno.readDir(path));
  const found = entries.map(({ name, isDirectory }) =>
    isDirectory || name.endsWith("_test.ts") ? testFiles(`${path}/${name}`) : []
  );
  return (await Promise.all(found)).flat().toSorted();
}
