/** Chooses the endpoint for each call, and keeps the connections to the endpoints. */
import { Channel, type Peer, sessionPeer } from "$lib/grpc/mod.ts";
import {
  clientRefusal,
  credentialFault,
  dial,
  DialError,
  type Endpoint,
  endpointName,
  type Identity,
  parseEndpoint,
  refusalOf,
} from "./endpoints.ts";
import type { ProxyEnvironment } from "./proxy.ts";

/**
 * Time without data after which a connection is checked with a ping, and the limit for the answer.
 */
const PINGS = { pingAfterMs: 20_000, pongMs: 10_000 } as const;

export class Connection implements Disposable {
  readonly channel: Channel;
  /**
   * Whether the node has answered a call on this connection, which shows that it accepts this
   * client.
   */
  answered = false;
  /** Monotonic time of the last failure to connect, in milliseconds. */
  failedAt = -Infinity;
  #fault: unknown;

  constructor(
    readonly endpoint: Endpoint,
    readonly identity: Identity,
    dialMs: number,
    readonly env: ProxyEnvironment = {},
  ) {
    const open = async () => {
      const socket = await dial(endpoint, identity, dialMs, env);
      // A node can refuse a client that it accepted before, for example after its CA was replaced.
      this.answered = false;
      this.#fault = undefined;
      socket.on("error", (error) => this.#fault = error);
      return socket;
    };
    this.channel = new Channel(endpointName(endpoint), open, PINGS);
  }

  /** The server, while it is connected. Undefined if no CA has verified its certificate. */
  get peer(): Peer | undefined {
    const { session } = this.channel;
    return session && !this.identity.accept ? sessionPeer(session) : undefined;
  }

  get isControlPlane(): boolean {
    return this.peer?.isControlPlane ?? false;
  }

  /** Returns why the node refuses this client, if it does. */
  async refusal(): Promise<string | undefined> {
    if (this.answered) return undefined;
    const { endpoint, identity } = this;
    return credentialFault(identity) ?? clientRefusal(endpoint, identity, this.#fault) ??
      await refusalOf(endpoint, identity, this.env);
  }

  [Symbol.dispose](): void {
    this.channel.close();
  }
}

export interface BalancerOptions {
  readonly endpoints: readonly Endpoint[];
  readonly identity: Identity;
  /**
   * `balanced`: the endpoints are shuffled, and each call goes to the next one that works.
   * `ordered`: the first that connects answers all calls.
   */
  readonly order: "balanced" | "ordered";
  readonly dialMs: number;
  /** Variables that can name a proxy. Default: none. */
  readonly env?: ProxyEnvironment | undefined;
}

/** How long an endpoint is tried last after a failure to connect. */
const DOWN_MS = 60_000;

/** Limit for connecting to a node that is not an endpoint, which a firewall often prevents. */
const DIRECT_MS = 3_000;

/** Delay before the next endpoint is tried in parallel, in the order `balanced`. */
const NEXT_ATTEMPT_MS = 1_000;

/** Returns the first connection, or undefined if all attempts failed or after `ms` milliseconds. */
async function firstOf(
  attempts: readonly Promise<Connection | undefined>[],
  ms?: number,
): Promise<Connection | undefined> {
  const first = Promise.withResolvers<Connection | undefined>();
  const timer = ms === undefined ? undefined : setTimeout(() => first.resolve(undefined), ms);
  for (const attempt of attempts) {
    attempt.then((connection) => connection && first.resolve(connection), first.reject);
  }
  Promise.all(attempts).then(() => first.resolve(undefined), () => {});
  return await first.promise.finally(() => clearTimeout(timer));
}

/** Connections to the endpoints of a cluster, opened when calls need them. */
export class Balancer implements Disposable {
  readonly #connections: readonly Connection[];
  /** Connections to nodes that are not endpoints. */
  readonly #direct = new Map<string, Connection>();
  #next = 0;

  constructor(readonly options: BalancerOptions) {
    const { endpoints, identity, order, dialMs, env } = options;
    this.#connections = (order === "ordered" ? endpoints : shuffled(endpoints))
      .map((endpoint) => new Connection(endpoint, identity, dialMs, env));
  }

  /** The host of the endpoint that is tried first. */
  get first(): string {
    return this.#connections[0]?.endpoint.host ?? "";
  }

  /** The connections to all endpoints, including those that are down. */
  get connections(): readonly Connection[] {
    return this.#connections;
  }

  /** Connects to a node itself, which may be one of the endpoints. @throws {DialError} */
  async direct(node: string): Promise<Connection> {
    const { identity, dialMs, env } = this.options;
    const isNode = ({ endpoint }: Connection) =>
      [endpoint.host, endpointName(endpoint)].includes(node);
    const connection = this.#direct.get(node) ?? this.#connections.find(isNode) ??
      new Connection(parseEndpoint(node), identity, Math.min(dialMs, DIRECT_MS), env);
    this.#direct.set(node, connection);
    await connection.channel.connect();
    return connection;
  }

  /**
   * Returns a connection for the next call.
   *
   * @param isPreferred other endpoints are used only if none of these connects
   * @throws {DialError} with the failure of each endpoint
   */
  async connection(
    isPreferred: (connection: Connection) => boolean = () => true,
  ): Promise<Connection> {
    const failures: DialError[] = [];
    const others: Connection[] = [];
    const attempt = async (connection: Connection): Promise<Connection | undefined> => {
      try {
        await connection.channel.connect();
        if (isPreferred(connection)) return connection;
        others.push(connection);
        return undefined;
      } catch (error) {
        if (!(error instanceof DialError)) throw error;
        connection.failedAt = performance.now();
        failures.push(error);
        return undefined;
      }
    };
    const delayMs = this.options.order === "ordered" ? undefined : NEXT_ATTEMPT_MS;
    const attempts: Promise<Connection | undefined>[] = [];
    for (const connection of this.#candidates()) {
      attempts.push(attempt(connection));
      const found = await firstOf(attempts, delayMs);
      if (found) return found;
    }
    const found = await firstOf(attempts) ?? others[0];
    if (found) return found;
    throw failures.length === 1 ? failures[0] : new DialError(
      `Cannot connect to any of ${this.#connections.length} endpoints:\n${
        failures.map(({ message }) => `\t* ${message}`).join("\n")
      }`,
    );
  }

  /**
   * Returns the connections in the order to try them. Those that failed recently are last, because
   * they cost time.
   */
  #candidates(): Connection[] {
    const all = this.#connections;
    const first = this.options.order === "ordered" ? 0 : this.#next++ % all.length;
    const since = performance.now() - DOWN_MS;
    const isDown = ({ failedAt }: Connection): number => Number(failedAt > since);
    return [...all.slice(first), ...all.slice(0, first)].sort((a, b) => isDown(a) - isDown(b));
  }

  [Symbol.dispose](): void {
    for (const connection of this.#connections) connection[Symbol.dispose]();
    for (const connection of this.#direct.values()) connection[Symbol.dispose]();
  }
}

/** Returns `items` in random order, so that clients use different endpoints. */
export function shuffled<T>(items: readonly T[], random: () => number = Math.random): T[] {
  const result = [...items];
  for (let last = result.length - 1; last > 0; last--) {
    const other = Math.floor(random() * (last + 1));
    [result[last], result[other]] = [result[other] as T, result[last] as T];
  }
  return result;
}
