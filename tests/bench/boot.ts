/**
 * Measures the time from the start of a machine to the first response of its API. The baseline is a
 * minimal busybox init on the same kernel and machine in the same run. On a busy host, compare the
 * CPU time of the emulator instead of the elapsed time.
 *
 * ```sh
 * deno run -A tests/bench/boot.ts
 * ```
 *
 * @module
 */
import { tempDir } from "$lib/files/mod.ts";
import { DIST, startNode } from "../support/node.ts";
import { Vm } from "../support/vm.ts";
import { BUSYBOX_UP, busyboxInitramfs } from "./_busybox.ts";
import { cpuMs, print } from "./_process.ts";
import { commandLine, stageDurations } from "./_timeline.ts";

const LIMIT_MS = 600_000;

interface Timing {
  readonly seconds: number;
  readonly cpuSeconds: number;
}

async function busybox(cmdline: string): Promise<Timing> {
  await using directory = await tempDir("bench-boot-");
  const initrd = await busyboxInitramfs(directory.path);
  const start = performance.now();
  await using vm = Vm.start({
    directory: directory.path,
    kernel: `${DIST}vmlinuz-amd64`,
    initrd,
    cmdline,
  });
  await vm.until(BUSYBOX_UP, LIMIT_MS);
  return await timingSince(start, vm);
}

async function timingSince(start: number, vm: Vm): Promise<Timing> {
  const seconds = (performance.now() - start) / 1000;
  return { seconds: round(seconds), cpuSeconds: round(await cpuMs(vm.pid) / 1000) };
}

function round(value: number): number {
  return Math.round(value * 10) / 10;
}

const start = performance.now();
await using node = await startNode();
await node.ready(LIMIT_MS);
const ours = await timingSince(start, node.vm);
const console = await node.vm.console();
await node.vm[Symbol.asyncDispose]();
const baseline = await busybox(commandLine(console));
print({
  ...ours,
  guestSeconds: stageDurations(console),
  baseline: { name: "busybox init", ...baseline },
  ratio: round(ours.seconds / baseline.seconds),
  cpuRatio: round(ours.cpuSeconds / baseline.cpuSeconds),
  goalRatio: 7,
});
