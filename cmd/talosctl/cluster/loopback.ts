/** Chooses the loopback addresses on which this host reaches the nodes of a new cluster. */
import { basename, dirname, join, resolve } from "node:path";
import { statIfPresent } from "$lib/files/mod.ts";
import { canListen, NODE_PORTS } from "./network.ts";
import { findState } from "./state.ts";

/**
 * Number of addresses to try. Each machine of all local clusters needs one, also if it is stopped.
 */
const ADDRESSES = 254;
/**
 * Listening on this port reserves an address until its node has started, also against other users.
 */
const RESERVATION_PORT = 11443;

/** Reserves addresses. Dispose of it when the nodes listen on their ports. */
export class LoopbackAddresses implements Disposable {
  readonly #reservations = new DisposableStack();

  private constructor(private readonly used: ReadonlySet<string>) {}

  /**
   * Leaves out the addresses of the clusters next to the one in `directory`, which may be stopped.
   */
  static async for(directory: string): Promise<LoopbackAddresses> {
    const used = new Set<string>();
    const root = dirname(resolve(directory));
    // Only Linux has more than one loopback address by default.
    const hasOthers = Deno.build.os === "linux" && await statIfPresent(root);
    for (const { name } of hasOthers ? await Array.fromAsync(Deno.readDir(root)) : []) {
      if (name === basename(directory)) continue;
      // The state of a cluster may be damaged, or removed by another process.
      const state = await findState(join(root, name)).catch(() => undefined);
      for (const { address } of state?.nodes ?? []) used.add(address);
    }
    return new LoopbackAddresses(used);
  }

  /**
   * Reserves the first of 127.0.0.1, 127.0.0.2 … that has all ports of a node free.
   *
   * @throws {Error} if there is none
   */
  reserve(isFree = canListen): string {
    let taken: string | undefined;
    for (let last = 1; last <= ADDRESSES; last++) {
      const address = `127.0.0.${last}`;
      if (this.used.has(address)) continue;
      const port = NODE_PORTS.find((port) => !isFree(address, port));
      if (port === undefined && this.#listen(address)) return address;
      taken ??= `${address}:${port ?? RESERVATION_PORT}`;
    }
    throw new Error(
      `Cannot create the cluster: ${
        taken ?? ""
      } is in use, and no other loopback address is free; ` +
        "find the process with `ss -ltnp` and stop it, or destroy another local cluster",
    );
  }

  #listen(hostname: string): boolean {
    try {
      this.#reservations.use(Deno.listen({ hostname, port: RESERVATION_PORT }));
      return true;
    } catch (error) {
      if (error instanceof Deno.errors.AddrInUse) return false;
      throw error;
    }
  }

  [Symbol.dispose](): void {
    this.#reservations.dispose();
  }
}
