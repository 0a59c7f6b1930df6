/**
 * The releases on the system disk. A new release is on trial: it becomes permanent when
 * `releaseFaults()` returns no faults. If that takes longer than `trialMs()`, the machine reboots,
 * and the boot loader starts the old release again.
 */
import { entryOf, otherSlot, type SlotEntry } from "$lib/bootloader/mod.ts";
import { Backoff, type Clock, SerialQueue, sleepRunning, withTimeLimit } from "$lib/clock/mod.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { put, type State } from "$lib/cosi/mod.ts";
import { NODE_UPGRADE, UpgradeStatus, type UpgradeStatusSpec } from "$lib/resources/mod.ts";
import type { EventRing } from "$lib/service/mod.ts";
import { hideSecrets, logChanges, messageOf } from "$lib/text/mod.ts";
import { MS, whileMounted } from "$ffi/mount.ts";
import { Code } from "$proto/common/common_pb.ts";
import { SequenceEvent_Action, SequenceEventSchema } from "$proto/machine/machine_pb.ts";
import { type BootState, Slots, type UpgradeRecord } from "./slots.ts";
import { blockDevices } from "../disk/block_devices.ts";
import { ownBootloader, readFailure } from "../disk/bootloader.ts";
import { metaOf } from "../disk/meta.ts";
import { type SystemDisk, systemDisk } from "../disk/system_disk.ts";
import type { KernelModules } from "../init/modules.ts";
import type { PowerDeps } from "../init/power.ts";
import { handleFailure, type Task } from "../init/sequencer.ts";

export interface ReleasesDeps {
  readonly state: Pick<State, "create" | "update">;
  readonly events: EventRing;
  readonly power: PowerDeps["power"];
  readonly clock: Clock;
  readonly log: (line: string) => void;
  /** Time for a new release to become healthy. */
  readonly trialMs: number;
  /** Returns the reasons why a release on trial is not healthy yet. Empty: it is healthy. */
  readonly missing: (
    record: UpgradeRecord | undefined,
    signal: AbortSignal,
  ) => Promise<readonly string[]>;
  /**
   * Time limit for reading or writing META after a failed trial in milliseconds. Default: 15
   * seconds.
   */
  readonly metaMs?: number;
}

/**
 * Intervals between checks of a release on trial. Each one connects to the API server, which may be
 * slow.
 */
const CHECK_INTERVAL_MS = { initialMs: 2_000, maximumMs: 15_000 } as const;
/** Time limit for the last check. */
const LAST_CHECK_MS = 15_000;
/** Time for the reboot after a failed trial. Then the watchdog resets the machine. */
const REBOOT_MS = 5 * 60_000;

/** How often, and how many times, to check at the end of a trial whether a reset was refused. */
const RESET_CHECKS = { pauseMs: 5_000, max: 60 } as const;

/**
 * Time for a new release to become healthy, and the longest time that a kernel argument can set.
 */
const TRIAL_MS = { fallback: 10 * 60_000, max: 60 * 60_000 } as const;

/**
 * Returns the duration of the trial of a new release. `talos.upgrade.trial=<seconds>` changes it:
 * an emulated machine may need half an hour to start Kubernetes.
 */
export function trialMs(cmdline: KernelCmdline): number {
  const seconds = Number(cmdline.last("talos.upgrade.trial"));
  const isValid = Number.isFinite(seconds) && seconds >= 1;
  return isValid ? Math.min(seconds * 1000, TRIAL_MS.max) : TRIAL_MS.fallback;
}

/** The state in the UpgradeStatus resource, by the kind of the boot state. */
const STATES = {
  trial: "trial",
  rolledBack: "rolledBack",
  fallback: "rolledBack",
  permanent: "permanent",
} as const;

/** Manages the trial of the running release, until it is permanent or has failed. */
export class Releases {
  readonly #deps: ReleasesDeps;
  #slots: Slots | undefined;
  #entry: SlotEntry | undefined;
  #trial: AbortController | undefined;
  #deadlineMs = Infinity;
  #confirming = false;
  /** The faults from the last complete check of the trial. */
  #faults: readonly string[] = [];
  #lastFailure: string | undefined;

  constructor(deps: ReleasesDeps) {
    this.#deps = deps;
  }

  /** The slots on the system disk. Undefined if the machine was not started from a disk. */
  get slots(): Slots | undefined {
    return this.#slots;
  }

  /** The running release's boot entry, as it was read at boot. */
  get entry(): SlotEntry | undefined {
    return this.#entry;
  }

  /** How the previous start ended, if it failed. */
  get lastFailure(): string | undefined {
    return this.#lastFailure;
  }

  /** Reads and logs `lastFailure`, unless it is known. With a BIOS it is on the system disk. */
  async readLastFailure(): Promise<string | undefined> {
    if (this.#lastFailure !== undefined) return this.#lastFailure;
    const failure = this.#lastFailure = await readFailure(this.#deps.log);
    if (failure !== undefined) this.#deps.log(`last failure before this boot: ${failure}`);
    return failure;
  }

  /** Whether the running release is on trial. */
  get onTrial(): boolean {
    return this.#trial !== undefined;
  }

  /** Whether the trial has failed and the reboot hangs. */
  get overdue(): boolean {
    return this.#deps.clock.monotonic() > this.#deadlineMs;
  }

  /**
   * Reboots at the end of the trial if the release has not found its boot entries by then, for
   * example because it has no driver for the disk. Such a release cannot become permanent, and the
   * boot loader starts the other one.
   */
  async requireSlots(): Promise<void> {
    const { clock, trialMs, power, log } = this.#deps;
    await sleepRunning(clock, trialMs);
    if (this.#slots || await this.#isResetting()) return;
    const failure =
      "the release on trial has failed: it cannot read its boot entries on the system disk";
    log(failure);
    this.#deadlineMs = clock.monotonic() + REBOOT_MS;
    power.request("reboot", "the failed trial of this release", failure);
  }

  /**
   * Determines the state of this boot from the disk, reports it, and starts the trial of a new
   * release.
   */
  async open(slots: Slots): Promise<BootState> {
    const { log, events } = this.#deps;
    const bootState = await slots.bootState();
    this.#slots = slots;
    // The trial must start even if this second read of the boot partition fails.
    const entry = await slots.runningEntry().catch(() => undefined);
    this.#entry = entry;
    const version = entry?.version ?? "this release";
    if (bootState.kind === "trial") {
      const slot = slotName(slots);
      log(
        `${version} in slot ${slot} is on trial: the node will roll back unless it becomes healthy`,
      );
      this.#startTrial(version);
    }
    const message = hideSecrets(failureOf(bootState));
    if (message) {
      log(
        `${message}; ${version} is running ` +
          `${bootState.kind === "rolledBack" ? "again" : "instead"}`,
      );
      events.publish(SequenceEventSchema, {
        sequence: "upgrade",
        action: SequenceEvent_Action.STOP,
        error: { code: Code.FATAL, message: `rolled back to ${version}: ${message}` },
      });
    }
    const failedUpgrade = failedUpgradeOf(await slots.record());
    await this.#publish(STATES[bootState.kind], message || failedUpgrade);
    if (bootState.kind === "permanent") await this.#saveOldestSafe(slots);
    return bootState;
  }

  /** Reports the recorded failure of an upgrade that has ended without a reboot. */
  async reportFailedUpgrade(): Promise<void> {
    await this.#publish("permanent", failedUpgradeOf(await this.#slots?.record()));
  }

  /** Waits until the release on trial is healthy, and makes it permanent. */
  async confirm(signal: AbortSignal): Promise<void> {
    const { clock, log, missing } = this.#deps;
    const slots = this.#slots;
    if (!slots || !this.#trial) return;
    const record = await slots.record();
    const over = AbortSignal.any([signal, this.#trial.signal]);
    this.#confirming = true;
    const backoff = new Backoff(CHECK_INTERVAL_MS);
    const logFaults = logChanges(log);
    while (!over.aborted) {
      const faults = this.#faults = await missing(record, over);
      if (faults.length === 0) break;
      logFaults(`the release on trial is not healthy yet: ${faults.join("; ")}`);
      await clock.sleep(backoff.next(), over);
    }
    over.throwIfAborted();
    await slots.confirm();
    this.#trial.abort();
    this.#trial = undefined;
    this.#deadlineMs = Infinity;
    log(`the release in slot ${slotName(slots)} is healthy and now permanent`);
    await this.#saveOldestSafe(slots);
    await this.#publish("permanent", "");
  }

  /**
   * Ends the trial when the machine reboots or shuts down. The release has failed then, with this
   * cause.
   */
  async end(cause: string): Promise<void> {
    // After a timeout, the cause is already recorded.
    if (!this.#trial || this.#trial.signal.aborted) return;
    this.#trial.abort();
    await this.#fail(cause);
  }

  #startTrial(version: string): void {
    const { clock, trialMs, power } = this.#deps;
    const trial = this.#trial = new AbortController();
    sleepRunning(clock, trialMs, trial.signal).then(async () => {
      if (await this.#isResetting(trial.signal) || trial.signal.aborted) return;
      this.#deadlineMs = clock.monotonic() + REBOOT_MS;
      const limit = `${Math.round(trialMs / 1000)} s`;
      const faults = await this.#lastFaults();
      // `confirm` may have made the release permanent meanwhile.
      if (trial.signal.aborted) return;
      const cause = `not healthy within ${limit}: ${faults.join("; ")}`;
      await this.#fail(cause);
      trial.abort();
      power.request("reboot", `the failed trial of ${version}`, `${version} failed: ${cause}`);
    });
  }

  /**
   * Returns whether a reset is running. It also ends this boot, which rolls back the release. Waits
   * up to five minutes first, because the checks before a reset may refuse it.
   */
  async #isResetting(signal?: AbortSignal): Promise<boolean> {
    const { clock, power } = this.#deps;
    for (let checks = 1; power.work !== undefined; checks++) {
      if (checks > RESET_CHECKS.max || signal?.aborted) return true;
      await clock.sleep(RESET_CHECKS.pauseMs, signal);
    }
    return false;
  }

  /** Returns the causes for the error message. A hanging boot has not checked the release yet. */
  async #lastFaults(): Promise<readonly string[]> {
    // Another check would have too little time for its probes.
    if (this.#faults.length > 0) return this.#faults;
    const boot = this.#confirming ? [] : ["the boot has not finished"];
    try {
      // META may not respond, for example because the new release has a faulty driver for the disk.
      const record = await this.#limited(this.#slots?.record());
      return [...boot, ...await this.#deps.missing(record, AbortSignal.timeout(LAST_CHECK_MS))];
    } catch (error) {
      return [...boot, `the other checks failed: ${messageOf(error)}`];
    }
  }

  #limited<T>(work: T | Promise<T>): Promise<T> {
    return withTimeLimit(work, this.#deps.metaMs ?? LAST_CHECK_MS, "META did not respond within");
  }

  async #fail(cause: string): Promise<void> {
    const { log } = this.#deps;
    log(`the release on trial has failed: ${cause}`);
    try {
      await this.#limited(this.#slots?.recordFailure(cause));
    } catch (error) {
      log(`Cannot record the cause in META: ${messageOf(error)}`);
    }
  }

  /** Stores the oldest safe release, so that later releases refuse to install older ones too. */
  async #saveOldestSafe(slots: Slots): Promise<void> {
    await slots.saveOldestSafe().catch((error: unknown) =>
      this.#deps.log(`Cannot store the oldest safe release in META: ${messageOf(error)}`)
    );
  }

  async #publish(state: UpgradeStatusSpec["state"], message: string): Promise<void> {
    const slots = this.#slots;
    if (!slots) return;
    const entries = await slots.entries();
    const record = message ? await slots.record() : undefined;
    const spec: UpgradeStatusSpec = {
      version: entryOf(entries, slots.running)?.version ?? "",
      slot: slotName(slots),
      state,
      other: entryOf(entries, otherSlot(slots.running))?.version ?? "",
      message,
      ...record?.state === "failed" && { cause: hideSecrets(record.cause ?? "") },
    };
    await put(this.#deps.state, UpgradeStatus, NODE_UPGRADE, spec);
  }
}

function failedUpgradeOf(record: UpgradeRecord | undefined): string {
  if (record?.state !== "failed") return "";
  const cause = hideSecrets(record.cause ?? "unknown cause");
  return `the last upgrade, to ${record.version}, failed: ${cause}`;
}

/** Returns why the expected release does not run, or "". */
function failureOf(bootState: BootState): string {
  switch (bootState.kind) {
    case "rolledBack":
      return `${bootState.version} failed its trial: ${bootState.cause}`;
    case "fallback":
      return `${bootState.version} failed to boot: ${bootState.cause}; the next boot will retry ` +
        "that release unless you upgrade to replace it";
    default:
      return "";
  }
}

function slotName({ running }: Slots): string {
  return running.toUpperCase();
}

/** Temporary mount point of the EFI system partition. */
const ESP_DIRECTORY = "/system/run/esp";
/** Kernel modules for that partition. */
const MODULES = ["vfat", "nls_cp437", "nls_iso8859_1", "nls_ascii"];

interface FindDeps {
  readonly modules: Pick<KernelModules, "load">;
  readonly releases: Pick<Releases, "open" | "readLastFailure">;
  readonly log: (line: string) => void;
}

/**
 * Finds the disk and the slot that the machine was started from, and starts the trial of a new
 * release. Errors are logged, and the boot continues.
 */
export function findReleases(machine: FindDeps): Task {
  const task = {
    name: "findReleases",
    run: (signal: AbortSignal) => openReleases(machine, signal),
  };
  return handleFailure(task, (error) => {
    machine.log(`Cannot read the releases on this machine's disk: ${messageOf(error)}`);
  });
}

async function openReleases({ log, modules, releases }: FindDeps, signal: AbortSignal) {
  const disk = systemDisk(await blockDevices(log));
  const bootloader = ownBootloader();
  if (!bootloader) return;
  await modules.load(MODULES, signal);
  if (!disk) return;
  const withEsp = espOf(disk);
  // The trial must start even if the partition cannot be written.
  await bootloader.open({ path: disk.path, withEsp })
    .catch((error) => log(`Cannot mark a release as tried: ${messageOf(error)}`));
  const lastFailure = await releases.readLastFailure();
  const running = bootloader.start()?.slot;
  if (!running) return;
  const meta = metaOf(disk, log);
  const slots = new Slots({ disk: disk.path, running, meta, withEsp, lastFailure });
  await releases.open(slots);
  log(`started from slot ${running.toUpperCase()} of ${disk.path}`);
}

/**
 * Mounts the EFI system partition only while it is used, so it is usually clean after a power
 * failure.
 */
function espOf({ partitions }: SystemDisk) {
  const queue = new SerialQueue();
  return <T>(work: (root: string) => Promise<T>): Promise<T> => {
    return queue.run(async () => {
      await Deno.mkdir(ESP_DIRECTORY, { recursive: true, mode: 0o700 });
      const request = {
        type: "vfat",
        source: `/dev/${partitions.EFI.name}`,
        target: ESP_DIRECTORY,
        flags: MS.NOSUID | MS.NODEV | MS.NOEXEC,
        data: "umask=0077",
      };
      return await whileMounted(request, () => work(ESP_DIRECTORY));
    });
  };
}

/** Waits until a release on trial is healthy, and makes it permanent. */
export function updateBootloader(
  { releases }: { readonly releases: Pick<Releases, "confirm"> },
): Task {
  return { name: "updateBootloader", run: (signal) => releases.confirm(signal) };
}
