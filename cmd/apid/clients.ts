/** The clients of the node's API: who they are, and which calls they may make. */
import { Code } from "@connectrpc/connect";
import type { Duplex } from "node:stream";
import { TLSSocket } from "node:tls";
import {
  backendOf,
  type CallOrigin,
  LOCAL_ORIGIN,
  METHODS,
  originHeaders,
  readOrigin,
  roleFault,
  rolesOfOrganizations,
} from "$lib/access/mod.ts";
import {
  type CallRegistry,
  clientCertificateFault,
  type GrpcRequest,
  organizationsOf,
  type Status,
} from "$lib/grpc/mod.ts";
import type { HeaderFields, Http2Stream } from "$lib/http2/mod.ts";

/** Interval at which expired certificates are looked for, in milliseconds. */
const CHECK_MS = 2_000;

/** A connected client with a certificate. */
interface Client {
  /** Certificate in DER. */
  readonly certificate: Uint8Array;
  /** When the certificate expires, by `performance.now()`: a change of the clock has no effect. */
  readonly expiresAt: number;
  readonly origin: CallOrigin;
  /** The headers that name `origin`, for its own calls. */
  readonly headers: HeaderFields;
  /** The reason why the client may make no more calls. */
  fault?: string | undefined;
  /** Whether its calls were ended. */
  ended?: boolean;
}

/**
 * The clients that are connected over TLS. Ends their calls when their certificate is no longer
 * valid.
 */
export class Clients {
  readonly #clients = new Map<Duplex, Client>();
  readonly #registry: CallRegistry;
  readonly #log: (line: string) => void;
  /** The timer of the periodic check. It stops when there are no clients. */
  #check: ReturnType<typeof setInterval> | undefined;

  constructor(registry: CallRegistry, log: (line: string) => void) {
    this.#registry = registry;
    this.#log = log;
  }

  /** Adds the client of a new connection. Returns the reason to refuse it, if any. */
  accept(socket: TLSSocket, ca: string): string | undefined {
    const { raw, valid_to: validTo, fingerprint256: fingerprint } =
      socket.getPeerCertificate(false) ?? {};
    if (!raw) return "client certificate: not provided";
    const fault = clientCertificateFault(raw, ca, Date.now());
    if (fault !== undefined) return fault;
    const origin = {
      roles: rolesOfOrganizations(organizationsOf(raw)),
      address: socket.remoteAddress ?? "",
      fingerprint,
    };
    this.#clients.set(socket, {
      certificate: raw,
      expiresAt: performance.now() + Date.parse(validTo) - Date.now(),
      origin,
      headers: originHeaders(origin),
    });
    this.#check ??= setInterval(() => this.#endInvalid(), CHECK_MS);
    socket.once("close", () => this.#clients.delete(socket));
    return undefined;
  }

  /**
   * Returns whether an accepted client is a control plane, which forwards the calls of its clients.
   */
  isControlPlane(socket: TLSSocket): boolean {
    return this.#clients.get(socket)?.origin.roles.includes("os:impersonator") ?? false;
  }

  /**
   * Checks whether a client may make a call. Returns the status that refuses it, or the client on
   * whose behalf it is made. Also writes that client to `headers`, for the component or node that
   * gets the call.
   */
  authorize(
    { session: { socket } }: Http2Stream,
    headers: HeaderFields,
    { service, method }: GrpcRequest,
  ): Status | CallOrigin {
    const client = this.#clients.get(socket);
    // Connections to the unix socket never have a client. TLS connections lose theirs when they
    // end.
    const hasEnded = !client && socket instanceof TLSSocket;
    const fault = hasEnded ? "the connection was closed" : client && faultOf(client);
    if (fault !== undefined) return refusalOf(fault);
    const origin = originOf(client?.origin ?? LOCAL_ORIGIN, headers);
    const policy = METHODS.get(headers[":path"] ?? "");
    if (!policy) return unknownMethod(service, method);
    const denied = roleFault(method, policy.roles, origin.roles);
    if (denied !== undefined) {
      this.#log(`refused ${origin.address}: ${denied} (${origin.fingerprint})`);
      return { code: Code.PermissionDenied, message: denied };
    }
    Object.assign(headers, origin === client?.origin ? client.headers : originHeaders(origin));
    return origin;
  }

  /** Ends the calls of all clients that `ca` has not signed. */
  rejectOtherCas(ca: string): void {
    for (const client of this.#clients.values()) {
      client.fault ??= clientCertificateFault(client.certificate, ca, Date.now());
    }
    this.#endInvalid();
  }

  close(): void {
    clearInterval(this.#check);
  }

  /**
   * Ends the calls of a client first, so that it learns the reason, and its connection at the next
   * check.
   */
  #endInvalid(): void {
    if (this.#clients.size === 0) {
      clearInterval(this.#check);
      this.#check = undefined;
    }
    for (const [socket, client] of this.#clients) {
      const fault = faultOf(client);
      if (fault === undefined) continue;
      if (client.ended) socket.destroy();
      else this.#registry.endCallsOn(socket, refusalOf(fault));
      client.ended = true;
    }
  }
}

function faultOf({ fault, expiresAt }: Client): string | undefined {
  if (fault !== undefined || performance.now() < expiresAt) return fault;
  return "client certificate: expired";
}

function refusalOf(fault: string): Status {
  return { code: Code.Unauthenticated, message: `Cannot accept call: ${fault}` };
}

/**
 * Returns the client on whose behalf `sender` makes a call. Control planes and processes of this
 * node name it in headers. From all others these headers are ignored.
 */
function originOf(sender: CallOrigin, headers: HeaderFields): CallOrigin {
  if (sender === LOCAL_ORIGIN) return readOrigin(headers, sender);
  if (!sender.roles.includes("os:impersonator")) return sender;
  return readOrigin(headers, { ...sender, roles: [] });
}

/** Returns the status for a method without an entry in METHODS, which every new method needs. */
function unknownMethod(service: string, method: string): Status {
  if (service === "cosi.resource.State" && ["Create", "Update", "Destroy"].includes(method)) {
    const message =
      "Cannot change a resource: resources are read-only; change the machine configuration instead";
    return { code: Code.PermissionDenied, message };
  }
  if (!backendOf(service)) {
    return {
      code: Code.Unimplemented,
      message: `this node does not serve the gRPC service ${service}`,
    };
  }
  return {
    code: Code.Unimplemented,
    message: `unknown method ${method} for service ${service}`,
  };
}
