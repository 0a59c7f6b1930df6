/** Connects to the nodes while `rotate-ca` replaces the CA that the connection depends on. */
import { retry } from "$lib/clock/mod.ts";
import { createAdminIdentity, type SecretsBundle } from "$lib/config/mod.ts";
import { type Client, makeClient } from "../client/client.ts";
import { DialError } from "../client/endpoints.ts";
import { NodesError, RpcError } from "../client/errors.ts";
import { refusalText } from "../nodes/machine_configs.ts";
import type { Session } from "../session.ts";
import type { Target } from "../client/target.ts";

/** How long to repeat a call to a node that does not respond, and the pause between the calls. */
const BUSY_MS = 120_000;
const RETRY_MS = 1_000;
/** The statuses of calls that got no response. */
const NO_RESPONSE = ["Unavailable", "DeadlineExceeded"];

/**
 * Clients with credentials of the previous and the new CA. Nodes always accept at least one of
 * them.
 */
export class Login implements Disposable {
  #clients: Client[] = [];
  #newest: Client | undefined;

  constructor(readonly session: Session, readonly target: Target) {
    this.#connect(target);
  }

  /** Adds credentials of the CA in the new secrets. */
  async add({ ca }: SecretsBundle): Promise<void> {
    const { crt, key } = await createAdminIdentity({ ca, now: new Date() });
    const both = { ...this.target, ca: [this.target.ca ?? "", ca.crt].join("\n") };
    for (const client of this.#clients.splice(0)) client[Symbol.dispose]();
    this.#connect(both);
    this.#connect({ ...both, cert: crt, key });
  }

  /** The client whose credentials have worked last. */
  get client(): Client {
    return this.#clients[0]!;
  }

  /** Tries the credentials of the new CA first, once all nodes accept them. */
  preferNew(): void {
    this.#clients.sort((a, b) => Number(b === this.#newest) - Number(a === this.#newest));
  }

  #connect(target: Target): void {
    const { signal, host: { env } } = this.session;
    this.#newest = makeClient(target, { dialMs: 5_000, signal, env });
    this.#clients.push(this.#newest);
  }

  /**
   * Calls with the credentials that worked last, and with the others when the nodes refuse them.
   */
  async call<T>(work: (client: Client) => Promise<T>): Promise<T> {
    const refusals: unknown[] = [];
    for (const client of [...this.#clients]) {
      try {
        const result = await work(client);
        this.#clients.sort((a, b) => Number(b === client) - Number(a === client));
        return result;
      } catch (error) {
        if (!isRefusal(error)) throw error;
        refusals.push(error);
      }
    }
    throw refusals[0];
  }

  /** Calls like `call`, and again for a while if a node does not respond, as it may be busy. */
  async callWithRetry<T>(work: (client: Client) => Promise<T>): Promise<T> {
    return await retry(() => this.call(work), {
      isRetriable: isWithoutResponse,
      pauseMs: RETRY_MS,
      limitMs: BUSY_MS,
      signal: this.session.signal,
    });
  }

  [Symbol.dispose](): void {
    for (const client of this.#clients) client[Symbol.dispose]();
  }
}

/**
 * Returns the error for a node whose configuration cannot be read, with a remedy if it does not
 * respond.
 */
export function withRemedy(node: string, error: unknown): unknown {
  if (!(error instanceof NodesError) || !isWithoutResponse(error)) return error;
  return new Error(
    `Cannot rotate the CA: ${refusalText(error)}. Start ${node}, ` +
      "or delete its Node object if it is permanently lost, then run the command again",
    { cause: error },
  );
}

function isRefusal(error: unknown): boolean {
  return error instanceof DialError ||
    (error instanceof RpcError && error.status === "Unauthenticated");
}

function isWithoutResponse(error: unknown): boolean {
  if (error instanceof NodesError) {
    return error.failures.every(({ status = "" }) => NO_RESPONSE.includes(status));
  }
  return error instanceof DialError ||
    (error instanceof RpcError && NO_RESPONSE.includes(error.status));
}
