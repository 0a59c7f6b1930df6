/** Makes etcd writable again after a database has reached its quota. */
import { systemClock } from "$lib/clock/mod.ts";
import {
  compactHistory,
  defragment,
  disarmNoSpace,
  listMembers,
  type Member,
  memberLabel,
  memberStatus,
  NO_SPACE,
} from "$lib/etcd/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { EtcdAccess } from "./access.ts";

/** The database of a member. */
export interface MemberDatabase {
  readonly memberId: string;
  readonly memberName: string;
  readonly sizeBytes: number;
  /** Size without the free pages, which only a defragmentation removes from the file. */
  readonly usedBytes: number;
  /** etcd refuses writes when `sizeBytes` reaches this value. */
  readonly quotaBytes: number;
}

export interface SpaceFacts {
  /** The databases of all members, in an order that is the same on all machines. */
  readonly databases: readonly MemberDatabase[];
  /** The member on this machine. */
  readonly ownId: string;
  /** Free disk space on this machine. A defragmentation writes a second copy of the database. */
  readonly availableBytes: number;
}

/** The next step of this machine, or the reason why it cannot do anything now. */
export type SpaceStep = "defragment" | "disarm" | { readonly obstacle: string };

/**
 * Share of the quota above which a database is defragmented, because it would soon be full again.
 */
const FULL_SHARE = 0.9;
/**
 * Share of the quota above which the data itself is too large, so that a defragmentation does not
 * help.
 */
const DATA_SHARE = 0.8;
/** Disk space that remains free during a defragmentation. */
const SPARE_BYTES = 256 * 2 ** 20;

/**
 * Returns the next step after the history was compacted. The members defragment their databases one
 * after the other, because a member does not respond during that time. Then the alarm is cleared.
 */
export function nextStep({ databases, ownId, availableBytes }: SpaceFacts): SpaceStep {
  const full = databases.find(({ sizeBytes, quotaBytes }) => sizeBytes > quotaBytes * FULL_SHARE);
  if (!full) return "disarm";
  const { memberId, memberName, usedBytes, quotaBytes } = full;
  if (memberId !== ownId) return { obstacle: `${memberName} has to defragment its database first` };
  if (usedBytes > quotaBytes * DATA_SHARE) {
    return {
      obstacle: `the data takes up ${mib(usedBytes)} of the ${mib(quotaBytes)} quota: delete ` +
        "objects, such as events, or increase quota-backend-bytes in cluster.etcd.extraArgs",
    };
  }
  const neededBytes = usedBytes + SPARE_BYTES;
  if (availableBytes >= neededBytes) return "defragment";
  return {
    obstacle: `defragmentation needs ${mib(neededBytes)} of free space on /var, but only ` +
      `${mib(availableBytes)} is available`,
  };
}

function mib(bytes: number): string {
  return `${Math.ceil(bytes / 2 ** 20)} MiB`;
}

const IN_PROGRESS = "compaction and defragmentation are in progress";
/** Timeout for compacting or defragmenting a database of some gigabytes on a slow disk. */
const REPAIR_MS = 10 * 60_000;
const RESPONSE_MS = 5_000;
/**
 * Interval between two compactions, as in Kubernetes. A client that lists many objects in several
 * requests needs the history since its first request.
 */
const HISTORY_MS = 5 * 60_000;
/** Quota of etcd if none is configured. */
const DEFAULT_QUOTA_BYTES = 2 ** 31;

/**
 * Repairs etcd while it has the alarm `NOSPACE`. Kubernetes cannot do that: its compaction begins
 * with a write, and it never defragments.
 */
export class SpaceRepair {
  #progress = IN_PROGRESS;
  #running = false;
  /** When the history was last compacted during this alarm, by the monotonic clock. */
  #compactedMs = -Infinity;

  constructor(
    readonly deps: {
      readonly access: Pick<EtcdAccess, "local" | "at">;
      /** The flags of etcd in the configuration. */
      readonly extraArgs: () => Readonly<Record<string, string>>;
      /** Free space on the disk of the database. */
      readonly availableBytes: () => number;
    },
  ) {}

  /**
   * Returns a problem while the alarm is active. Each call continues the repair in the background.
   */
  async check(signal: AbortSignal): Promise<Problem | undefined> {
    using etcd = await this.deps.access.local();
    const { errors } = await memberStatus(etcd, { signal });
    if (!errors.some((error) => error.includes(NO_SPACE))) {
      this.#progress = IN_PROGRESS;
      this.#compactedMs = -Infinity;
      return undefined;
    }
    if (!this.#running) void this.#continue();
    const detail = `etcd is rejecting writes because its database is full (alarm ${NO_SPACE}); ` +
      this.#progress;
    return { code: "etcd.databaseFull", subject: "", detail };
  }

  async #continue(): Promise<void> {
    this.#running = true;
    try {
      this.#progress = await this.#repair();
    } catch (error) {
      this.#progress = messageOf(error);
    } finally {
      this.#running = false;
    }
  }

  /** Takes one step. Returns the progress for the warning. */
  async #repair(): Promise<string> {
    const { access, availableBytes } = this.deps;
    using etcd = await access.local();
    if (systemClock.monotonic() - this.#compactedMs >= HISTORY_MS) {
      await compactHistory(etcd, { timeoutMs: REPAIR_MS });
      this.#compactedMs = systemClock.monotonic();
    }
    const members = await listMembers(etcd);
    const databases = await Promise.all(members.map((member) => this.#databaseOf(member)));
    const { memberId: ownId } = await memberStatus(etcd);
    const step = nextStep({ databases, ownId, availableBytes: availableBytes() });
    if (typeof step === "object") return step.obstacle;
    if (step === "disarm") await disarmNoSpace(etcd);
    else await defragment(etcd, { timeoutMs: REPAIR_MS });
    return IN_PROGRESS;
  }

  /**
   * @throws {Error} if the member does not respond, for example because it is being defragmented
   */
  async #databaseOf(member: Member): Promise<MemberDatabase> {
    const memberName = memberLabel(member);
    const configured = Number(this.deps.extraArgs()["quota-backend-bytes"]);
    try {
      using etcd = await this.deps.access.at(member.clientUrls);
      const status = await memberStatus(etcd, { timeoutMs: RESPONSE_MS });
      return {
        memberId: member.id,
        memberName,
        sizeBytes: Number(status.dbSizeBytes),
        usedBytes: Number(status.dbSizeInUseBytes),
        quotaBytes: Number(status.dbSizeQuotaBytes) ||
          (configured > 0 ? configured : DEFAULT_QUOTA_BYTES),
      };
    } catch (cause) {
      throw new Error(
        `waiting for member ${memberName}, which is not responding; if it is permanently ` +
          'lost, remove it with "talosctl etcd remove-member NAME"',
        { cause },
      );
    }
  }
}
