/** Reports the errors in the kernel's log, such as those of a disk that only a pod uses. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { type ProblemCheck, Service } from "$lib/resources/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { type KmsgReader, type KmsgRecord, type KmsgSource, readRecord, skipAll } from "./kmsg.ts";

const ERROR_PRIORITIES = ["emerg", "alert", "crit", "err"];
/** The kernel logs the errors that hardware has corrected with a lower priority. */
const HARDWARE_ERROR = /\[Hardware Error\]|^EDAC MC\d+: \d+ [CU]E /;

/** Each kind is a problem of its own, so that frequent messages do not hide those of a disk. */
const KINDS = [
  { subject: "memory", pattern: /out of memory/i, remedy: advice("kernel.outOfMemory") },
  {
    subject: "disk",
    pattern: /I\/O error|error, dev \w+, sector/,
    remedy: advice("kernel.checkDisk"),
  },
  {
    subject: "hardware",
    pattern: HARDWARE_ERROR,
    remedy: advice("kernel.replacePart"),
  },
] as const;

/** A message is forgotten when it has not been repeated for this time. */
const KEPT_MS = 24 * 3_600_000;
/** How many groups of each kind are kept, and how many are shown. */
const MAX_KEPT = 20;
const MAX_SHOWN = 3;
const MAX_MESSAGE_LENGTH = 200;
/** The most records that one check reads. A broken driver can write without end. */
const MAX_RECORDS = 10_000;

/** Messages that differ only in numbers and in the names of processes. */
interface Group {
  readonly key: string;
  readonly subject: string;
  readonly newest: string;
  readonly count: number;
  /** When the newest one was read, on the monotonic clock. */
  readonly lastMs: number;
}

function isKernelError({ facility, priority, message }: KmsgRecord): boolean {
  // Programs write to this log, too, but cannot use the kernel's facility.
  if (facility !== "kern") return false;
  return ERROR_PRIORITIES.includes(priority) || HARDWARE_ERROR.test(message);
}

/** Returns the groups with one more message, the newest group first. */
function withMessage(groups: readonly Group[], message: string, nowMs: number): Group[] {
  const key = message.replace(/\d+ \(.*?\)|0x\w+|\b[a-f]*\d[\da-f]*/g, "");
  const subject = KINDS.find(({ pattern }) => pattern.test(message))?.subject ?? "other";
  const count = (groups.find((one) => one.key === key)?.count ?? 0) + 1;
  const others = groups.filter((one) => one.key !== key);
  const oldest = others.filter((one) => one.subject === subject)[MAX_KEPT - 1];
  const group = { key, subject, newest: message, count, lastMs: nowMs };
  return [group, ...others.filter((one) => one !== oldest)];
}

function groupText({ newest, count, lastMs }: Group, nowMs: number): string {
  // Pods choose the names of processes and files, which the kernel quotes.
  const text = quoted(newest.slice(0, MAX_MESSAGE_LENGTH));
  const minutes = Math.floor((nowMs - lastMs) / 60_000);
  return `${text} (${count === 1 ? "once," : `${count} times, most recently`} ${minutes} min ago)`;
}

function toProblems(groups: readonly Group[], nowMs: number): Problem[] {
  return [...Map.groupBy(groups, ({ subject }) => subject)].map(([subject, same]) => {
    const detail = same.slice(0, MAX_SHOWN).map((group) => groupText(group, nowMs)).join("; ");
    const remedy = KINDS.find((kind) => kind.subject === subject)?.remedy;
    return { code: "kernel.error", subject, detail, ...remedy && { remedy } };
  });
}

export interface KernelErrorDeps {
  readonly kmsg: KmsgSource;
  /**
   * Whether the boot has come to the start of the services. Earlier messages do not count, because
   * the firmware and the drivers of many healthy machines log errors when they start.
   */
  readonly hasBooted: () => boolean;
  readonly clock?: Pick<Clock, "monotonic">;
}

/** Returns the check. It keeps the log open, and reads only what is new. */
export function kernelErrorCheck(deps: KernelErrorDeps): ProblemCheck {
  const { kmsg, hasBooted, clock = systemClock } = deps;
  let reader: KmsgReader | undefined;
  let groups: readonly Group[] = [];
  return {
    name: "kernel.ErrorCheckController",
    inputs: [weak(Service)],
    periodMs: { failing: 60_000, healthy: 60_000 },
    async find() {
      if (!reader) {
        if (!hasBooted()) return [];
        reader = await kmsg.open();
        await skipAll(reader);
      }
      const nowMs = clock.monotonic();
      groups = groups.filter(({ lastMs }) => nowMs - lastMs < KEPT_MS);
      for (let count = 0; count < MAX_RECORDS; count++) {
        const record = await readRecord(reader);
        if (record === undefined) break;
        if (record === "lost" || !isKernelError(record)) continue;
        groups = withMessage(groups, record.message, nowMs);
      }
      return toProblems(groups, nowMs);
    },
  };
}
