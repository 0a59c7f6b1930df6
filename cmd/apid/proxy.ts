/**
 * Forwards each call of the API to a component of this node, or to the nodes that the call names.
 */
import { Code } from "@connectrpc/connect";
import * as net from "node:net";
import {
  type CallOrigin,
  hasRole,
  LOCAL_ADDRESS_HEADER,
  NO_VIRTUAL_IP_HEADER,
  ROLE_HEADER,
} from "$lib/access/mod.ts";
import type { ApidIdentity } from "$lib/daemon/mod.ts";
import type { HeaderFields, Http2Session, Http2Stream, OutgoingFields } from "$lib/http2/mod.ts";
import {
  acceptRequest,
  answerStatus,
  callDeadline,
  type CallRegistry,
  Channel,
  CONTROL_PLANES_ONLY,
  controlPlaneFault,
  type DeadlineRules,
  type Dial,
  formatTimeout,
  type GrpcRequest,
  isStreaming,
  type OnStream,
  relay,
  requestLimit,
  type Status,
} from "$lib/grpc/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { dialNode } from "./dial_node.ts";
import { ByteBudget, fanOut } from "./fan_out.ts";
import { memberAddress } from "./member_address.ts";
import type { Router } from "./router.ts";

/**
 * Whether this node forwards calls. Workers do not: their certificates are not valid for clients.
 */
export interface ForwardingPolicy {
  readonly forwards: boolean;
  /** True when `host` is the name or an address of this machine. */
  isSelf(host: string): boolean;
}

export interface ProxyOptions {
  /** The components of this node. */
  readonly router: Router;
  readonly peers: Peers;
  readonly registry: CallRegistry;
  readonly deadlines: DeadlineRules;
  readonly messageBytes: number;
  /** Port of a node that is addressed without one. */
  readonly nodePort: () => number;
  readonly policy: () => ForwardingPolicy;
  /** Bytes that calls to several nodes may hold in memory together. */
  readonly heldBytes: number;
  /** Returns the client on whose behalf a call is made, or the status that refuses it. */
  readonly authorize: (
    stream: Http2Stream,
    headers: HeaderFields,
    request: GrpcRequest,
  ) => CallOrigin | Status;
}

/** Returns the handler of all calls: this node answers, or each of the nodes that a call names. */
export function proxy(options: ProxyOptions): OnStream {
  const budget = new ByteBudget(options.heldBytes);
  return (stream, headers) => {
    const request = acceptRequest(stream, headers);
    if (!request) return;
    const origin = options.authorize(stream, headers, request);
    if ("code" in origin) return answerStatus(stream, origin);
    // Each hop overwrites the address, so machined gets the one at which its own node was called.
    if (NO_VIRTUAL_IP_HEADER in headers) headers[LOCAL_ADDRESS_HEADER] = localAddressOf(stream);
    // An empty `node` means this node.
    const { node = "", nodes, proxyfrom } = headers;
    if (proxyfrom === undefined && (node !== "" || nodes !== undefined)) {
      const call = { stream, headers, request, origin, budget };
      if (nodes === undefined) return toNode(call, node, options);
      if (node === "") return toNodes(call, nodeNames(nodes), options);
      const message =
        'Cannot choose a node: the "node" and "nodes" headers cannot be used together';
      return answerStatus(stream, { code: Code.InvalidArgument, message });
    }
    const channel = options.router.channelOf(request.service);
    if ("code" in channel) return answerStatus(stream, channel);
    relay(stream, headers, { ...options, channel });
  };
}

interface NodesCall {
  readonly stream: Http2Stream;
  readonly headers: HeaderFields;
  readonly request: GrpcRequest;
  readonly origin: CallOrigin;
  readonly budget: ByteBudget;
}

/** Serves the header `node` of Talos 1.x: the answer and the status of that node pass unchanged. */
function toNode(call: NodesCall, name: string, options: ProxyOptions): void {
  const { stream, headers, origin } = call;
  const channel = channelTo(name, call, options);
  if ("code" in channel) return answerStatus(stream, channel);
  relay(stream, onwardHeaders(headers, origin.address, undefined), { ...options, channel });
}

function toNodes(call: NodesCall, names: readonly string[], options: ProxyOptions): void {
  const { stream, headers, origin, budget } = call;
  const { registry, messageBytes } = options;
  const deadlineMs = callDeadline(headers, options.deadlines);
  if (typeof deadlineMs === "object") return answerStatus(stream, deadlineMs);
  if (names.length === 0 || names.length > MAX_NODES) {
    return answerStatus(stream, {
      code: Code.InvalidArgument,
      message: `Cannot call ${names.length} nodes: specify between 1 and ${MAX_NODES} nodes`,
    });
  }
  if (names.length > 1 && headers[":path"] === "/machine.MachineService/Bootstrap") {
    const message =
      "Cannot bootstrap multiple nodes: each would start its own cluster; specify only one node";
    return answerStatus(stream, { code: Code.InvalidArgument, message });
  }
  fanOut(stream, {
    nodes: names.map((name) => ({ name, channel: channelTo(name, call, options) })),
    headers: onwardHeaders(headers, origin.address, deadlineMs),
    peerFault: headers[CONTROL_PLANES_ONLY] === undefined ? undefined : controlPlaneFault,
    streaming: isStreaming(headers[":path"] ?? ""),
    deadlineMs,
    messageBytes,
    requestBytes: requestLimit(headers[":path"] ?? "", budget.bytes),
    registry,
    budget,
  });
}

/**
 * Returns the channel to the node `name`, or why it cannot be called. A worker calls only itself.
 */
function channelTo(
  name: string,
  call: NodesCall,
  options: ProxyOptions,
): Channel | Status {
  const { request: { service }, origin: { roles } } = call;
  const { router, peers, nodePort, policy } = options;
  try {
    const address = nodeAddress(name, nodePort());
    const { forwards, isSelf } = policy();
    if (forwards && address.port !== nodePort() && !hasRole(roles, ["os:admin"])) {
      // The errors of other ports would show what else runs in the network of this node.
      const message = `Cannot call "${name}": specifying a node's port requires the os:admin role`;
      return { code: Code.PermissionDenied, message };
    }
    if (forwards) return peers.channelTo(address);
    // Behind NAT, another port of the same host can be another machine.
    const isOwn = isSelf(address.host) && address.port === nodePort();
    if (isOwn || isEndpoint(name, call)) return router.channelOf(service);
    return {
      // Only clients of Talos 1.x send this header.
      code: call.headers.runtime ? Code.PermissionDenied : Code.FailedPrecondition,
      message: `Cannot call "${name}": the endpoint is a worker, which does not forward calls; ` +
        "use a control plane node as the endpoint",
    };
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return { code: Code.InvalidArgument, message: error.message };
  }
}

/**
 * Returns the headers for the calls to nodes: those of the client, without those that only concern
 * this node.
 */
export function onwardHeaders(
  headers: HeaderFields,
  peer: string,
  deadlineMs: number | undefined,
): HeaderFields {
  const onward: HeaderFields = { ...headers, proxyfrom: peer };
  delete onward["node"];
  delete onward["nodes"];
  delete onward[CONTROL_PLANES_ONLY];
  delete onward[":authority"];
  delete onward["host"];
  // This node adds its metadata to the replies, so they must not be compressed.
  delete onward["grpc-accept-encoding"];
  if (deadlineMs !== undefined) onward["grpc-timeout"] = formatTimeout(deadlineMs);
  return onward;
}

export interface NodeAddress {
  /** The node's name as the client wrote it. Replies carry this name. */
  readonly name: string;
  readonly host: string;
  readonly port: number;
}

export const MAX_NODES = 256;

/** Returns the nodes in a `nodes` header, each once, in the order given. */
export function nodeNames(header: string): string[] {
  return [...new Set(header.split(",").map((name) => name.trim()).filter((name) => name !== ""))];
}

/**
 * Parses `host`, `host:port`, `[v6]:port` or a bare IPv6 address.
 * @throws {SyntaxError} when `name` is none of these
 */
export function nodeAddress(name: string, defaultPort: number): NodeAddress {
  if (net.isIPv6(name)) return { name, host: name, port: defaultPort };
  const match = /^(?:\[([0-9a-fA-F:.%\w]+)\]|([A-Za-z0-9._-]+))(?::(\d{1,5}))?$/.exec(name);
  const host = match?.[1] ?? match?.[2];
  const port = match?.[3] === undefined ? defaultPort : Number(match[3]);
  if (!host || port < 1 || port > 65535 || (match?.[1] !== undefined && !net.isIPv6(host))) {
    throw new SyntaxError(`Invalid node address: "${name.slice(0, 100)}"`);
  }
  return { name, host, port };
}

/**
 * Returns whether `name` is the address that the client has dialed, or at which its call has
 * arrived.
 */
export function isEndpoint(
  name: string,
  { stream, headers }: Pick<NodesCall, "stream" | "headers">,
): boolean {
  try {
    const dialed = nodeAddress(headers[":authority"] ?? "", APID_PORT);
    const { host, port } = nodeAddress(name, dialed.port);
    const isOwn = [dialed.host, localAddressOf(stream)].includes(host);
    return isOwn && port === dialed.port;
  } catch (error) {
    if (error instanceof SyntaxError) return false;
    throw error;
  }
}

/** Returns the IP address at which a call has arrived, or an empty string on the unix socket. */
function localAddressOf(stream: Http2Stream): string {
  const { localAddress = "" } = stream.session.socket as net.Socket;
  return localAddress.replace(/^::ffff:/, "");
}

export interface PeerOptions {
  readonly identity: () => ApidIdentity;
  /** Maximum number of channels, and of connections that are being opened. Default: 512. */
  readonly maxPeers?: number;
  /** Time to connect to a node in milliseconds. Default: 4,000. */
  readonly dialMs?: number;
}

/** Sends each role in a separate header field, because Talos reads a list as one unknown role. */
class PeerChannel extends Channel {
  override request(session: Http2Session, headers: OutgoingFields): Http2Stream {
    const roles = headers[ROLE_HEADER];
    if (typeof roles !== "string") return super.request(session, headers);
    return super.request(session, { ...headers, [ROLE_HEADER]: roles.split(",") });
  }
}

const MAX_REACHED = 4_096;

/** Channels to the apid of other nodes, opened on demand with the certificate of this node. */
export class Peers {
  readonly #channels = new Map<string, Channel>();
  /** Addresses where a node with a valid certificate has answered. */
  readonly #reached = new Set<string>();
  readonly #options: Required<PeerOptions>;
  #dialing = 0;

  constructor(options: PeerOptions) {
    this.#options = { maxPeers: 512, dialMs: 4_000, ...options };
  }

  /**
   * Returns the channel to a node. Above the limit, the least recently used idle one is retired.
   */
  channelTo({ name, host, port }: NodeAddress): Channel {
    const key = `${host} ${port}`;
    const known = this.#channels.get(key);
    // Deleting and adding keeps the map in the order of last use.
    this.#channels.delete(key);
    const channel = known ?? this.#open({ name, host, port }, key);
    this.#channels.set(key, channel);
    if (this.#channels.size > this.#options.maxPeers) this.#evict(channel);
    return channel;
  }

  /** Retires all channels: open calls finish on them, new calls connect with the new identity. */
  renew(): void {
    for (const channel of this.#channels.values()) channel.retire();
    this.#channels.clear();
  }

  /** Ends all channels and the calls on them. */
  close(): void {
    for (const channel of this.#channels.values()) channel.close();
    this.#channels.clear();
  }

  #open({ name, host, port }: NodeAddress, key: string): Channel {
    const { identity, dialMs } = this.#options;
    const dial = this.#limited(async (ms) => {
      const address = await memberAddress(host, identity().members);
      const asClient = () => ({ ...identity(), ...identity().client });
      return await dialNode({ host, port, address, identity: asClient }, ms);
    }, key);
    return new PeerChannel(name, dial, { dialMs, idleMs: 60_000, pingAfterMs: 10_000 });
  }

  /**
   * Limits the number of connections that are being opened: clients can name many addresses that do
   * not respond, and each attempt needs a file descriptor. The limit does not apply to nodes that
   * responded before, so one client cannot block the calls of others to them.
   */
  #limited(dial: Dial, key: string): Dial {
    const { maxPeers } = this.#options;
    return async (ms) => {
      if (this.#dialing >= maxPeers && !this.#reached.has(key)) {
        throw new Error(`${maxPeers} other connections are still being opened`);
      }
      this.#dialing++;
      try {
        const socket = await dial(ms);
        this.#reached.add(key);
        const [oldest] = this.#reached;
        if (this.#reached.size > MAX_REACHED) this.#reached.delete(oldest!);
        return socket;
      } finally {
        this.#dialing--;
      }
    };
  }

  #evict(keep: Channel): void {
    for (const [key, channel] of this.#channels) {
      if (channel === keep || channel.calls > 0) continue;
      // Not closed: a call whose request is still arriving will use it.
      channel.retire();
      this.#channels.delete(key);
      return;
    }
  }
}
