/** The lock in etcd that lets one run at a time change the nodes of a cluster. */
import { hostname } from "node:os";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import type { Client } from "../client/client.ts";

/**
 * How often to renew the lock. It expires 20 seconds after the last renewal, so that a killed run
 * blocks nobody.
 */
const RENEW_MS = 5_000;

export class ClusterLock implements AsyncDisposable {
  readonly name = `process ${Deno.pid} on ${hostname()} (${crypto.randomUUID().slice(0, 8)})`;
  #timer: ReturnType<typeof setInterval> | undefined;
  /** The index of the control plane that has answered last. It is asked first the next time. */
  #first = 0;

  constructor(readonly controlPlanes: () => readonly Client[]) {}

  /** Takes the lock if it is free. Returns its holder, or undefined if no control plane answers. */
  async take(): Promise<string | undefined> {
    const holder = await this.#call(false);
    if (holder === this.name) this.#timer ??= setInterval(() => this.#call(false), RENEW_MS);
    return holder;
  }

  async #call(release: boolean): Promise<string | undefined> {
    const clients = [...this.controlPlanes().entries()];
    for (const [at, client] of [...clients.slice(this.#first), ...clients.slice(0, this.#first)]) {
      const [answer] = await client
        .unary(ClusterService.method.lock, { holder: this.name, release }, { timeoutMs: RENEW_MS })
        .catch(() => []);
      if (!answer) continue;
      this.#first = at;
      return answer.message.holder;
    }
    return undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearInterval(this.#timer);
    if (this.#timer !== undefined) await this.#call(true);
  }
}
