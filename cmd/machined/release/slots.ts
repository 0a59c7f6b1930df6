/** The two boot slots on the system disk, and what Secure Boot allows in them. */
import { isDeepStrictEqual } from "node:util";
import {
  DATABASE_VARIABLE,
  readSignatureDatabase,
  SECURE_BOOT,
  type SignatureDatabase,
} from "$lib/bootloader/efi.ts";
import { EFI_VARIABLES, readEfiVariable } from "$ffi/efi_variable.ts";
import {
  applyPlan,
  bootOrder,
  entryOf,
  isStartFailure,
  MAX_FAILED_STARTS,
  onTrial,
  otherSlot,
  planConfirm,
  planRollback,
  readEntries,
  type Slot,
  type SlotEntry,
  SlotError,
  writeEntry,
} from "$lib/bootloader/mod.ts";
import { isOlder, isSafe, OLDEST_SAFE } from "$lib/version/mod.ts";
import type { HealthyParts } from "../config/state.ts";
import type { MetaStore } from "../disk/meta.ts";

export interface SlotsDeps {
  /** Path of the disk. */
  readonly disk: string;
  readonly running: Slot;
  readonly meta: Pick<MetaStore, "read" | "write">;
  /** Calls `work` with the mount point of the EFI system partition. */
  readonly withEsp: <T>(work: (root: string) => Promise<T>) => Promise<T>;
  /** The last failure of this machine. */
  readonly lastFailure?: string | undefined;
}

/** A rollback that takes effect at the next boot. */
export interface Rollback {
  readonly version: string;
  /** Selects the running release again. */
  cancel(): Promise<void>;
}

/** The two boot slots on a disk. */
export class Slots {
  constructor(readonly deps: SlotsDeps) {}

  get disk(): string {
    return this.deps.disk;
  }

  get running(): Slot {
    return this.deps.running;
  }

  /** The releases on the disk. */
  entries(): Promise<SlotEntry[]> {
    return this.deps.withEsp(readEntries);
  }

  async runningEntry(): Promise<SlotEntry | undefined> {
    return entryOf(await this.entries(), this.running);
  }

  /** Returns the state of this boot. Marks the last upgrade as failed if it was rolled back. */
  async bootState(): Promise<BootState> {
    let record = await this.record();
    const { running, deps: { lastFailure } } = this;
    const entries = await this.entries();
    if (record?.state === "trying" && isPermanent(record, entries)) {
      record = { ...record, state: "done" };
      // If this write fails, the next boot tries again.
      await this.saveRecord(record).catch(() => {});
    }
    const found = bootStateOf({ record, entries, running, lastFailure });
    if (record && found.kind === "rolledBack") {
      await this.saveRecord({ ...record, state: "failed", cause: found.cause });
    }
    return found;
  }

  async confirm(): Promise<void> {
    await this.deps.withEsp(async (root) => {
      await applyPlan(root, planConfirm(await readEntries(root), this.running));
    });
    const record = await this.record();
    if (record?.slot === this.running) await this.saveRecord({ ...record, state: "done" });
  }

  /**
   * Selects the other release for the next boot. Has no effect if `signal` is aborted before the
   * end.
   *
   * @throws {SlotError} if there is no other bootable release
   */
  async rollback(signal: AbortSignal): Promise<Rollback> {
    const oldestSafe = await this.oldestSafe();
    const entries = await this.entries();
    const other = entryOf(entries, otherSlot(this.running));
    const record = await this.record();
    // During a trial, any reboot returns to the other release.
    const isTrial = record?.state === "trying" && record.slot === this.running;
    if (other && !isTrial && !isSafe(other.version, oldestSafe)) {
      throw new SlotError(
        `Cannot roll back: ${other.version} has known security vulnerabilities; upgrade to ` +
          `${oldestSafe} or newer`,
      );
    }
    const steps = planRollback(entries, this.running);
    const done = record?.state === "trying" ? { ...record, state: "done" } as const : undefined;
    const restoreEntry = (root: string) => applyPlan(root, other ? [writeEntry(other)] : []);
    const restoreRecord = async () => {
      // An upgrade may have started in the meantime.
      if (done && isDeepStrictEqual(await this.record(), done)) await this.saveRecord(record!);
    };
    // The user requested the rollback, so the next boot must not report a failure.
    if (done) await this.saveRecord(done);
    try {
      await this.deps.withEsp(async (root) => {
        signal.throwIfAborted();
        await applyPlan(root, steps);
        // The caller has reported a failure, so the next boot must not start the other release.
        if (signal.aborted) await restoreEntry(root);
        signal.throwIfAborted();
      });
    } catch (error) {
      await restoreRecord();
      throw error;
    }
    const cancel = async () => {
      await this.deps.withEsp(restoreEntry);
      await restoreRecord();
    };
    return { version: other?.version ?? "", cancel };
  }

  /** Reads the record of the last upgrade, if there was one. */
  async record(): Promise<UpgradeRecord | undefined> {
    return readRecord(await this.deps.meta.read("upgrade"));
  }

  async saveRecord(record: UpgradeRecord): Promise<void> {
    await this.deps.meta.write("upgrade", record);
  }

  /** Records why the release on trial has failed. Keeps the first cause. */
  async recordFailure(cause: string): Promise<void> {
    const record = await this.record();
    if (record?.state !== "trying" || record.cause !== undefined) return;
    await this.saveRecord({ ...record, cause });
  }

  /** Reads the URL of the configuration from META. */
  async configUrl(): Promise<string | undefined> {
    const url = await this.deps.meta.read("configUrl");
    return typeof url === "string" ? url : undefined;
  }

  /**
   * Saves the URL of the configuration in META for later releases, whose kernel arguments do not
   * contain it.
   */
  async saveConfigUrl(url: string): Promise<void> {
    if (await this.configUrl() !== url) await this.deps.meta.write("configUrl", url);
  }

  /**
   * Returns the oldest release that may be installed, according to this and all earlier permanent
   * releases.
   */
  async oldestSafe(): Promise<string> {
    const known = await this.deps.meta.read("oldestSafe");
    return typeof known === "string" && isOlder(OLDEST_SAFE, known) ? known : OLDEST_SAFE;
  }

  /**
   * Saves the oldest safe release in META, so that later releases refuse to install older ones too.
   */
  async saveOldestSafe(): Promise<void> {
    const oldest = await this.oldestSafe();
    if (await this.deps.meta.read("oldestSafe") === oldest) return;
    await this.deps.meta.write("oldestSafe", oldest);
  }

  /** Saves an upgrade for the next boot. */
  async stage(upgrade: StagedUpgrade): Promise<void> {
    await this.deps.meta.write("staged", upgrade);
  }

  /** Returns the staged upgrade and removes it from META, so that it is tried only once. */
  async takeStaged(): Promise<StagedUpgrade | undefined> {
    const staged = readStaged(await this.deps.meta.read("staged"));
    if (staged) await this.deps.meta.write("staged", undefined);
    return staged;
  }
}

/** Returns whether Secure Boot is enabled. The kernel arguments are signed then, too. */
export function hasSecureBoot(directory = EFI_VARIABLES): boolean {
  return readEfiVariable(SECURE_BOOT, directory)?.[0] === 1;
}

/**
 * Returns the Secure Boot keys of the firmware. Undefined without Secure Boot, or if unreadable.
 */
export function firmwareTrust(directory = EFI_VARIABLES): SignatureDatabase | undefined {
  const value = hasSecureBoot(directory)
    ? readEfiVariable(DATABASE_VARIABLE, directory)
    : undefined;
  try {
    return value && readSignatureDatabase(value);
  } catch (error) {
    // The firmware may still accept it, so do not refuse a release that could start.
    if (!(error instanceof SyntaxError)) throw error;
    return undefined;
  }
}

/** The last upgrade of this machine, and what worked before it. */
export interface UpgradeRecord extends HealthyParts {
  /** The new release and its slot. */
  readonly version: string;
  readonly slot: Slot;
  /** The release that ran before the upgrade. */
  readonly from: string;
  /** `trying` from the start of the installation until the release is permanent. */
  readonly state: "trying" | "done" | "failed";
  /** The extensions that the installer has added to the slot. The trial requires them. */
  readonly layers?: readonly string[];
  /** Why the release failed. */
  readonly cause?: string;
}

/** An upgrade that runs at the next boot. */
export interface StagedUpgrade {
  readonly image: string;
  readonly preserve: boolean;
  /** The healthy parts of the node at the time of the request. */
  readonly healthyParts: HealthyParts;
}

/** The state of the running release, determined from the boot entries and META. */
export type BootState =
  /** The running release is permanent. */
  | { readonly kind: "permanent" }
  /** The running release is new. The machine rolls back unless it becomes healthy. */
  | { readonly kind: "trial" }
  /** The running release is the old one, because the upgrade to `version` failed. */
  | { readonly kind: "rolledBack"; readonly version: string; readonly cause: string }
  /**
   * The running release is the other one, because the permanent release `version` does not start.
   */
  | { readonly kind: "fallback"; readonly version: string; readonly cause: string };

/**
 * Whether the new release became permanent. After a power failure, META may not have recorded that.
 */
function isPermanent({ slot, version }: UpgradeRecord, entries: readonly SlotEntry[]): boolean {
  const [first] = bootOrder(entries);
  return first?.slot === slot && first.version === version && first.triesLeft === undefined;
}

/** Returns the state of the release in the slot `running`. */
function bootStateOf({ record, entries, running, lastFailure }: {
  readonly record: UpgradeRecord | undefined;
  readonly entries: readonly SlotEntry[];
  readonly running: Slot;
  readonly lastFailure: string | undefined;
}): BootState {
  // An earlier failure of another release, for example during its reboot, is not the cause.
  const reportedBy = (slot: Slot) =>
    lastFailure && isStartFailure(lastFailure, slot)
      ? `; last reported failure: ${lastFailure}`
      : "";
  if (onTrial(entries, running)) return { kind: "trial" };
  if (record?.state !== "trying" || record.slot === running) {
    const [first] = bootOrder(entries);
    if (!first || first.slot === running) return { kind: "permanent" };
    const cause = `it failed during startup ${MAX_FAILED_STARTS} times in a row` +
      reportedBy(first.slot);
    return { kind: "fallback", version: first.version, cause };
  }
  const { slot, version, cause } = record;
  const entry = entries.find((entry) => entry.slot === slot);
  return { kind: "rolledBack", version, cause: cause ?? rollbackCause(entry, reportedBy(slot)) };
}

/**
 * Returns why a new release does not run. `entry` is its boot entry, and `report` the failure that
 * it reported.
 */
function rollbackCause(entry: SlotEntry | undefined, report: string): string {
  // An entry without a boot counter still belongs to the earlier release in this slot.
  if (entry?.triesLeft === undefined) return "it was only partially written";
  if (entry.triesLeft !== 0) return "the boot loader did not start it";
  return `it did not come up${report || " and did not report a reason"}`;
}

/** Parses a record. Returns undefined if it is incomplete, as those of other releases can be. */
export function readRecord(value: unknown): UpgradeRecord | undefined {
  const record = value as Partial<UpgradeRecord> | null | undefined;
  const isText = (text: unknown) => typeof text === "string";
  const known = ["trying", "done", "failed"].includes(record?.state ?? "");
  if (!record || !known || !isText(record.version) || !isText(record.from)) return undefined;
  if (record.slot !== "a" && record.slot !== "b") return undefined;
  return { ...record, services: record.services ?? [] } as UpgradeRecord;
}

/** Parses a staged upgrade. Returns undefined if it is invalid. */
export function readStaged(value: unknown): StagedUpgrade | undefined {
  const staged = value as Partial<StagedUpgrade> | null | undefined;
  if (typeof staged?.image !== "string" || staged.image === "") return undefined;
  const { image, healthyParts = { services: [] } } = staged;
  // Keep the data if in doubt.
  return { image, preserve: staged.preserve !== false, healthyParts };
}
