interface Listener {
  readonly name: unknown;
  readonly once: boolean;
  /** Undefined when the listener was removed; #add() then reuses its slot in the array. */
  call: unknown;
}

/**
 * Listeners by event. Replaces the slower class of node:events, since each gRPC call adds about
 * twenty listeners.
 */
export class Emitter<
  Events extends { [Name in keyof Events]: [first?: unknown, second?: unknown] },
> {
  readonly #listeners: Listener[] = [];

  on<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this {
    return this.#add(name, listener, false);
  }

  once<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this {
    return this.#add(name, listener, true);
  }

  off<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this {
    const found = this.#listeners.find((one) => one.name === name && one.call === listener);
    if (found) found.call = undefined;
    return this;
  }

  protected emit<Name extends keyof Events>(name: Name, ...args: Events[Name]): void;
  protected emit(name: unknown, first?: unknown, second?: unknown): void {
    const listeners = this.#listeners;
    const count = listeners.length;
    for (let i = 0; i < count; i++) {
      const listener = listeners[i] as Listener;
      const { call } = listener;
      if (listener.name !== name || call === undefined) continue;
      if (listener.once) listener.call = undefined;
      (call as (first: unknown, second: unknown) => void)(first, second);
    }
  }

  #add(name: unknown, call: unknown, once: boolean): this {
    const listeners = this.#listeners;
    const free = listeners.length < 8 ? -1 : listeners.findIndex((one) => one.call === undefined);
    if (free < 0) listeners.push({ name, once, call });
    else listeners[free] = { name, once, call };
    return this;
  }
}
