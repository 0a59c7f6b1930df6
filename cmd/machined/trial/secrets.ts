/** Keeps replaced secrets from coming back, and erases their copies in the history. */
import {
  type Credential,
  credentialsOf,
  encryptedVolumes,
  isControlPlane,
  type MachineConfig,
} from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { HistoryVolume } from "../config/history.ts";
import { without } from "../config/replaced_secrets.ts";
import {
  type ApplyMode,
  type ConfigState,
  fallbackOf,
  needsConfirmation,
} from "../config/state.ts";
import type { ConfigStore, RunningConfig } from "../config/store.ts";

/** The secrets of one configuration, and the facts that decide whether they are still needed. */
interface Holdings {
  readonly credentials: readonly Credential[];
  readonly volumes: readonly string[];
  readonly isControlPlane: boolean;
}

/**
 * Tracks replaced secrets. A secret counts as replaced if it was in a configuration that was kept,
 * and is neither in the running configuration nor in one that the node can roll back to. The
 * secrets of a failed trial do not count, so they can be tried again.
 */
export class SecretGuard {
  /** A cache by configuration text, so that each is parsed once. Invalid texts map to undefined. */
  readonly #parsed = new Map<string, Holdings | undefined>();

  constructor(
    readonly deps: {
      readonly config: Pick<ConfigStore, "history" | "replaced">;
      readonly savedConfig: HistoryVolume;
      readonly log: (line: string) => void;
    },
    readonly parse: (text: string) => Promise<RunningConfig>,
  ) {}

  /** Returns why `next` is refused, if it has a replaced secret. */
  async returnFault(
    now: ConfigState,
    next: RunningConfig,
    mode: ApplyMode,
  ): Promise<string | undefined> {
    const { config, savedConfig } = this.deps;
    // A client may undo a trial, so the secrets of the rollback configuration are allowed. They are
    // not allowed in a staged file if the trial can pass by itself before that takes effect.
    const canUndo = mode !== "onReboot" || needsConfirmation(now.trial);
    const present = await this.#holdings([now.running, ...canUndo ? [fallbackOf(now)] : []]);
    const fields = await config.replaced.returning(
      savedConfig,
      present.flatMap(({ credentials }) => credentials),
      credentialsOf(next.config),
    );
    if (fields.length === 0) return undefined;
    return "Cannot apply the configuration: it contains secrets that have since been rotated or " +
      `removed, for example by 'talosctl rotate-ca': ${fields.join(", ")}; copy the current ` +
      "values from the running configuration, or, if the old ones were never exposed, use " +
      "'apply-config --allow-replaced-secrets' from this project's talosctl";
  }

  /**
   * Remembers the secrets that `next` drops, now or at the next boot. Call it before `next`
   * is saved: a power failure must not leave a change without this record.
   */
  async record(now: ConfigState, next: ConfigState): Promise<void> {
    const recorded = await this.#leaving([fallbackOf(now)], now);
    const leaving = await this.#leaving([fallbackOf(now), fallbackOf(next)], next);
    await this.deps.config.replaced.add(this.deps.savedConfig, without(leaving, recorded));
  }

  /**
   * Erases from the history each text with a secret that `state` does not have. Errors are only
   * logged.
   *
   * @param before the previous state. The history is not read if all its secrets are still in use.
   */
  async erase(state: ConfigState, before?: ConfigState): Promise<void> {
    const { config, savedConfig, log } = this.deps;
    const texts = textsOf(state);
    let used: Holdings[] | undefined;
    const isUnwanted = async (text: string) => {
      if (texts.includes(text)) return false;
      used ??= await this.#holdings(texts);
      const [found] = await this.#holdings([text]);
      return !found || hasUnusedSecret(found, used);
    };
    try {
      const gone = before && await Promise.all(textsOf(before).map(isUnwanted));
      if (gone?.includes(true) ?? true) await config.history.erase(savedConfig, isUnwanted);
    } catch (error) {
      log(`Cannot erase rotated secrets from the history: ${messageOf(error)}`);
    }
    for (const text of this.#parsed.keys()) if (!texts.includes(text)) this.#parsed.delete(text);
  }

  async #leaving(kept: readonly string[], state: ConfigState): Promise<Credential[]> {
    const coming = await this.#holdings([state.running, state.onReboot]);
    return (await this.#holdings(kept)).flatMap((one) => coming.flatMap((to) => givenUp(one, to)));
  }

  /**
   * Returns the secrets of each text. It skips invalid texts, so that they cannot block a rollback.
   */
  async #holdings(texts: readonly (string | undefined)[]): Promise<Holdings[]> {
    const found: Holdings[] = [];
    for (const text of new Set(texts)) {
      if (text === undefined) continue;
      if (!this.#parsed.has(text)) {
        const parsed = await this.parse(text).catch(() => undefined);
        this.#parsed.set(text, parsed && holdingsOf(parsed.config));
      }
      const holdings = this.#parsed.get(text);
      if (holdings) found.push(holdings);
    }
    return found;
  }
}

/** Returns the configurations that the node runs, has staged, or can roll back to. */
function textsOf({ running, onReboot, trial }: ConfigState): string[] {
  return [...new Set([running, onReboot ?? running, trial?.rollback ?? running])];
}

function holdingsOf(config: MachineConfig): Holdings {
  return {
    credentials: credentialsOf(config),
    volumes: encryptedVolumes(config.machine).map(({ name }) => name),
    isControlPlane: isControlPlane(config),
  };
}

/**
 * Returns the secrets that a change replaces or removes. The keys that a control plane drops when
 * it becomes a worker do not count, because they stay valid in its cluster.
 */
function givenUp(before: Holdings, after: Holdings): Credential[] {
  const isDemoted = before.isControlPlane && !after.isControlPlane;
  return without(before.credentials, after.credentials).filter((one) =>
    !opensRemovedVolume(one, [after]) &&
    (!isDemoted || after.credentials.some(({ field }) => field === one.field))
  );
}

/**
 * Returns whether a configuration has a secret that none of `used` has. Public keys do not count: a
 * worker has the certificates of the CAs, but must not keep their private keys.
 */
function hasUnusedSecret({ credentials }: Holdings, used: readonly Holdings[]): boolean {
  const isSecret = ({ kind }: Credential) => kind !== "publicKey";
  const present = used.flatMap((one) => one.credentials).filter(isSecret);
  return without(credentials.filter(isSecret), present).some((one) =>
    !opensRemovedVolume(one, used)
  );
}

/**
 * Returns whether a passphrase belongs to a volume that is no longer configured. Such a volume's
 * data stays on the disk, and only this passphrase can unlock it.
 */
function opensRemovedVolume({ volume }: Credential, present: readonly Holdings[]): boolean {
  return volume !== undefined && !present.some(({ volumes }) => volumes.includes(volume));
}
