/**
 * Maximum number of open transfers. Each has a socket, and a stalled download keeps a block in
 * memory.
 */
const MAX_PEERS = 256;

/** Limits the open transfers of a server, so that slow clients cannot keep others out. */
export class Peers implements Disposable {
  /** The open transfers. The one that has been silent for longest is first. */
  readonly #open = new Set<{ readonly address: string; end(): void }>();

  /**
   * Registers a transfer. Above the limit, it ends the longest silent transfer of the address that
   * has the most.
   */
  add(address: string, end: () => void): Disposable & { touch(): void } {
    const open = this.#open;
    const peer = { address, end };
    if (open.add(peer).size > MAX_PEERS) {
      const [silent] = Map.groupBy(open, ({ address }) => address).values()
        .reduce((most, group) => group.length > most.length ? group : most);
      open.delete(silent!);
      silent!.end();
    }
    return {
      touch: () => open.delete(peer) && open.add(peer),
      [Symbol.dispose]: () => open.delete(peer),
    };
  }

  [Symbol.dispose](): void {
    for (const { end } of this.#open) end();
  }
}
