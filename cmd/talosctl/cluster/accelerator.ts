/** Chooses the accelerator (KVM, HVF or emulation) of local virtual machines. */
import { dirname, join } from "node:path";
import { type ArchName, ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import type { BootSource } from "./boot.ts";
import { runWithLimit } from "./process.ts";
import { HARDWARE, machineOption, qemuProgram } from "./hardware.ts";
import type { Accelerator } from "./qemu.ts";

/**
 * How long a kernel may take to its first console line. It needs less than a second where KVM
 * works.
 */
const FIRST_LINE_MS = 8_000;
/** How long QEMU may take to print its version. */
const VERSION_MS = 3_000;

export interface AcceleratorChoice {
  readonly accelerator: Accelerator;
  readonly reason: string;
}

export interface AcceleratorCheck {
  readonly arch: ArchName;
  /**
   * A kernel to boot as a test. If undefined, it is enough that the accelerator's device can be
   * opened.
   */
  readonly kernel: string | undefined;
  /**
   * Directory where the result is cached: a success until the host reboots, a failure for an hour.
   */
  readonly cacheDirectory: string;
  /** Default: QEMU for `arch`. */
  readonly program?: string;
  /** Default: `/dev/kvm`. */
  readonly device?: string;
  /** Default: 8000. */
  readonly firstLineMs?: number;
}

/** Returns the fastest accelerator that boots a kernel on this host. */
export async function chooseAccelerator(check: AcceleratorCheck): Promise<AcceleratorChoice> {
  const host = HOST_ARCH.name;
  const emulate = (reason: string): AcceleratorChoice => ({ accelerator: "tcg", reason });
  if (host !== check.arch) return emulate(`this host is ${host}, but the VMs are ${check.arch}`);
  const accelerator = Deno.build.os === "darwin" ? "hvf" : "kvm";
  if (accelerator === "kvm") {
    const fault = await deviceFault(check.device ?? "/dev/kvm");
    if (fault !== undefined) return emulate(fault);
  }
  const { kernel } = check;
  if (kernel === undefined) {
    return { accelerator, reason: "available, but there is no kernel to test it with" };
  }
  const key = await checkKey(accelerator, check);
  const known = await readResult(check.cacheDirectory, key);
  const fault = known ? known.fault : await bootFault(accelerator, kernel, check);
  // The user's interrupt also ends this QEMU. Do not record that as a failure of the accelerator.
  if (!known && !fault?.includes("terminating on signal")) {
    await recordResult(check.cacheDirectory, { key, ...fault ? { fault } : {} });
  }
  const when = known ? " (cached result)" : "";
  return fault === undefined
    ? { accelerator, reason: `a test kernel booted successfully${when}` }
    : emulate(`${accelerator} does not work on this host: ${fault}${when}`);
}

/** Records that machines do not start with an accelerator, so that the next cluster avoids it. */
export async function rejectAccelerator(
  accelerator: Accelerator,
  fault: string,
  check: AcceleratorCheck,
): Promise<void> {
  await recordResult(check.cacheDirectory, { key: await checkKey(accelerator, check), fault });
}

/**
 * Returns the kernel for the test: the one that the machines boot, or the one next to their image.
 */
export async function kernelOf(source: BootSource, arch: ArchName): Promise<string | undefined> {
  const path = source.kind === "kernel"
    ? source.kernel
    : join(source.kind === "pxe" ? source.directory : dirname(source.path), `vmlinuz-${arch}`);
  return await Deno.stat(path).then(() => path, () => undefined);
}

async function deviceFault(device: string): Promise<string | undefined> {
  if (Deno.build.os !== "linux") return `no QEMU accelerator is available on ${Deno.build.os}`;
  try {
    (await Deno.open(device, { read: true, write: true })).close();
    return undefined;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return `${device} does not exist`;
    if (!(error instanceof Deno.errors.PermissionDenied)) return `cannot open ${device}`;
    return `permission denied for ${device}; run "sudo usermod -aG kvm $USER" and log in again`;
  }
}

/**
 * Returns why a kernel does not boot, or undefined if it prints its first line. An accessible
 * device is not enough: in some nested virtual machines the firmware runs, but the kernel hangs.
 */
async function bootFault(
  accelerator: Accelerator,
  kernel: string,
  { arch, program = qemuProgram(arch), firstLineMs = FIRST_LINE_MS }: AcceleratorCheck,
): Promise<string | undefined> {
  const cmdline = `console=${ARCHS[arch].console} ${HARDWARE[arch].earlyConsole} panic=-1`;
  const args = [
    ...["-M", machineOption(arch), "-accel", accelerator, "-cpu", "host", "-m", "256"],
    ...["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio"],
    ...["-kernel", kernel, "-append", cmdline],
  ];
  const hasBooted = (output: string): boolean => output.includes("Linux version");
  const { stdout, stderr, timedOut } = await runWithLimit(program, args, firstLineMs, hasBooted);
  if (hasBooted(stdout)) return undefined;
  if (timedOut) return `the test kernel printed nothing within ${firstLineMs / 1_000} s`;
  return `QEMU exited: ${stderr.trim().split("\n").at(-1) || "no error message"}`;
}

/** Result of a check. Without a fault the accelerator works. */
interface CheckResult {
  readonly key: string;
  readonly fault?: string;
}

/**
 * How long a failure is valid: on a busy host, the check of a working accelerator can take too
 * long.
 */
const FAILURE_VALID_MS = 60 * 60_000;

const RESULT_FILE = "accelerator.json";

async function readResult(directory: string, key: string): Promise<CheckResult | undefined> {
  try {
    const path = join(directory, RESULT_FILE);
    const result: CheckResult = JSON.parse(await Deno.readTextFile(path));
    if (result.key !== key) return undefined;
    if (result.fault === undefined) return result;
    const { mtime } = await Deno.stat(path);
    return Date.now() - mtime!.getTime() < FAILURE_VALID_MS ? result : undefined;
  } catch {
    // The cache is missing or damaged: repeat the check.
    return undefined;
  }
}

async function recordResult(directory: string, result: CheckResult): Promise<void> {
  try {
    await Deno.mkdir(directory, { recursive: true });
    await writeAtomically(join(directory, RESULT_FILE), JSON.stringify(result));
  } catch {
    // Without the cache, the next call repeats the check, which takes a few seconds.
  }
}

/**
 * Cache key: changes with the host, its kernel and QEMU, which decide whether the accelerator
 * works.
 */
async function checkKey(
  accelerator: Accelerator,
  { arch, program = qemuProgram(arch) }: AcceleratorCheck,
): Promise<string> {
  // Changes with every boot of the host. macOS has none.
  const boot = await Deno.readTextFile("/proc/sys/kernel/random/boot_id").catch(() => "");
  const [qemu = ""] = (await runWithLimit(program, ["--version"], VERSION_MS)).stdout.split("\n");
  return [accelerator, Deno.osRelease(), boot.trim(), program, qemu].join("; ");
}
