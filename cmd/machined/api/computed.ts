/** Resources that are computed only while a client reads them, and so cost nothing at rest. */
import { systemClock } from "$lib/clock/mod.ts";
import { type Kind, kindKey, put, type State } from "$lib/cosi/mod.ts";

/** Computes all resources of a kind. */
export interface Source<Spec = unknown> {
  readonly kind: Kind<Spec>;
  /** Interval between two computations during a watch, in milliseconds. */
  readonly periodMs: number;
  /** Returns the specs by ID. It must have a time limit, because all clients share one call. */
  specs(): Promise<Readonly<Record<string, Spec>>> | Readonly<Record<string, Spec>>;
}

/** Writes the resources of its sources to the state. Ignores all other kinds. */
export class ComputedKinds {
  readonly #sources: ReadonlyMap<string, Source>;
  readonly #running = new Map<Source, Promise<void>>();
  readonly #startedMs = new Map<Source, number>();

  constructor(readonly state: State, sources: readonly Source[]) {
    this.#sources = new Map(sources.map((source) => [kindKey(source.kind), source]));
  }

  /** Brings the resources of a kind up to date. */
  async refresh(kind: Kind): Promise<void> {
    const source = this.#sources.get(kindKey(kind));
    if (!source) return;
    const running = this.#running.get(source) ??
      this.#store(source).finally(() => this.#running.delete(source));
    this.#running.set(source, running);
    await running;
  }

  /** Keeps a kind up to date until the result is disposed or `signal` is aborted. */
  follow(kind: Kind, signal: AbortSignal): Disposable {
    const source = this.#sources.get(kindKey(kind));
    const over = new AbortController();
    if (source) void this.#poll(source, AbortSignal.any([signal, over.signal]));
    return { [Symbol.dispose]: () => over.abort() };
  }

  async #poll(source: Source, signal: AbortSignal): Promise<void> {
    for (;;) {
      await systemClock.sleep(source.periodMs, signal);
      if (signal.aborted) return;
      // Many watchers cause no more work than two.
      const ageMs = systemClock.monotonic() - (this.#startedMs.get(source) ?? -Infinity);
      // After a failure, watchers keep the last resources.
      if (ageMs >= source.periodMs / 2) await this.refresh(source.kind).catch(() => {});
    }
  }

  async #store(source: Source): Promise<void> {
    const { state } = this;
    this.#startedMs.set(source, systemClock.monotonic());
    const specs = await source.specs();
    for (const [id, spec] of Object.entries(specs)) await put(state, source.kind, id, spec);
    for (const { metadata: { id } } of await state.list(source.kind)) {
      if (!Object.hasOwn(specs, id)) await state.destroy(source.kind, id);
    }
  }
}
