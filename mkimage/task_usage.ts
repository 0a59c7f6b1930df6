/** The usage text of every task in deno.json, except for `talosctl`, which has its own help. */
import { ARCHS } from "$lib/arch/mod.ts";
import { VERSION } from "$lib/version/mod.ts";

const ASSET_FLAGS = `  DIR                      The built image. Default: dist
  --output PATH            Where to write the result
  --platform NAME          Build for this cloud. Default: metal
  --extra-kernel-arg ARG   Add a kernel argument (repeatable)`;

const SECURE_BOOT_FLAGS = `  --secure-boot-key FILE   Sign for Secure Boot with this RSA key (PEM)
  --secure-boot-cert FILE  That key's certificate (PEM)`;

const PUSH_FLAGS = `  --push                   Push the image to the registry for local nodes
  --to URL                 Push the image to this registry
  --ca FILE                That registry's CA certificate`;

const TEST_USAGE = `[flags] [SUITE… | FILE…]

  SUITE        unit, spec, api, image, cluster or boot
  --all        Run everything that a release requires. The default when you name suites or files
  --ci         Run the files that CI runs
  --long       Run the tests that take many minutes
  --compiled   Test a node and talosctl compiled with the denort in DENORT_BIN. Default suites: api,
               cluster and boot
  --shard=I/N  Run one of N parts
  --verbose    Print every test`;

/** By task name. The first line lists the arguments, and the remaining lines explain them. */
export const TASK_USAGE: Readonly<Record<string, string>> = {
  gen: "[flags of buf generate]",
  compile: `[flags]

  --only node|talosctl  Build only this program
  --tag TAG             The version to report
  --output DIR          Default: dist
  --all                 Also build a portable talosctl for every platform`,
  image: `[flags]

  --flavor NAME            metal (default), cloud or hardened
  --arch amd64|arm64       Default: this host's. Other architectures are written to dist/ARCH
  --extension NAME|FILE    Build in an extension (repeatable); see docs/extensions.md
  --tag TAG                The version to report
  --output DIR             Default: dist
  --key FILE               The private key that signs the image. Default: a development key
  --fast                   Compress less, for local clusters
  --compiled               Use "deno compile", with the pinned denort or the one in DENORT_BIN
  --bundle FILE            Use this bundle instead of bundling the node's programs
  --update-lock            Update packages.lock.json to the newest packages first
${SECURE_BOOT_FLAGS}

The Secure Boot flags are only for images that compile their own kernel modules.`,
  kernel: "\n\nAn interrupted build resumes where it stopped.",
  disk: `[DIR] [flags]

${ASSET_FLAGS}
  --format FORMAT          raw, qcow2, raw.xz, raw.gz, tar.gz, vhd or ova. Default: raw, or
                           the format that the cloud or board needs
  --size GIB               The size of the disk
  --board NAME             rpi_4 for a Raspberry Pi 4, or u-boot for other boards with U-Boot
${SECURE_BOOT_FLAGS}`,
  iso: `[DIR] [flags]\n\n${ASSET_FLAGS}\n${SECURE_BOOT_FLAGS}`,
  pxe: `[DIR] [flags]\n\n${ASSET_FLAGS}`,
  installer: `[DIR] [flags]

${ASSET_FLAGS}
  --key FILE               The private key that signs the installer. Default: a development key
  --previous-key FILE      The private key that running nodes still trust, if --key replaces it
${SECURE_BOOT_FLAGS}
${PUSH_FLAGS}`,
  "controller-manager": `[flags]

  --output DIR             Default: dist
  --tag TAG                The image's tag
${PUSH_FLAGS}`,
  release: `--key FILE [flags]
       deno task release verify DIR --key FILE

  --key FILE           The private key that signs the release. For verify, the trusted public key
  --previous-key FILE  The private key that running nodes trust, if --key replaces it
  --tag TAG            The version. Default: ${VERSION}
  --to REGISTRY        Push the images there, and make them the defaults: ghcr.io/example, or a URL
  --ca FILE            That registry's CA certificate
  --no-push            Only use the names of that registry
  --output DIR         Default: dist/release
  --arch NAME,…        Default: ${Object.keys(ARCHS).join(",")}
  --only ASSET,…       Build only these assets; see docs/release.md. Default: all
  --portable           Don't compile programs, even if this host can get denort
  --fast               Compress less, for a test run

Registry credentials come from "docker login", or from REGISTRY_USERNAME and REGISTRY_PASSWORD.`,
  components: `[NAME…] [--arch amd64|arm64]

Without names, builds the components that this release's clusters run.`,
  advisories: "[flags of osv-scanner scan source]",
  support: "",
  up: `[flags]

  --verbose                     Also print the details that go to dist/up.log
  --skip-kubernetes             Start only the node
  --provisioner qemu|container  Default: qemu with KVM; without KVM, containers if you are root
  --extension NAME|FILE         Build an extension into the image (repeatable)
  --masters N, --workers N      Default: one control plane node and no workers
  --name NAME                   Lets you run several clusters at once

Other flags are passed on; "deno task talosctl cluster create --help" lists them.`,
  down: `[--name NAME] [flags of talosctl cluster destroy]`,
  setup: `[PURPOSE…]

  PURPOSE  machine, registry, image, media, uefi, compile, tests, cross or arm64-tests.
           Default: all but the last two

Without root, prints the command that installs the missing packages.`,
  ok: "",
  check: "[flags of deno check]",
  test: TEST_USAGE,
  "test:unit": "[--verbose] [--shard=I/N]",
  "test:long": TEST_USAGE,
  conformance: `[flags]

  --focus REGEX  Run only the tests whose titles match
  --continue     Keep the previous results, and run the remaining tests
  --jobs N       How many tests run in parallel. Default: 8
  --list         Print the titles without running anything
  --output DIR   Where to write results.json, junit.xml and failures.log. Default: dist/conformance

The nodes are containers, so this needs root.`,
  powercut: `[flags]

  --times N        How many random disk states to check. Default: 50
  --seed N         Default: 1
  --boot N         How many of the states to boot. Default: 5
  --recording DIR  Store the recorded disk writes there, and reuse them next time

Needs root, to mount the STATE volume.`,
  endurance: "[--reboots N]\n\n  --reboots N  Default: 10",
  faults: `[flags]

  --minutes N  How long to run. Default: 60
  --seed N     Repeat an earlier run's faults. Default: random
  --workers N  Default: 0`,
  demo: "\n\nThe nodes are containers, so this needs root.",
  bench: `[--limit=MINUTES] [NAME…]

  NAME             A file in tests/bench, without .ts. Default: all of them
  --limit=MINUTES  The timeout for each benchmark. Default: 30`,
};
