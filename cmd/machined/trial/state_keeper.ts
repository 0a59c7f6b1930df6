/** Computes, saves and publishes the state of the configuration: its texts, history and trial. */
import { INLINE_CONFIG_BYTES } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { HistoryVolume } from "../config/history.ts";
import { boundedText, precondition, refusing, STATE_CLOSED } from "../config/refusals.ts";
import {
  added,
  advance,
  type ConfigEvent,
  type ConfigState,
  type Refusal,
} from "../config/state.ts";
import type { ConfigStore, RunningConfig, SavedConfig } from "../config/store.ts";
import type { AdvanceRequest } from "../config/worker.ts";
import { SecretGuard } from "./secrets.ts";

export interface StateKeeperDeps {
  readonly config: Pick<
    ConfigStore,
    "history" | "pending" | "readInBackground" | "replaced" | "running"
  >;
  readonly savedConfig:
    & HistoryVolume
    & Pick<SavedConfig, "available">
    & Partial<Pick<SavedConfig, "fault" | "isClosed">>;
  /** Runs `advance()` on another thread, for large texts. By default it runs on this thread. */
  readonly advanceInWorker?: (request: AdvanceRequest) => Promise<ConfigState | Refusal>;
  readonly log: (line: string) => void;
}

/** Not safe for concurrent use: the caller must serialize changes. */
export class StateKeeper {
  readonly secrets: SecretGuard;

  /** @param onPublish is called with each state that the node begins to use */
  constructor(readonly deps: StateKeeperDeps, readonly onPublish: (state: ConfigState) => void) {
    this.secrets = new SecretGuard(deps, (text) => this.parse(text));
  }

  /** The state that the node uses now. */
  get current(): ConfigState {
    const { pending, running } = this.deps.config;
    const state = { changes: [], ...pending.value, running: running.value?.text ?? "" };
    if (state.changes.length > 0) return state;
    // Without a history, the configuration of this boot is its first entry.
    return { ...state, changes: added([], { kind: "boot", fields: [] }, "kept") };
  }

  /** Parses a text that the node has accepted earlier. It ignores values that are invalid now. */
  async parse(text: string): Promise<RunningConfig> {
    const { config } = this.deps;
    if (config.running.value?.text === text) return config.running.value;
    const data = new TextEncoder().encode(text);
    return await config.readInBackground(data, () => {}, { repair: true });
  }

  /**
   * Returns the state that an event would lead to, without side effects.
   *
   * @throws {ConnectError} if the event is refused
   */
  async stateAfter(now: ConfigState, event: ConfigEvent): Promise<ConfigState> {
    const { advanceInWorker } = this.deps;
    const next = advanceInWorker && isSlowToAdvance(now, event)
      ? await advanceInWorker({ now, event })
      : advance(now, event);
    if ("refusal" in next) throw precondition(next.refusal);
    return next;
  }

  /** Like `stateAfter()`, but also refuses an event that makes the staged configuration invalid. */
  async validStateAfter(now: ConfigState, event: ConfigEvent): Promise<ConfigState> {
    const next = await this.stateAfter(now, event);
    const staged = next.onReboot;
    const wasValidated = staged === now.onReboot || staged === textOf(event);
    if (staged === undefined || wasValidated) return next;
    try {
      await this.deps.config.readInBackground(new TextEncoder().encode(staged), () => {});
      return next;
    } catch (error) {
      throw precondition(
        boundedText(
          "Cannot apply the configuration now: this change would invalidate the configuration " +
            `that is staged for the next boot; reboot first\n${messageOf(error)}`,
        ),
      );
    }
  }

  /** Saves a state, and then publishes it. @throws {ConnectError} if it cannot be saved */
  async commit(next: ConfigState, parsed?: RunningConfig): Promise<void> {
    await this.save(next);
    this.publish(next, parsed);
  }

  /** Writes a state to STATE. @throws {ConnectError} if that fails */
  async save(next: ConfigState): Promise<void> {
    const { config, savedConfig, log } = this.deps;
    if (savedConfig.isClosed) throw precondition(STATE_CLOSED);
    const now = this.current;
    await refusing(() => this.secrets.record(now, next));
    await refusing(() => config.history.save(savedConfig, { now, next }, log));
    await this.secrets.erase(next, now);
  }

  /**
   * Makes the node use a state.
   *
   * @param parsed becomes the running configuration, if it is the one that the state runs
   */
  publish({ running, ...pending }: ConfigState, parsed?: RunningConfig): void {
    const { config } = this.deps;
    config.pending.set(pending.trial ? pending : { ...pending, symptom: undefined });
    if (parsed?.text === running && parsed !== config.running.value) config.running.set(parsed);
    this.onPublish(this.current);
  }
}

function textOf(event: ConfigEvent): string | undefined {
  return "text" in event ? event.text : undefined;
}

/** `advance()` parses the texts only to merge a change into a staged configuration. */
function isSlowToAdvance(now: ConfigState, event: ConfigEvent): boolean {
  if (now.onReboot === undefined) return false;
  const texts = [now.running, now.onReboot, textOf(event) ?? ""];
  return texts.some((text) => text.length > INLINE_CONFIG_BYTES);
}
