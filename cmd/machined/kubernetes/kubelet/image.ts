/** Chooses the image of the kubelet. */
import { writeFileDurable } from "$ffi/sync.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { type Problem, problemIn, pullAdvice } from "$lib/problems/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";

export interface KubeletImagesDeps {
  /** Returns whether the node has an image. */
  readonly has: (reference: string) => Promise<boolean>;
  readonly pull: (reference: string, signal: AbortSignal) => Promise<unknown>;
  /** File with the name of the image that ran last. */
  readonly record: string;
  readonly log: (line: string) => void;
}

export interface ChosenImage {
  readonly reference: string;
  /** Aborted when the configured image is pulled, if `reference` is another image. */
  readonly outdated: AbortSignal;
}

/** A pull that is repeated until it succeeds. */
interface Pull {
  readonly reference: string;
  /** Aborted when the image is no longer needed. */
  readonly over: AbortController;
  /** Aborted after the first attempt. */
  readonly tried: AbortController;
  /** Aborted when the node has the image. */
  readonly done: AbortController;
  /** Why the last attempt has failed. */
  cause?: Problem | undefined;
}

const RETRY_MS = 60_000;
/**
 * Maximum wait for the first attempt to pull before the kubelet starts with its last image. Most
 * pulls end in this time, so that an upgrade restarts the kubelet only once.
 */
const FIRST_PULL_MS = 30_000;
const NEVER = new AbortController().signal;

/** Returns the problem of a program that keeps its image, because the pull of the new one fails. */
export function previousInUse(subject: string, cause: Problem): Problem {
  const remedy = pullAdvice(cause);
  return {
    code: "image.previousInUse",
    subject,
    detail: cause.detail,
    ...remedy && { remedy },
  };
}

/**
 * Lets the kubelet run with its last image until the configured one is pulled. The registry may be
 * down, or the image may not exist.
 */
export class KubeletImages {
  /** Continues when the kubelet exits, because the last image may not support the configuration. */
  #pull: Pull | undefined;
  #saved = "";

  constructor(readonly deps: KubeletImagesDeps) {}

  /** Why the kubelet runs its last image, if a pull has failed. */
  get problem(): Problem | undefined {
    return this.#pull?.cause && previousInUse("kubelet", this.#pull.cause);
  }

  /** Returns the image to start, after waiting up to `FIRST_PULL_MS` for the configured one. */
  async choose(configured: string, signal = NEVER): Promise<ChosenImage> {
    const { has, record, log } = this.deps;
    const last = await Deno.readTextFile(record).catch(() => "");
    const startsLast = last !== "" && last !== configured && !await has(configured) &&
      await has(last);
    if (!startsLast) {
      this.#pull?.over.abort();
      this.#pull = undefined;
      return { reference: configured, outdated: NEVER };
    }
    let pull = this.#pull;
    if (pull?.reference !== configured || pull.done.signal.aborted) {
      pull?.over.abort();
      pull = this.#pull = this.#start(configured);
      await systemClock.sleep(FIRST_PULL_MS, AbortSignal.any([pull.tried.signal, signal]));
      if (pull.done.signal.aborted) return { reference: configured, outdated: NEVER };
      log(`the kubelet will keep running ${last} until ${configured} has been pulled`);
    }
    return { reference: last, outdated: pull.done.signal };
  }

  /** Records the image that the kubelet has started with. */
  async saveLast(reference: string): Promise<void> {
    if (reference === this.#saved) return;
    try {
      await writeFileDurable(this.deps.record, reference);
      this.#saved = reference;
    } catch (error) {
      // The kubelet also runs when the disk is full.
      this.deps.log(`Cannot record the kubelet image: ${messageOf(error)}`);
    }
  }

  #start(reference: string): Pull {
    const pull: Pull = {
      reference,
      over: new AbortController(),
      tried: new AbortController(),
      done: new AbortController(),
    };
    void this.#untilPulled(pull);
    return pull;
  }

  async #untilPulled(pull: Pull): Promise<void> {
    const { reference, over: { signal }, tried, done } = pull;
    const logFault = logChanges(this.deps.log);
    while (!signal.aborted) {
      try {
        await this.deps.pull(reference, signal);
        pull.cause = undefined;
        return done.abort();
      } catch (error) {
        pull.cause = problemIn(error);
        if (!signal.aborted) logFault(messageOf(error));
      } finally {
        tried.abort();
      }
      await systemClock.sleep(RETRY_MS, signal);
    }
  }
}
