import {
  create,
  type DescMethodClientStreaming,
  type DescMethodServerStreaming,
  type DescMethodUnary,
  type Message,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import type { DescMessage, DescMethod } from "@bufbuild/protobuf";
import { METHODS } from "$lib/access/methods.ts";
import { EXPECTED_NODE_HEADER } from "$lib/access/recipient.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import {
  type CallRequest,
  controlPlaneFault,
  frameOf,
  keyFingerprint,
  methodPath,
} from "$lib/grpc/mod.ts";
import { Balancer, type Connection } from "./balancer.ts";
import { isForControlPlanes, routeToControlPlanes } from "./control_plane.ts";
import { DialError, type Identity, parseEndpoint } from "./endpoints.ts";
import { failureOf, forwardedFailure, type NodeFailure, NodesError, RpcError } from "./errors.ts";
import type { ProxyEnvironment } from "./proxy.ts";
import { ENDPOINT, type ExpectedNames } from "./folder_target.ts";
import { changesOneNode, recipientHeaders } from "./recipient.ts";
import { routeTo, unreachableDirectly } from "./route.ts";
import { mergeStreams, type Reply, type Request, type Route, sendCall } from "./send.ts";
import { changesNode, talosFailure, talosVersionOf, VERSION_MS, versionMethod } from "./talos.ts";
import type { Target } from "./target.ts";

/** Default deadline of a unary call in milliseconds. */
const UNARY_MS = 60_000;
/**
 * Default deadline of a slow method in milliseconds. For example, before a node applies a
 * configuration, it can take over two minutes to measure what works.
 */
const SLOW_UNARY_MS = 240_000;
/** Default deadline of a stream that is not followed, in milliseconds. */
const STREAM_MS = 3_600_000;
/** Deadline for reading the host name of a node or an endpoint, in milliseconds. */
const HOSTNAME_MS = 15_000;

/** A response, and its node as the user named it. */
export interface Answer<M> {
  readonly node: string;
  /** Whether the response contains the name of the node, as it does when nodes were specified. */
  readonly named: boolean;
  readonly message: M;
}

/**
 * An element of a reply or stream. Its metadata has the name of the node, and the error if it
 * failed.
 */
interface WithMetadata {
  readonly metadata?: { readonly hostname: string; readonly error: string } | undefined;
}

/** The elements of a unary reply. */
export type ElementOf<O extends DescMessage> = MessageShape<O> extends
  { messages: (infer M extends Message)[] } ? M : never;

export interface CallOptions {
  readonly timeoutMs?: number;
  /** Keeps a stream open without a deadline, until either side ends it. */
  readonly follow?: boolean;
  /** Further headers of a unary call. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Sends a unary call only to nodes that prove to be control planes. The others fail. */
  readonly controlPlanesOnly?: boolean;
}

/** How a client differs from the one that it is derived from. */
type Differences = Partial<
  Pick<Client, "nodes" | "signal" | "onStreamFailure" | "router" | "expectedNames">
>;

/**
 * Makes typed calls to the nodes of a session. A call succeeds if any node responds, and the nodes
 * that fail are added to `failures`. Derived clients share the connections, so disposing of one
 * closes them for all.
 */
export class Client implements Disposable {
  /** Nodes that failed. The session reports them after the command. */
  readonly failures: NodeFailure[] = [];

  constructor(
    readonly balancer: Balancer,
    readonly nodes: readonly string[],
    readonly signal: AbortSignal,
    readonly onStreamFailure?: ClientOptions["onStreamFailure"],
    /** Chooses the route of each call. Default: by its method and its nodes. */
    readonly router?: () => Promise<Route>,
    readonly expectedNames: ExpectedNames = new Map(),
  ) {}

  /** Returns a client with the same connections and expected names, and with its own failures. */
  #derive({ nodes = this.nodes, signal = this.signal, ...rest }: Differences): Client {
    const { onStreamFailure, router, expectedNames = this.expectedNames } = rest;
    return new Client(this.balancer, nodes, signal, onStreamFailure, router, expectedNames);
  }

  /**
   * Returns a client whose changes are accepted only by the machine with this Node name, or by any
   * machine if it is undefined. Use it for a single node.
   */
  expecting(name: string | undefined): Client {
    const [node = ENDPOINT] = this.nodes;
    const expectedNames = new Map(name ? [[node, name]] : []);
    return this.#derive({ router: this.router, expectedNames });
  }

  /**
   * Asks the machines whether they have the expected names, before a step that harms them but is
   * sent elsewhere.
   *
   * @throws {Error} if one is another machine, or doesn't respond
   */
  async confirmNames(): Promise<void> {
    for (const [node, name] of this.expectedNames) {
      const headers = { [EXPECTED_NODE_HEADER]: name };
      await this.forNode(node).unary(await versionMethod(), {}, { headers });
    }
  }

  /** Names the nodes in a progress line. */
  get label(): string {
    return this.nodes.join(", ") || this.balancer.first;
  }

  /** Returns a client for `node` alone, with the same connections and its own failures. */
  only(node: string): Client {
    return this.#derive({ nodes: [node] });
  }

  /** The selected nodes, or the endpoint's name if there are none. */
  get nodeNames(): string[] {
    return this.nodes.length > 0 ? [...new Set(this.nodes)] : [this.balancer.first];
  }

  /** Like `only()`. If no nodes are selected, `node` is just a name for the endpoint. */
  forNode(node: string): Client {
    return this.nodes.length > 0 ? this.only(node) : this.withoutNodes();
  }

  /** Whether this is a client for maintenance mode, which has no credentials. */
  get isInsecure(): boolean {
    return this.balancer.options.identity.accept !== undefined;
  }

  /**
   * Returns a client for the endpoints themselves, which are control planes if they forward calls.
   */
  withoutNodes(): Client {
    return this.#derive({ nodes: [] });
  }

  /**
   * Returns a client for the same nodes, with its own failures. Aborting `signal` also ends its
   * calls.
   */
  withSignal(signal: AbortSignal): Client {
    const either = AbortSignal.any([this.signal, signal]);
    return this.#derive({ signal: either, router: this.router });
  }

  /** Returns a client for the same nodes that still works after an interrupt, to clean up. */
  uninterrupted(): Client {
    const { signal } = new AbortController();
    return this.#derive({ signal, router: this.router });
  }

  /**
   * Returns a client for the same nodes, with its own failures, whose calls reach only control
   * planes. Another node gets nothing, and fails with an error that `isUnproven()` accepts.
   */
  asControlPlane(): Client {
    const router = () => routeToControlPlanes(this.balancer, this.nodes, this.signal);
    return this.#derive({ onStreamFailure: this.onStreamFailure, router });
  }

  /**
   * Returns the responses to a unary call. Nodes that failed are in `failures`.
   * @throws {NodesError} when all nodes failed
   */
  async unary<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: MessageInitShape<I>,
    options: CallOptions = {},
  ): Promise<Answer<ElementOf<O>>[]> {
    const isSlow = METHODS.get(methodPath(method))?.slow;
    const { timeoutMs = isSlow ? SLOW_UNARY_MS : UNARY_MS } = options;
    const body = frameOfMessage(method.input, request);
    return await this.#gather(this.#send(method, body, timeoutMs, options));
  }

  /** Rethrows a call's error, or says instead that the node runs Talos if that's the case. */
  async explainTalos(error: unknown): Promise<never> {
    const [talos] = await this.#talosVersions(this.nodes);
    throw talos ? new NodesError([talosFailure(...talos, failureOf("", error).status)]) : error;
  }

  /** Returns the version of each node that runs Talos. Without nodes, it asks the endpoint. */
  async #talosVersions(nodes: readonly string[], route?: Route): Promise<Map<string, string>> {
    const router = route && (() => Promise.resolve(route));
    const answers = await this.#derive({ nodes, router })
      .unary(await versionMethod(), {}, { timeoutMs: VERSION_MS }).catch(() => []);
    const versions = new Map<string, string>();
    for (const { node, named, message } of answers) {
      const version = talosVersionOf(message);
      // An endpoint that answers for itself may give no name, or another node's.
      const [only = named ? this.balancer.first : node] = nodes;
      if (version) versions.set(nodes.length > 1 ? node : only, version);
    }
    return versions;
  }

  /**
   * Like unary(), with a separate call to each node. If the endpoint is one of the nodes and
   * reboots, a single call to all nodes would fail for all. @throws {DialError} if no endpoint can
   * be reached
   */
  async unaryEach<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: MessageInitShape<I>,
    options: CallOptions & {
      /** Calls a node when the previous one has answered, instead of all at the same time. */
      readonly inTurn?: boolean;
      /**
       * Calls nodes that are endpoints directly. For long calls, during which the other nodes may
       * reboot.
       */
      readonly direct?: boolean;
    } = {},
  ): Promise<Answer<ElementOf<O>>[]> {
    if (this.nodes.length < 2 || this.router) return await this.unary(method, request, options);
    const nodes = [...new Set(this.nodes)];
    const direct = options.direct ? await this.#directConnections(nodes) : undefined;
    const callOne = async (node: string): Promise<Answer<ElementOf<O>>[]> => {
      try {
        return await this.#through(direct?.get(node), [node]).unary(method, request, options);
      } catch (error) {
        if (error instanceof DialError || this.signal.aborted) throw error;
        this.failures.push(failureOf(node, error));
        return [];
      }
    };
    const replies = options.inTurn
      ? await Array.fromAsync(nodes, callOne)
      : await Promise.all(nodes.map(callOne));
    const answers = replies.flatMap((reply) => reply);
    if (answers.length === 0) throw new NodesError(this.failures);
    return answers;
  }

  /**
   * Returns the connection of each node that is an endpoint itself. Compares host names, because an
   * endpoint can be another address of its node. A wrong match does no harm: that endpoint forwards
   * the call.
   */
  async #directConnections(nodes: readonly string[]): Promise<Map<string, Connection | undefined>> {
    const { connections } = this.balancer;
    if (connections.length < 2) return new Map();
    // Loaded here, because commands for the other services would start more slowly.
    const { MachineService } = await import("$proto/machine/machine_pb.ts");
    const hostnameOf = (client: Client) =>
      client.unary(MachineService.method.hostname, {}, { timeoutMs: HOSTNAME_MS })
        .then(([answer]) => answer?.message.hostname, () => undefined);
    const [ofEndpoints, ofNodes] = await Promise.all([
      Promise.all(connections.map((connection) => hostnameOf(this.#through(connection, [])))),
      Promise.all(nodes.map((node) => hostnameOf(this.only(node)))),
    ]);
    return new Map(nodes.map((node, index) => {
      const hostname = ofNodes[index];
      // A worker could give the name of another node to get its call.
      const own = connections.find((one, at) => one.isControlPlane && ofEndpoints[at] === hostname);
      return [node, hostname ? own : undefined];
    }));
  }

  #through(connection: Connection | undefined, nodes: readonly string[]): Client {
    const router = connection &&
      (() => Promise.resolve({ connection, peerFault: controlPlaneFault }));
    return this.#derive({ nodes, router });
  }

  /** Sends a stream of requests, and returns the responses like unary(). @throws {NodesError} */
  async upload<I extends DescMessage, O extends DescMessage>(
    method: DescMethodClientStreaming<I, O>,
    requests: AsyncIterable<MessageInitShape<I>>,
    options: CallOptions = {},
  ): Promise<Answer<ElementOf<O>>[]> {
    return await this.#gather(this.#send(
      method,
      (async function* () {
        for await (const request of requests) yield frameOfMessage(method.input, request);
      })(),
      options.timeoutMs ?? STREAM_MS,
    ));
  }

  async #gather<O extends DescMessage>(
    replies: AsyncIterable<Reply<MessageShape<O>>>,
  ): Promise<Answer<ElementOf<O>>[]> {
    const answers: Answer<ElementOf<O>>[] = [];
    let replyCount = 0;
    for await (const reply of replies) {
      replyCount++;
      const { messages } = reply.message as unknown as { messages: ElementOf<O>[] };
      for (const element of messages) {
        const answer = this.#answerOf({ ...reply, message: element });
        if (answer) answers.push(answer);
      }
    }
    if (answers.length === 0 && this.failures.length > 0) throw new NodesError(this.failures);
    if (replyCount < 2) return answers;
    // An endpoint keeps the order of the nodes, but separate calls end in any order.
    const position = ({ node }: Answer<unknown>) => this.nodes.indexOf(node);
    return answers.toSorted((a, b) => position(a) - position(b));
  }

  /**
   * Yields the messages of a stream. Continues if some nodes fail, and adds them to `failures`.
   * Nodes that have sent nothing by the deadline count as failed.
   */
  async *stream<I extends DescMessage, O extends DescMessage>(
    method: DescMethodServerStreaming<I, O>,
    request: MessageInitShape<I>,
    options: CallOptions = {},
  ): AsyncGenerator<Answer<MessageShape<O>>> {
    const timeoutMs = options.follow ? undefined : options.timeoutMs ?? STREAM_MS;
    const body = frameOfMessage(method.input, request);
    const silent = new Set(this.nodes);
    try {
      for await (const reply of this.#send(method, body, timeoutMs)) {
        silent.delete(nodeName(reply));
        const known = this.failures.length;
        const answer = this.#answerOf(reply);
        if (answer) yield answer;
        const failure = this.failures[known];
        // With the last node the stream ends, and the session reports its failure.
        const continues = this.nodes.some((one) => !this.failures.some(({ node }) => node === one));
        if (failure && options.follow && continues) this.onStreamFailure?.(failure);
      }
    } catch (error) {
      if (!(error instanceof RpcError) || error.status !== "DeadlineExceeded") throw error;
      if (silent.size === 0) throw error;
      for (const node of silent) this.failures.push(failureOf(node, error));
    }
  }

  [Symbol.dispose](): void {
    this.balancer[Symbol.dispose]();
  }

  /** Sends a call. If it fails because a node runs Talos, the failure says so. */
  async *#send<O extends DescMessage>(
    method: DescMethod & { readonly output: O },
    body: CallRequest["body"],
    timeoutMs: number | undefined,
    { headers = {}, controlPlanesOnly = false }: CallOptions = {},
  ): AsyncGenerator<Reply<MessageShape<O>>> {
    const needsProof = controlPlanesOnly || isForControlPlanes(method);
    const mayBeTalos = ({ status, talosVersion }: NodeFailure) => {
      if (talosVersion !== undefined) return false;
      if (status === "Unimplemented") return method.name !== "Version";
      return needsProof && status === "FailedPrecondition";
    };
    try {
      const route = await unlessAborted(this.#route(needsProof), this.signal);
      const refused = !needsProof && changesNode(method) ? await this.#talosRefusals(route) : [];
      const request = { method, body, timeoutMs, headers };
      yield* this.#sendOn({ ...route, refused: [...route.refused ?? [], ...refused] }, request);
    } catch (error) {
      if (this.nodes.length > 1 || !mayBeTalos(failureOf("", error))) throw error;
      await this.explainTalos(error);
    }
    const suspects = this.failures.filter(mayBeTalos);
    if (suspects.length === 0) return;
    const versions = await this.#talosVersions(suspects.map(({ node }) => node));
    for (const failure of suspects) {
      const { node, status } = failure;
      const version = versions.get(node);
      const index = this.failures.indexOf(failure);
      if (!version || index < 0) continue;
      this.failures.splice(index, 1);
      this.#addFailure(talosFailure(node, version, status));
    }
  }

  /** Returns a failure for each Talos node. @throws {NodesError} if the endpoint itself is one */
  async #talosRefusals(route: Route): Promise<NodeFailure[]> {
    const { peer } = route.connection;
    // A machine in maintenance mode has no verified peer.
    if (!peer || this.nodes.length === 0 && peer.isControlPlane) return [];
    const versions = await this.#talosVersions(this.nodes, route);
    const failures = [...versions].map(([node, version]) => talosFailure(node, version));
    if (this.nodes.length === 0 && failures.length > 0) throw new NodesError(failures);
    return failures;
  }

  async *#sendOn<O extends DescMessage>(
    route: Route,
    request: Omit<Request<O>, "signal">,
  ): AsyncGenerator<Reply<MessageShape<O>>> {
    const { method, body } = request;
    const { refused = [] } = route;
    for (const failure of refused) this.#addFailure(failure);
    const accepted = this.nodes.filter((node) => !refused.some((one) => one.node === node));
    const direct = accepted.filter((node) => route.direct?.includes(node));
    const forwarded = accepted.filter((node) => !direct.includes(node));
    const requestFor = (node: string, signal: AbortSignal) => {
      const recipient = recipientHeaders(method, this.expectedNames.get(node));
      return { ...request, headers: { ...request.headers, ...recipient }, signal };
    };
    const forwardedCalls = this.#groupsOf(forwarded, method).map((group) => (signal: AbortSignal) =>
      sendCall(route, group, requestFor(group[0] ?? ENDPOINT, signal))
    );
    const directCalls = [...new Set(direct)].map((node) => (signal: AbortSignal) =>
      this.#sendDirectly(node, requestFor(node, signal), route.directFault)
    );
    const sources = [...forwardedCalls, ...directCalls];
    if (sources.length > 1 && !(body instanceof Uint8Array)) {
      throw new UsageError(`Cannot send ${method.name} to multiple nodes: select one with --nodes`);
    }
    yield* mergeStreams(sources, this.signal);
  }

  /**
   * Groups the nodes into calls. The endpoint forwards the same headers to all nodes in a call, so
   * each expected name needs its own. An empty group is a call to the endpoint itself.
   */
  #groupsOf(forwarded: string[], method: DescMethod): string[][] {
    if (this.nodes.length === 0) return [[]];
    if (forwarded.length === 0) return [];
    if (!changesOneNode(method)) return [forwarded];
    return [...Map.groupBy(forwarded, (node) => this.expectedNames.get(node)).values()];
  }

  /** Calls a node without an endpoint. As with a forwarded call, errors go to `failures`. */
  async *#sendDirectly<O extends DescMessage>(
    node: string,
    request: Request<O>,
    peerFault: Route["peerFault"],
  ): AsyncGenerator<Reply<MessageShape<O>>> {
    try {
      const connection = await unlessAborted(this.balancer.direct(node), request.signal);
      for await (const { message } of sendCall({ connection, peerFault }, [], request)) {
        yield { node, message, isDirect: true };
      }
    } catch (error) {
      request.signal.throwIfAborted();
      const isUnreachable = error instanceof DialError;
      this.#addFailure(isUnreachable ? unreachableDirectly(node, error) : failureOf(node, error));
    }
  }

  #route(needsProof: boolean): Promise<Route> {
    if (this.router) return this.router();
    const route = needsProof ? routeToControlPlanes : routeTo;
    return route(this.balancer, this.nodes, this.signal);
  }

  /** Returns an answer, or undefined after adding the node's error to `failures`. */
  #answerOf<M>(reply: Reply<M>): Answer<M> | undefined {
    const { message } = reply;
    const { metadata } = message as WithMetadata;
    const named = nodeName(reply) !== "";
    const node = nodeName(reply) || reply.node;
    if (!metadata?.error) return { node, named, message };
    this.#addFailure(forwardedFailure(node, metadata.error));
    return undefined;
  }

  #addFailure(failure: NodeFailure): void {
    const { node, reason } = failure;
    const isKnown = this.failures.some((one) => one.node === node && one.reason === reason);
    if (!isKnown) this.failures.push(failure);
  }
}

/** Returns the name by which the user selected the node that sent a reply, or "" if none. */
function nodeName({ node, message, isDirect }: Reply<unknown>): string {
  // Only an endpoint may name other nodes. A worker could otherwise respond in their name.
  return isDirect ? node : (message as WithMetadata).metadata?.hostname ?? "";
}

function frameOfMessage<I extends DescMessage>(type: I, message: MessageInitShape<I>): Uint8Array {
  return frameOf(toBinary(type, create(type, message)));
}

export interface ClientOptions {
  /** Limit for connecting to one endpoint, in milliseconds. */
  readonly dialMs: number;
  /** Ends all calls. */
  readonly signal: AbortSignal;
  /** Variables that can name a proxy for the nodes. Default: none. */
  readonly env?: ProxyEnvironment;
  /** The endpoints need one of these keys, besides a certificate of the cluster. */
  readonly fingerprints?: readonly string[] | undefined;
  readonly expectedNames?: ExpectedNames | undefined;
  /** Called when a node fails in a stream that is followed, because that stream may never end. */
  readonly onStreamFailure?: (failure: NodeFailure) => void;
}

/**
 * Returns a client for `target`. With nodes, calls are balanced over the endpoints. Without, the
 * first endpoint that connects answers all calls.
 */
export function makeClient(
  target: Target,
  options: ClientOptions,
): Client {
  const { fingerprints } = options;
  const identity: Identity = {
    ...fingerprints && { isPinned: (der) => fingerprints.includes(keyFingerprint(der)) },
    ...(target.ca ? { ca: target.ca } : {}),
    ...(target.cert ? { cert: target.cert } : {}),
    ...(target.key ? { key: pkcs8(target.key) } : {}),
  };
  const balancer = new Balancer({
    endpoints: target.endpoints.map(parseEndpoint),
    identity,
    order: target.nodes.length > 0 ? "balanced" : "ordered",
    dialMs: options.dialMs,
    env: options.env,
  });
  const { signal, onStreamFailure, expectedNames } = options;
  return new Client(balancer, target.nodes, signal, onStreamFailure, undefined, expectedNames);
}

/**
 * Talos uses a PEM label of its own for PKCS#8 keys. lib/pki converts it too, but loads an X.509
 * library that would double the start-up time.
 */
export function pkcs8(key: string): string {
  return key.replaceAll("ED25519 PRIVATE KEY", "PRIVATE KEY");
}

/**
 * Returns a client for one node in maintenance mode.
 *
 * @throws {UsageError} unless there is exactly one
 */
export function maintenanceClient(
  nodes: readonly string[],
  fingerprints: readonly string[],
  options: ClientOptions,
): Client {
  if (nodes.length !== 1) {
    throw new UsageError(
      `--insecure needs exactly one address in --nodes, but got ${nodes.length}`,
    );
  }
  const accept = (certificate: Uint8Array): boolean =>
    fingerprints.length === 0 || fingerprints.includes(keyFingerprint(certificate));
  const balancer = new Balancer({
    endpoints: nodes.map(parseEndpoint),
    identity: { accept },
    order: "ordered",
    dialMs: options.dialMs,
    env: options.env,
  });
  return new Client(balancer, [], options.signal);
}
