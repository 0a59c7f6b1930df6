/**
 * Test doubles for the trustd and apid of a Talos 1.12 control plane. They reproduce the behavior
 * that differs from ours, as read from Talos' source.
 */
import { createPublicKey, X509Certificate } from "node:crypto";
import * as http2 from "node:http2";
import type { AddressInfo } from "node:net";
import type { TLSSocket } from "node:tls";
import { Buffer } from "node:buffer";
import { create, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  CallRegistry,
  DEADLINES,
  dispatch,
  frameOf,
  MESSAGE_LIMIT_BYTES,
  ServedMethods,
  serveStreams,
} from "$lib/grpc/mod.ts";
import {
  hoursMs,
  inspectCertificate,
  issueLeaf,
  type KeyKind,
  type PemPair,
  readCsr,
  sans,
  signCsr,
  tlsKey,
} from "$lib/pki/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { SecurityService } from "$proto/security/security_pb.ts";

export const TALOS_VERSION = "v1.12.6";

interface TalosNode {
  readonly ca: PemPair;
  readonly address: string;
  /** `machine.certSANs`. Without them, the certificates don't cover any loopback name. */
  readonly certSans?: readonly string[];
}

const KEY_KINDS: Readonly<Record<string, KeyKind>> = {
  ed25519: "ed25519",
  ec: "ecdsa-p256",
  rsa: "rsa-4096",
};

/** Returns the `Issuance` times for 24 hours from `startMs`. Unlike us, Talos doesn't backdate. */
function validFrom(startMs: number) {
  return { now: new Date(startMs + hoursMs(9.6)), lifetimeMs: hoursMs(14.4) };
}

/** The server certificate of a Talos control plane looks just like a worker's. */
async function serverIdentity({ ca, address, certSans = [] }: TalosNode) {
  const leaf = await issueLeaf({
    ca,
    kind: KEY_KINDS[new X509Certificate(ca.crt).publicKey.asymmetricKeyType ?? ""]!,
    sans: sans([address, ...certSans]),
    usages: ["serverAuth"],
    ...validFrom(Date.now() - hoursMs(1)),
  });
  return { ca: ca.crt, cert: leaf.crt, key: tlsKey(leaf.key) };
}

export interface TalosTrustd extends AsyncDisposable {
  /** The key type of each request that had the right token. */
  readonly requests: readonly string[];
  readonly endpoint: { readonly host: string; readonly port: number };
}

/** Starts a trustd on a random port. `aheadMs` is how far its clock is ahead of this machine's. */
export async function startTalosTrustd(
  node: TalosNode & { readonly token: string; readonly aheadMs?: number },
): Promise<TalosTrustd> {
  const { ca, token, aheadMs = 0 } = node;
  const caKeyType = new X509Certificate(ca.crt).publicKey.asymmetricKeyType;
  const requests: string[] = [];
  const methods = new ServedMethods(({ service }) =>
    service(SecurityService, {
      async certificate(request, { requestHeader }) {
        // Talos returns a plain Go error, so the status code is not Unauthenticated.
        if (requestHeader.get("token") !== token) {
          throw new ConnectError("Unauthenticated", Code.Unknown);
        }
        const csr = new TextDecoder().decode(request.csr);
        const { spki, subject } = await readCsr(csr);
        const key = createPublicKey({ key: Buffer.from(spki), format: "der", type: "spki" });
        requests.push(key.asymmetricKeyType ?? "");
        if (key.asymmetricKeyType !== caKeyType) {
          const reason = "x509: requested SignatureAlgorithm does not match private key type";
          throw new ConnectError(`failed to sign CSR: ${reason}`, Code.Internal);
        }
        const crt = await signCsr({
          ca,
          csr,
          subject: { ...subject, organization: [] },
          usages: ["serverAuth"],
          ...validFrom(Date.now() + aheadMs),
        });
        const encoder = new TextEncoder();
        return { ca: encoder.encode(ca.crt), crt: encoder.encode(crt) };
      },
    })
  );
  const registry = new CallRegistry();
  const limits = { deadlines: DEADLINES, messageBytes: MESSAGE_LIMIT_BYTES };
  const server = await serveStreams({
    listen: { host: node.address, port: 0 },
    tls: { identity: await serverIdentity(node) },
    onStream: dispatch({ methods, registry, ...limits, onError: () => {} }),
  });
  return {
    requests,
    endpoint: { host: node.address, port: server.port },
    async [Symbol.asyncDispose]() {
      registry.close();
      await server.close();
    },
  };
}

/** A call that has reached the apid double. */
export interface TalosCall {
  readonly method: string;
  /** The nodes that Talos would have forwarded the call to. */
  readonly nodes: readonly string[];
  readonly roles: readonly string[];
}

export interface TalosApid extends AsyncDisposable {
  readonly calls: TalosCall[];
  readonly port: number;
}

const READING_ROLES = ["os:admin", "os:operator", "os:reader"];

/** Returns the encoded response messages, or undefined for a method that Talos doesn't have. */
export type TalosMethods = (
  method: string,
  service: string,
) => Promise<readonly Uint8Array[] | undefined>;

interface TalosApidOptions extends TalosNode {
  /** The runtime in the response to `Version`. Default: Go. */
  readonly runtime?: string;
  readonly serve?: TalosMethods;
  /** The node that it claims to be in the response to `Version`. */
  readonly claimedName?: string;
}

/**
 * Starts an apid that serves `Version` and the methods of `serve`, and records all calls. It is
 * built on node:http2, because our server joins repeated headers and Go's doesn't.
 */
export async function startTalosApid(node: TalosApidOptions, port = APID_PORT): Promise<TalosApid> {
  const calls: TalosCall[] = [];
  const sessions = new Set<http2.ServerHttp2Session>();
  const version = { tag: TALOS_VERSION, goVersion: node.runtime ?? "go1.25.8" };
  const metadata = { hostname: node.claimedName ?? "" };
  const response = create(VersionResponseSchema, { messages: [{ version, metadata }] });
  const versionReply = toBinary(VersionResponseSchema, response);
  const identity = await serverIdentity(node);
  const tls = { ...identity, requestCert: true, rejectUnauthorized: true };
  const server = http2.createSecureServer(tls);
  server.on("session", (session) => sessions.add(session.on("error", () => {})));
  server.on(
    "stream",
    async (stream: http2.ServerHttp2Stream, headers, _flags, rawHeaders?: string[]) => {
      stream.on("error", () => {}).resume();
      const { raw } = (stream.session?.socket as TLSSocket).getPeerCertificate();
      const { subject, usages } = inspectCertificate(new X509Certificate(raw).toString());
      if (usages.join() !== "clientAuth") return stream.session?.destroy();
      const valuesOf = (name: string) =>
        (rawHeaders ?? []).filter((_, index, all) => index % 2 === 1 && all[index - 1] === name);
      const ownRoles = subject.organization ?? [];
      // Each header value is one role. Talos doesn't split them at commas.
      const roles = ownRoles.includes("os:impersonator") ? valuesOf("talos-role") : ownRoles;
      const nodes = headers.proxyfrom ? [] : [...valuesOf("nodes"), ...valuesOf("node")];
      const [, service = "", method = ""] = headers[":path"]?.split("/") ?? [];
      calls.push({ method, nodes, roles });
      const replies = method === "Version" ? [versionReply] : await node.serve?.(method, service);
      if (stream.destroyed) return;
      if (!replies) return fail(stream, Code.Unimplemented, `unknown method ${method}`);
      if (!roles.some((role) => READING_ROLES.includes(role))) {
        return fail(stream, Code.PermissionDenied, "not authorized");
      }
      stream.respond(RESPONSE_HEADERS, { waitForTrailers: true });
      stream.once("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
      stream.end(Buffer.concat(replies.map((reply) => frameOf(reply))));
    },
  );
  await new Promise<void>((resolve) => server.listen(port, node.address, resolve));
  return {
    calls,
    port: (server.address() as AddressInfo).port,
    async [Symbol.asyncDispose]() {
      for (const session of sessions) session.destroy();
      await new Promise((resolve) => server.close(resolve));
    },
  };
}

const RESPONSE_HEADERS = { ":status": 200, "content-type": "application/grpc" };

function fail(stream: http2.ServerHttp2Stream, code: Code, message: string): void {
  const status = { "grpc-status": `${code}`, "grpc-message": message };
  stream.respond({ ...RESPONSE_HEADERS, ...status }, { endStream: true });
}
