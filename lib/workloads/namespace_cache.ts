import { memorySize } from "$lib/kube/mod.ts";

const MAX_BYTES = 16 * 1024 * 1024;

/** Remembers plain data that was read for each namespace, and starts over when it is full. */
export class NamespaceCache<T> {
  readonly #values = new Map<string, Promise<T>>();
  #size = 0;

  constructor(readonly read: (namespace: string) => Promise<T>) {}

  get(namespace: string): Promise<T> {
    const value = this.#values.get(namespace) ?? this.#load(namespace);
    this.#values.set(namespace, value);
    return value;
  }

  async #load(namespace: string): Promise<T> {
    const value = await this.read(namespace);
    const size = memorySize(value instanceof Map ? [...value] : value);
    if (this.#size + size > MAX_BYTES) {
      this.#values.clear();
      this.#values.set(namespace, Promise.resolve(value));
      this.#size = 0;
    }
    this.#size += size;
    return value;
  }
}
