/** The lease with which a client says that it still waits for the drain of this node. */

/**
 * While the lease lasts, a drain keeps waiting for disruption budgets, and the node stays cordoned
 * between two requests. The client has to renew it, so that a killed run leaves nothing behind.
 */
export class DrainHold {
  /** Why the running drain waits: the pods that may not stop, and their budgets. Else empty. */
  refusal = "";
  /** The pods that the running drain waits for, if any. Undefined if there is no drain. */
  progress: string | undefined;
  /** How many drains have ended because an eviction was refused. Clients retry only those. */
  refusedDrains = 0;
  #expiry: ReturnType<typeof setTimeout> | undefined;
  #onEnd: (() => void) | undefined;

  get isActive(): boolean {
    return this.#expiry !== undefined;
  }

  /** Lets the lease end after `ms` milliseconds from now. 0 ends it at once. */
  renew(ms: number): void {
    clearTimeout(this.#expiry);
    if (ms <= 0) return this.#end();
    this.#expiry = setTimeout(() => this.#end(), ms);
  }

  /** Calls `onEnd` once, when the lease ends. It replaces an earlier function. */
  whenEnded(onEnd: () => void): void {
    this.#onEnd = onEnd;
  }

  #end(): void {
    const onEnd = this.#onEnd;
    this.#expiry = undefined;
    this.#onEnd = undefined;
    onEnd?.();
  }
}
