/**
 * Slows down the clocks of the machines in a test, so that a small host can emulate several control planes.
 *
 * An idle control plane needs most of a host CPU for heartbeats, leases and health checks. Three of them on two
 * CPUs miss their deadlines, and the restarts that follow add more load. With slower clocks, the same programs
 * run with the same settings, but see faster CPUs. The time limits of the tests remain in real time.
 */
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { run } from "../../mkimage/tools.ts";

const SOURCE = fileURLToPath(new URL("./_slow_clock.c", import.meta.url));

/** Returns how many times slower the clocks must run, so that each control plane sees two CPUs of the host. */
export function slowdown(controlPlanes: number, hostCpus: number): number {
  return Math.ceil(2 * controlPlanes / hostCpus);
}

/**
 * Returns the environment in which QEMU runs its clocks `factor` times slower, from now on. All machines with this
 * environment show the same time. Compiles a library into `directory`.
 */
export async function slowClockEnvironment(
  directory: string,
  factor: number,
): Promise<Record<string, string>> {
  if (factor === 1) return {};
  const library = join(directory, "slow_clock.so");
  await run("gcc", [
    ...["-O2", "-shared", "-fPIC", `-DFACTOR=${factor}`, `-DORIGIN_NS=${Date.now()}000000LL`],
    ...["-o", library, SOURCE, "-ldl"],
  ]);
  return { LD_PRELOAD: library };
}
