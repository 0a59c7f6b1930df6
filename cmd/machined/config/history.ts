/**
 * Keeps a `ConfigState` on STATE, so that a power failure at any moment leaves a whole
 * configuration and the record of its trial. `config.yaml` is always that for the next boot.
 */
import { createHash } from "node:crypto";
import { applyPatch, MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  added,
  concluded,
  type ConfigState,
  fallbackOf,
  needsConfirmation,
  restated,
  runningChange,
  type Terms,
  textOfNextBoot,
} from "./state.ts";
import type { StateFileName } from "./state_volume.ts";

/** The content of `changes.json`. */
export interface ChangeRecord {
  readonly changes: readonly ConfigChangeSpec[];
  /**
   * SHA-256 of the texts that `config.yaml` can have. With another one, the record is out of date:
   * a user has replaced the file.
   */
  readonly digests: readonly string[];
  readonly trial?: Terms & {
    readonly rollback: string;
    /** The image with which the trial runs. Absent: the trial waits for the next boot. */
    readonly image?: string;
  };
  /** The cause of a rollback that the next boot reports. */
  readonly rolledBack?: string | undefined;
}

const RECORD = "changes.json";
/**
 * The size limit of the record. It allows for JSON's escapes, which double line breaks and quotes.
 */
const MAX_RECORD_BYTES = 3 * MAX_CONFIG_BYTES;

const RESTARTED = "the node restarted before the change was confirmed";
const INTERRUPTED = "the node restarted during the trial, after a power failure, crash or hang";

/** Returns what the next boot has to know. `saved` is the present text of `config.yaml`. */
export function recordOf(state: ConfigState, saved: string, image: string): ChangeRecord {
  const { trial, onReboot, onRebootTerms, isStopping, isRebooting } = state;
  const digests = [digestOf(textOfNextBoot(state))];
  const rolledBack = isRebooting ? state.rolledBack : undefined;
  // The next boot does not run a change that waits for its confirmation, unless it is staged too.
  const isLost = needsConfirmation(trial) && onRebootTerms?.confirmMs === undefined;
  const changes = isLost
    ? restated(state.changes, "trial", "rolledBack", RESTARTED)
    : state.changes;
  const terms = onReboot !== undefined ? onRebootTerms : isLost ? undefined : trial;
  if (!terms) return { changes, digests, rolledBack: isLost ? RESTARTED : rolledBack };
  const { baseline, confirmMs, isLasting = false, lastingPart } = terms;
  const isRunning = onReboot === undefined && !isStopping;
  const rollback = fallbackOf(state);
  return {
    changes,
    digests: [...digests, digestOf(saved), digestOf(rollback)],
    trial: {
      baseline,
      confirmMs,
      isLasting,
      lastingPart,
      rollback,
      ...(isRunning ? { image } : {}),
    },
    rolledBack,
  };
}

/**
 * Returns the state with which a boot begins. A trial that was running when the machine went down
 * has failed, unless another image ran it: then the release may be to blame, and the trial starts
 * again.
 *
 * @param text the saved configuration, or that from another source
 */
export function stateAtBoot(
  text: string,
  record: ChangeRecord | undefined,
  image: string,
): ConfigState {
  const known = restated(record?.changes ?? [], "staged", "trial");
  if (!record?.digests.includes(digestOf(text))) {
    const earlier = restated(known, "trial", "replaced");
    return { running: text, changes: added(earlier, { kind: "boot", fields: [] }, "kept") };
  }
  const { trial, rolledBack } = record;
  // A staged change can be older than those that were merged into it.
  const staged = record.changes.find(({ state }) => state === "staged");
  const changes = known.toSorted((a, b) =>
    Number(a.number === staged?.number) - Number(b.number === staged?.number)
  );
  if (!trial) return { running: text, changes: concluded(changes, "kept"), rolledBack };
  const { image: ranWith, lastingPart, ...terms } = trial;
  if (text !== trial.rollback && ranWith !== image) {
    const rollback = lastingPart ? applyPatch(trial.rollback, lastingPart) : trial.rollback;
    return { running: text, changes, trial: { ...terms, rollback, afterBoot: true } };
  }
  if (text !== trial.rollback && trial.isLasting) {
    return { running: text, changes: concluded(changes, "failed", INTERRUPTED) };
  }
  return abandoned({ running: trial.rollback, changes }, INTERRUPTED);
}

/** Returns the state of a boot that does not run the configuration on trial. */
export function abandoned({ running, changes, trial }: ConfigState, cause: string): ConfigState {
  return {
    running: trial?.rollback ?? running,
    changes: restated(changes, "trial", "rolledBack", cause),
    rolledBack: cause,
  };
}

function digestOf(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

/** What `ConfigHistory` needs of `SavedConfig`. */
export interface HistoryVolume {
  readonly available: boolean;
  save(text: string): Promise<void>;
  readFile(name: StateFileName, maxBytes: number): Promise<string | undefined>;
  saveFile(name: StateFileName, text: string): Promise<void>;
  removeFile(name: StateFileName): Promise<void>;
  names(): Promise<string[]>;
}

/** The record of the changes, and their texts in `config-<number>.yaml`. */
export class ConfigHistory {
  /** The text of `config.yaml`, if it is known. */
  saved: string | undefined;
  /** Identifies the running release. */
  image = "";
  /** Texts that are not on STATE yet. Without a volume, these are all. */
  readonly #unsaved = new Map<number, string>();

  /** Reads the record, if any. @throws {Error} if it is damaged */
  async read(volume: HistoryVolume): Promise<ChangeRecord | undefined> {
    const text = await volume.readFile(RECORD, MAX_RECORD_BYTES);
    if (text === undefined) return undefined;
    const record: Partial<ChangeRecord> | null = JSON.parse(text);
    const isWhole = Array.isArray(record?.changes) && Array.isArray(record.digests) &&
      (!record.trial || typeof record.trial.rollback === "string");
    if (!isWhole) throw new Error(`${RECORD} is corrupt`);
    return record as ChangeRecord;
  }

  /** Removes the record, which belongs to a configuration that is gone. */
  async forget(volume: HistoryVolume): Promise<void> {
    if (volume.available) await volume.removeFile(RECORD);
  }

  /** Returns the text of a change, or undefined if it is gone. */
  async text(volume: HistoryVolume, number: number): Promise<string | undefined> {
    return this.#unsaved.get(number) ?? await volume.readFile(fileOf(number), MAX_CONFIG_BYTES);
  }

  /** Removes the texts that `isUnwanted` selects, also those that a lost record has left behind. */
  async erase(
    volume: HistoryVolume,
    isUnwanted: (text: string) => Promise<boolean>,
  ): Promise<void> {
    const saved = (await volume.names()).flatMap((name) =>
      /^config-(\d+)\.yaml$/.exec(name)?.[1] ?? []
    );
    for (const [number, text] of this.#unsaved) {
      if (await isUnwanted(text)) this.#unsaved.delete(number);
    }
    for (const name of saved.map(Number).map(fileOf)) {
      const text = await volume.readFile(name, MAX_CONFIG_BYTES);
      if (text !== undefined && await isUnwanted(text)) await volume.removeFile(name);
    }
  }

  /**
   * Saves `next` if there is a volume.
   *
   * @throws {Error} if that fails. The volume then still describes `now`
   */
  async save(
    volume: HistoryVolume,
    { now, next }: Readonly<Record<"now" | "next", ConfigState>>,
    log: (line: string) => void,
  ): Promise<void> {
    if (volume.available) await this.#saveState(volume, next, { now, log });
    // The volume may have filled up. That must not undo a change that is saved already.
    await this.#saveTexts(volume, now, next).catch((error) => log(messageOf(error)));
  }

  /** Saves the state with which a boot begins, unless `record` describes it already. */
  async saveStart(
    volume: HistoryVolume,
    record: ChangeRecord,
    state: ConfigState,
    log: (line: string) => void,
  ): Promise<void> {
    if (JSON.stringify(record) === JSON.stringify(recordOf(state, "", this.image))) return;
    await this.#saveState(volume, state, { log });
    // Texts are saved with the next change. A configuration from elsewhere can push one out.
    await this.#removeTexts(volume, record, state).catch((error) => log(messageOf(error)));
  }

  /**
   * Saves a state in an order that survives a power failure. A trial is recorded before its
   * configuration is saved, and the record stays until the final configuration is saved.
   */
  async #saveState(
    volume: HistoryVolume,
    next: ConfigState,
    { now = next, log }: { readonly now?: ConfigState; readonly log: (line: string) => void },
  ): Promise<void> {
    const former = this.saved ?? textOfNextBoot(now);
    const saveRecord = (state: ConfigState) =>
      volume.saveFile(RECORD, JSON.stringify(recordOf(state, former, this.image)));
    const hasTrial = recordOf(next, former, this.image).trial !== undefined;
    if (hasTrial) await saveRecord(next);
    const text = textOfNextBoot(next);
    try {
      if (text !== this.saved) await volume.save(text);
    } catch (error) {
      if (hasTrial) await saveRecord(now).catch(() => {});
      throw error;
    }
    this.saved = text;
    if (hasTrial) return;
    await saveRecord(next).catch(async (error) => {
      log(messageOf(error));
      // With the old record, the next boot would roll back what was kept.
      await this.forget(volume);
    });
  }

  async #saveTexts(volume: HistoryVolume, now: ConfigState, next: ConfigState): Promise<void> {
    const texts = this.#unsaved;
    const [before, after] = [now, next].map(({ changes }) => runningChange(changes));
    // A boot writes nothing for the configuration that it has found.
    if (before?.mode === "boot") texts.set(before.number, now.running);
    if (after && after.number !== before?.number) texts.set(after.number, next.running);
    const staged = next.changes.find(({ state }) => state === "staged");
    if (staged && next.onReboot !== undefined && next.onReboot !== now.onReboot) {
      texts.set(staged.number, next.onReboot);
    }
    await this.#removeTexts(volume, now, next);
    for (const [number, text] of volume.available ? texts : []) {
      await volume.saveFile(fileOf(number), text);
      texts.delete(number);
    }
  }

  async #removeTexts(volume: HistoryVolume, ...states: Pick<ConfigState, "changes">[]) {
    const [before = [], after = []] = states.map(({ changes }) => changes.map((one) => one.number));
    for (const number of before.filter((one) => !after.includes(one))) {
      this.#unsaved.delete(number);
      if (volume.available) await volume.removeFile(fileOf(number));
    }
  }
}

function fileOf(number: number): StateFileName {
  return `config-${number}.yaml`;
}
