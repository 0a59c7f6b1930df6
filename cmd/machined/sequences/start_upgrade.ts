/** Starts an upgrade: pulls its installer, takes the upgrade lock, and records a failure. */
import { isDeepStrictEqual } from "node:util";
import { otherSlot } from "$lib/bootloader/mod.ts";
import { retry, withTimeLimit } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { isOlder } from "$lib/version/mod.ts";
import type { UpgradeLock } from "../etcd/quorum.ts";
import { precondition, refusing } from "../config/refusals.ts";
import type { PowerRequests } from "../init/power.ts";
import { LockedError, type RunOptions, type Sequence } from "../init/sequencer.ts";
import type { HealthyParts } from "../config/state.ts";
import { DrainError } from "../kubernetes/node/drain.ts";
import { pinnedReference, type VerifiedInstaller } from "../release/installer.ts";
import type { Releases } from "../release/releases.ts";
import type { Slots, StagedUpgrade } from "../release/slots.ts";
import { uncheckedPodsFault } from "../trial/user_pods.ts";
import type { ResetOrder } from "./reset.ts";
import type { LeaveOrder, RepairOrder, StageOrder, UpgradeOrder } from "./upgrade.ts";

export interface UpgradeDeps {
  readonly power: Omit<PowerRequests, "next">;
  readonly releases:
    & Pick<Releases, "slots" | "onTrial">
    & Partial<Pick<Releases, "reportFailedUpgrade">>;
  readonly installer: {
    fetch(image: string, signal: AbortSignal): Promise<VerifiedInstaller>;
    forget(): Promise<void>;
  };
  /** The installer image from the configuration, or the default. */
  readonly installImage: () => string;
  /** Release tag of the running image. */
  readonly version: string;
  /** Returns what works before the upgrade. */
  readonly healthyParts: (signal: AbortSignal) => Promise<HealthyParts>;
  /** Acquires the upgrade lock of the cluster; undefined for a machine without an etcd member. */
  readonly acquireUpgradeLock: (
    options: { readonly preserve: boolean; readonly signal: AbortSignal; readonly waitMs: number },
  ) => Promise<UpgradeLock | undefined>;
  readonly sequencer: {
    /** Name of the running sequence. */
    readonly running: string | undefined;
    run(sequence: Sequence, options?: RunOptions): Promise<void>;
  };
  readonly sequences: {
    upgrade(order: UpgradeOrder & LeaveOrder): Sequence;
    repair(order: RepairOrder): Sequence;
    stageUpgrade(order: StageOrder): Sequence;
    reset(order: ResetOrder): Sequence;
  };
  readonly log: (line: string) => void;
  /**
   * Time limit for a rollback, for META, and for undoing a failed sequence, in milliseconds.
   * Default: a minute.
   */
  readonly undoMs?: number;
}

/** How long to wait for the upgrade lock if the call has no deadline. */
const LOCK_WAIT_MS = 2 * 60_000;
const MIN_LOCK_WAIT_MS = 1_000;
/** Time that is left for the response before the deadline of the call. */
const RESPONSE_MS = 5_000;
/** How long, and how often, to try to get a lost upgrade lock again. */
const LOCK_AGAIN_MS = 30 * 60_000;
const LOCK_RETRY_MS = 15_000;
export const UNDO_MS = 60_000;

interface UpgradeRequest {
  readonly slots: Slots;
  readonly image: string;
  readonly preserve: boolean;
  readonly stage: boolean;
  readonly force: boolean;
  /** Whether the pods of DaemonSets need not become ready again. */
  readonly skipWorkloadCheck?: boolean;
  readonly signal: AbortSignal;
  /** Time until the deadline of the call. */
  readonly timeoutMs: () => number | undefined;
}

/** Pulls the given installer, or the configured one. */
export async function fetchInstaller(
  { installer, installImage, version }: UpgradeDeps,
  image: string,
  signal: AbortSignal,
): Promise<VerifiedInstaller> {
  const found = await refusing(() => installer.fetch(image || installImage(), signal));
  // The configuration often still has the image of the first installation.
  if (image || !isOlder(found.version, version)) return found;
  await installer.forget();
  throw precondition(
    `Cannot upgrade: machine.install.image is ${found.version}, older than the running ` +
      `${version}; use --image to specify a different image`,
  );
}

/** Returns when the sequence of the upgrade has started. */
export async function startUpgrade(deps: UpgradeDeps, request: UpgradeRequest): Promise<void> {
  const { slots, preserve, stage, force, signal, timeoutMs } = request;
  const { sequences } = deps;
  const installer = await fetchInstaller(deps, request.image, signal);
  let lock: UpgradeLock | undefined;
  const keepLock = async (signal: AbortSignal) => {
    if (lock?.lost.aborted) lock = await acquireLockAgain(deps, { preserve, signal });
  };
  // If the upgrade fails, other control planes can upgrade before this one reboots.
  const release = () => lock?.release();
  try {
    const waitMs = Math.max(MIN_LOCK_WAIT_MS, (timeoutMs() ?? LOCK_WAIT_MS) - RESPONSE_MS);
    if (force) deps.log("forced upgrade: skipping the etcd health check and the upgrade lock");
    else lock = await refusing(() => deps.acquireUpgradeLock({ preserve, signal, waitMs }));
    const measured = await deps.healthyParts(signal);
    const healthyParts = request.skipWorkloadCheck
      ? { ...measured, userPods: undefined }
      : measured;
    const fault = force ? undefined : uncheckedPodsFault(healthyParts.userPods);
    if (fault !== undefined) throw precondition(`Cannot upgrade: ${fault}`);
    const record = await failureRecorder(slots, installer.version, healthyParts);
    const recordFailure = async (error: unknown) => {
      if (!isCancelled(error)) return await record(error);
      // With the time, clients can tell this attempt from an earlier one with the same cause.
      await record(
        `canceled at ${new Date().toISOString()}: ${messageOf(error.cause)}; ` +
          "use 'talosctl upgrade --force' to ignore PodDisruptionBudgets",
      );
      await deps.releases.reportFailedUpgrade?.();
      await deps.installer.forget();
    };
    if (stage) {
      const staged: StagedUpgrade = { image: pinnedReference(installer), preserve, healthyParts };
      // The wipe is staged only after leaving etcd, so that a failure before that cannot erase the
      // data.
      await slots.stage({ ...staged, preserve: true });
      const stageWipe = () =>
        withTimeLimit(slots.stage(staged), deps.undoMs ?? UNDO_MS, "META did not respond within");
      runUntilReboot(
        deps,
        sequences.stageUpgrade({ preserve, force, keepLock, stageWipe }),
        {},
        async (error) => {
          release();
          await slots.takeStaged();
          await recordFailure(error);
        },
      );
    } else {
      const order = { slots, installer, preserve, force, healthyParts, keepLock };
      runUntilReboot(deps, sequences.upgrade(order), {}, async (error) => {
        release();
        await recordFailure(error);
      });
    }
  } catch (error) {
    release();
    // The machine does not reboot, and the image would stay in its memory.
    await deps.installer.forget();
    throw error;
  }
}

/**
 * Returns a function that records why an upgrade failed before the installation, which records its
 * own result. The machine reboots then, and its log is lost: clients would wait for the upgrade
 * without learning the reason.
 */
async function failureRecorder(
  slots: Slots,
  version: string,
  healthyParts: HealthyParts,
): Promise<(error: unknown) => Promise<void>> {
  const before = await slots.record();
  return async (error) => {
    if (!isDeepStrictEqual(await slots.record(), before)) return;
    const from = (await slots.runningEntry())?.version ?? "";
    const record = { version, slot: otherSlot(slots.running), from, ...healthyParts } as const;
    await slots.saveRecord({ ...record, state: "failed", cause: messageOf(error) });
  };
}

/**
 * Waits for the upgrade lock again after it was lost. Another machine may be upgrading now. This
 * machine still runs all its services, so it can wait for a long time.
 *
 * @throws {Error} if the lock is not free within half an hour; the machine then reboots without the
 * upgrade
 */
async function acquireLockAgain(
  { acquireUpgradeLock, log }: UpgradeDeps,
  { preserve, signal }: { readonly preserve: boolean; readonly signal: AbortSignal },
): Promise<UpgradeLock | undefined> {
  const endMs = performance.now() + LOCK_AGAIN_MS;
  log("lost the upgrade lock; waiting to reacquire it");
  return await retry(
    () => acquireUpgradeLock({ preserve, signal, waitMs: endMs - performance.now() }),
    {
      onRetry: (error) => log(`still waiting for the upgrade lock: ${messageOf(error)}`),
      pauseMs: LOCK_RETRY_MS,
      limitMs: LOCK_AGAIN_MS - LOCK_RETRY_MS,
      signal,
    },
  );
}

/** Whether a sequence has ended before it stopped a service. */
function isCancelled(error: unknown): error is Error {
  return error instanceof Error && error.cause instanceof DrainError;
}

/**
 * Runs a sequence that ends with a reboot. If it fails after the drain, the machine reboots without
 * the change.
 */
export function runUntilReboot(
  deps: UpgradeDeps,
  sequence: Sequence,
  options: RunOptions,
  undo: (error: unknown) => void | Promise<void> = () => {},
): void {
  deps.sequencer.run(sequence, options).catch(async (error) => {
    try {
      // A disk that does not respond would block the reboot forever.
      await withTimeLimit(undo(error), deps.undoMs ?? UNDO_MS, "timed out after");
    } catch (fault) {
      deps.log(`Cannot undo ${sequence.name}: ${messageOf(fault)}`);
    }
    deps.power.endWork();
    if (error instanceof LockedError || isCancelled(error)) return deps.log(error.message);
    const failure = `${sequence.name} failed: ${messageOf(error)}`;
    deps.log(failure);
    deps.power.request("reboot", `the failed ${sequence.name} sequence`, failure);
  });
}
