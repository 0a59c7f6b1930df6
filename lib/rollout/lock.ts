/** The lock in etcd that lets one run at a time change the nodes of a cluster. */

/** The key in etcd. Its value is the name of the holder. */
export const LOCK_KEY = "talos:v1:rolloutLock";

/**
 * How often to renew the lock. It expires 20 seconds after the last renewal, so that a killed run
 * blocks nobody.
 */
const RENEW_MS = 5_000;

/** Calls the method `Lock` of one control plane, and returns the holder in its answer. */
export type LockCall = (
  request: { readonly holder: string; readonly release: boolean },
  timeoutMs: number,
) => Promise<string>;

export class ClusterLock implements AsyncDisposable {
  /** The error of the last call that failed. */
  failure: unknown;
  #timer: ReturnType<typeof setInterval> | undefined;
  /** The index of the control plane that has answered last. It is asked first the next time. */
  #first = 0;
  #renewal: Promise<unknown> | undefined;

  /** @param name is unique, and is shown to others while they wait */
  constructor(
    readonly name: string,
    readonly controlPlanes: () => readonly LockCall[],
    readonly renewMs: number = RENEW_MS,
  ) {}

  /** Takes the lock if it is free. Returns its holder, or undefined if no control plane answers. */
  async take(): Promise<string | undefined> {
    const holder = await this.#call(false);
    const renew = () => void (this.#renewal = this.#call(false));
    if (holder === this.name) this.#timer ??= setInterval(renew, this.renewMs);
    return holder;
  }

  /** Frees the lock, if this has taken it. */
  async release(): Promise<void> {
    if (this.#timer === undefined) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
    // A renewal that arrived after the release would take the lock again.
    await this.#renewal;
    await this.#call(true);
  }

  async #call(release: boolean): Promise<string | undefined> {
    const calls = [...this.controlPlanes().entries()];
    for (const [at, call] of [...calls.slice(this.#first), ...calls.slice(0, this.#first)]) {
      try {
        const holder = await call({ holder: this.name, release }, RENEW_MS);
        this.#first = at;
        return holder;
      } catch (error) {
        this.failure = error;
      }
    }
    return undefined;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}
