/** The two APIs of apid, which use the same port: the node's API, and that of maintenance mode. */
import { Code } from "@connectrpc/connect";
import { X509Certificate } from "node:crypto";
import * as net from "node:net";
import { METHODS, originHeaders } from "$lib/access/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import type { ApidIdentity } from "$lib/daemon/mod.ts";
import {
  acceptRequest,
  answerStatus,
  CallRegistry,
  type DeadlineRules,
  DEADLINES,
  type GrpcServer,
  type Identity,
  isForClients,
  MESSAGE_LIMIT_BYTES,
  relay,
  type ServerLimits,
  serveStreams,
} from "$lib/grpc/mod.ts";
import { limitedLog } from "$lib/text/mod.ts";
import { Clients } from "./clients.ts";
import { withConnect } from "./protocols.ts";
import { type ForwardingPolicy, isEndpoint, Peers, proxy } from "./proxy.ts";
import { type BackendSockets, Router } from "./router.ts";

export interface ApidOptions {
  readonly host: string;
  readonly port: number;
  /** The unix socket for processes of this node, without authentication. */
  readonly socket: string;
  readonly backends: BackendSockets;
  /** Port of the API of other nodes. */
  readonly nodePort: () => number;
  readonly identity: ApidIdentity;
  readonly log: (line: string) => void;
  readonly limits?: Partial<ServerLimits>;
  readonly deadlines?: Partial<DeadlineRules>;
  readonly messageBytes?: number;
  /** Bytes that calls to several nodes may hold in memory together. Default: 32 MiB. */
  readonly heldBytes?: number;
}

export interface Apid {
  readonly port: number;
  /**
   * Uses another identity for new connections in both directions. Open streams continue, except
   * those of clients whose certificate was signed by another CA.
   */
  renew(identity: ApidIdentity): void;
  close(): Promise<void>;
}

/**
 * The bytes that calls to several nodes may hold in memory together. Copying a message needs memory
 * of four times its size. The memory limit of apid is 256 MiB.
 */
const HELD_BYTES = 32 << 20;
/** Maximum number of open calls. Each open call needs up to 80 KiB if its client does not read. */
const MAX_CALLS = 1_024;

/**
 * Serves the node's API on its TCP port with mutual TLS, over gRPC and Connect, and on its unix
 * socket over gRPC.
 */
export async function startApid(options: ApidOptions): Promise<Apid> {
  let { identity } = options;
  let policy = forwardingPolicy(identity);
  const registry = new CallRegistry({ maxCalls: MAX_CALLS });
  const router = new Router(options.backends);
  const peers = new Peers({ identity: () => identity });
  // Each has its own rate limit, so that clients without a certificate cannot suppress lines about
  // denied calls.
  const log = limitedLog(options.log);
  const clients = new Clients(registry, limitedLog(options.log));
  const onStream = proxy({
    router,
    peers,
    registry,
    deadlines: { ...DEADLINES, ...options.deadlines },
    messageBytes: options.messageBytes ?? MESSAGE_LIMIT_BYTES,
    nodePort: options.nodePort,
    policy: () => policy,
    heldBytes: options.heldBytes ?? HELD_BYTES,
    authorize: (stream, headers, request) => clients.authorize(stream, headers, request),
  });
  const limits = options.limits ? { limits: options.limits } : {};
  const servers: GrpcServer[] = [
    await serveStreams({
      listen: { host: options.host, port: options.port },
      tls: {
        identity,
        clientFault: (socket) => clients.accept(socket, identity.ca),
        forwards: (socket) => clients.isControlPlane(socket),
      },
      onStream: withConnect(onStream, log),
      onRefused: (peer, reason) => log(`refused ${peer}: ${reason}`),
      ...limits,
    }),
    await serveStreams({ listen: { path: options.socket, mode: 0o600 }, onStream, ...limits }),
  ];
  return {
    port: servers[0]?.port ?? options.port,
    renew(next) {
      // Throws if the certificate is damaged. The current identity stays in use then.
      policy = forwardingPolicy(next);
      if (next.ca !== identity.ca) clients.rejectOtherCas(next.ca);
      identity = next;
      for (const server of servers) server.renew(next);
      peers.renew();
    },
    async close() {
      registry.close();
      clients.close();
      peers.close();
      router.close();
      await Promise.all(servers.map((server) => server.close()));
    },
  };
}

/** Returns the policy for forwarding calls. It depends on the node's own certificate (PEM). */
function forwardingPolicy({ cert, hosts }: ApidIdentity): ForwardingPolicy {
  const certificate = new X509Certificate(cert);
  return {
    forwards: isForClients(certificate.raw),
    isSelf(host) {
      const named = net.isIP(host) === 0
        ? certificate.checkHost(host.toLowerCase())
        : certificate.checkIP(host);
      return named !== undefined && (hosts?.map(canonical).includes(canonical(host)) ?? true);
    },
  };
}

function canonical(host: string): string {
  return net.isIP(host) === 0 || host.includes("%") ? host.toLowerCase() : canonicalIp(host);
}

export interface MaintenanceOptions {
  readonly host: string;
  readonly port: number;
  readonly backends: BackendSockets;
  /** Self-signed: there is no CA yet, callers compare the fingerprint. */
  readonly identity: Identity;
  readonly log: (line: string) => void;
}

/**
 * Clients are not authenticated, and PID 1 keeps each message in memory, so allow few concurrent
 * calls.
 */
const MAINTENANCE_LIMITS = {
  maxConnections: 64,
  maxStreams: 16,
  idleMs: 60_000,
  anonymousOutputBytes: 512 << 10,
} as const;
const MAINTENANCE_CALLS = { maxCalls: 16 } as const;
/** The size limit of a request: a little more than the largest configuration. */
const CONFIGURATION_BYTES = 4_500_000;
/** How long open calls may take when maintenance mode ends. */
const DRAIN_MS = 5_000;

/** Serves the API of maintenance mode: TLS without client certificates, and few methods. */
export async function startMaintenance(options: MaintenanceOptions): Promise<Apid> {
  const registry = new CallRegistry(MAINTENANCE_CALLS);
  const log = limitedLog(options.log);
  const router = new Router(options.backends);
  const server = await serveStreams({
    listen: { host: options.host, port: options.port },
    tls: { identity: options.identity },
    limits: MAINTENANCE_LIMITS,
    onRefused: (peer, reason) => log(`refused ${peer}: ${reason}`),
    onStream(stream, headers) {
      const request = acceptRequest(stream, headers);
      if (!request) return;
      const path = `/${request.service}/${request.method}`;
      const channel = router.channelOf(request.service);
      if (!METHODS.get(path)?.maintenance || "code" in channel) {
        return answerStatus(stream, {
          code: Code.Unimplemented,
          message: `Cannot call ${path.slice(1)}: this node is in maintenance mode; ` +
            "apply a configuration first",
        });
      }
      const { node = "", nodes: _, proxyfrom: __, ...own } = headers;
      const address = (stream.session.socket as net.Socket).remoteAddress ?? "";
      if (node !== "" && !isEndpoint(node, { stream, headers })) {
        return answerStatus(stream, {
          code: Code.InvalidArgument,
          message: `Cannot call "${node.slice(0, 100)}": the endpoint is in maintenance mode and ` +
            "does not forward calls; use the same address for the node and the endpoint",
        });
      }
      const origin = originHeaders({ roles: [], address, fingerprint: "" });
      relay(stream, { ...own, ...origin }, {
        channel,
        registry,
        deadlines: DEADLINES,
        messageBytes: CONFIGURATION_BYTES,
      });
    },
  });
  return {
    port: server.port,
    renew: (identity) => server.renew(identity),
    async close() {
      // Wait for the response to the call that applied the configuration.
      await server.drain(DRAIN_MS);
      registry.close();
      router.close();
      await server.close();
    },
  };
}
