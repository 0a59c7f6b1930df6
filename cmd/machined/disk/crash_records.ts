/**
 * The last messages of a kernel that has crashed. It cannot write to a disk then, but to a store of
 * the firmware (pstore): EFI variables, or the error records of ACPI.
 */
import { join } from "node:path/posix";
import { MS } from "$ffi/mount.ts";
import { messageOf } from "$lib/text/mod.ts";
import { entriesIn } from "../process/files.ts";
import { formatKmsg, parseKmsg } from "../process/kmsg.ts";
import type { KernelModules } from "../init/modules.ts";
import type { Mounter } from "../init/rootfs.ts";
import { handleFailure, type Task } from "../init/sequencer.ts";
import type { BootLogs } from "./boot_logs.ts";

const PSTORE = "/sys/fs/pstore";
/** Records that are this much older than the newest one belong to another crash. */
const CRASH_MS = 60_000;

/** A file of pstore. */
export interface CrashRecord {
  readonly text: string;
  /** When the kernel wrote it, by the wall clock. */
  readonly timeMs: number;
}

interface CrashDeps {
  readonly bootLogs: Pick<BootLogs, "addCrash">;
  readonly log: (line: string) => void;
}

/** Makes the kernel record a crash, and collects the records of the last one. Never fails. */
export function collectCrashRecords(
  deps: CrashDeps & { readonly mounter: Mounter; readonly modules: Pick<KernelModules, "load"> },
): Task {
  const task: Task = {
    name: "collectCrashRecords",
    async run(signal) {
      await deps.modules.load(["efi_pstore"], signal);
      const flags = MS.NOSUID | MS.NODEV | MS.NOEXEC;
      await deps.mounter.mount({ type: "pstore", source: "pstore", target: PSTORE, flags });
      await moveCrashRecords(PSTORE, deps);
    },
  };
  return handleFailure(task, (error) => {
    deps.log(`Cannot read the kernel's crash records: ${messageOf(error)}`);
  });
}

/** Moves the records to the log of the last boot. The firmware has room for only a few crashes. */
export async function moveCrashRecords(directory: string, deps: CrashDeps): Promise<void> {
  const paths = (await entriesIn(directory)).filter(({ name }) => name.startsWith("dmesg-"))
    .map(({ name }) => join(directory, name));
  const records = await Array.fromAsync(paths, async (path) => ({
    text: await Deno.readTextFile(path),
    timeMs: (await Deno.stat(path)).mtime?.getTime() ?? 0,
  }));
  const lines = crashLines(records);
  if (lines.length > 0) {
    await deps.bootLogs.addCrash(lines);
    deps.log('the kernel crashed before this boot; see "talosctl dmesg --boot -1"');
  }
  for (const path of paths) await Deno.remove(path);
}

/**
 * Returns the messages of the newest crash in the format of `talosctl dmesg`. The kernel writes its
 * log backwards in parts (`Panic#2 Part1`), and twice if an oops causes the panic.
 */
export function crashLines(records: readonly CrashRecord[]): string[] {
  const endMs = Math.max(...records.map(({ timeMs }) => timeMs));
  const parts = records.filter(({ timeMs }) => endMs - timeMs < CRASH_MS).flatMap(({ text }) => {
    const [head = "", ...lines] = text.split("\n");
    const [, dump, part] = /^\w+#(\d+) Part(\d+)$/.exec(head) ?? [];
    return dump ? [{ dump: Number(dump), part: Number(part), lines }] : [];
  }).sort((a, b) => a.dump - b.dump || b.part - a.part);
  const messages = [...new Set(parts.flatMap(({ lines }) => lines))].flatMap((line) => {
    const [, priority, seconds, micros, text] = /^<(\d+)>\[ *(\d+)\.(\d{6})\] (.*)$/s.exec(line) ??
      [];
    return parseKmsg(`${priority},0,${seconds}${micros},-;${text}`) ?? [];
  });
  const bootMs = endMs - (messages.at(-1)?.atUs ?? 0) / 1_000;
  return messages.map((message) => formatKmsg(message, bootMs).slice(0, -1));
}
