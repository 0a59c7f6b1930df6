/** Runs asynchronous tasks one after the other, in the order in which they were added. */
export class SerialQueue {
  #last: Promise<unknown> = Promise.resolve();

  /** Starts `task` when all earlier tasks have ended, even if they have failed. */
  run<T>(task: () => T | Promise<T>): Promise<T> {
    const result = this.#last.then(task);
    this.#last = result.catch(() => {});
    return result;
  }

  /** Resolves when the tasks that were added so far have ended. It never rejects. */
  async idle(): Promise<void> {
    await this.#last;
  }
}
