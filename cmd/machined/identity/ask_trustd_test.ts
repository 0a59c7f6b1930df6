import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  CallRegistry,
  DEADLINES,
  dispatch,
  MESSAGE_LIMIT_BYTES,
  ServedMethods,
  serveStreams,
} from "$lib/grpc/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import {
  hoursMs,
  issueLeaf,
  type PemPair,
  sans,
  signCsr,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { problemIn } from "$lib/problems/mod.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import { askTrustd, TokenError, type TrustRequest } from "./ask_trustd.ts";

const TOKEN = "t0ken0.s3cr3t";
const TERM = { now: new Date(), lifetimeMs: hoursMs(1) };

interface Answer {
  /** The CA that signs requests. */
  readonly ca: PemPair;
  /** A certificate to return instead of signing the request. */
  readonly crt?: string;
  /** The status with which every call fails. */
  readonly code?: Code;
}

/** Starts a trustd that records the tokens it receives. */
async function trustd(pki: TestPki, answer: Answer) {
  const tokens: (string | null)[] = [];
  const registry = new CallRegistry();
  const methods = new ServedMethods(({ service }) =>
    service(SecurityService, {
      async certificate({ csr }, { requestHeader }) {
        tokens.push(requestHeader.get("token"));
        if (tokens.at(-1) !== TOKEN) throw new ConnectError("wrong token", Code.Unauthenticated);
        if (answer.code) throw new ConnectError("failed", answer.code);
        const request = { ca: answer.ca, csr: new TextDecoder().decode(csr), ...TERM };
        const crt = answer.crt ?? await signCsr({ ...request, usages: ["serverAuth"] });
        const encoder = new TextEncoder();
        return { ca: encoder.encode(answer.ca.crt), crt: encoder.encode(crt) };
      },
    })
  );
  const limits = { deadlines: DEADLINES, messageBytes: MESSAGE_LIMIT_BYTES };
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity: await pki.server() },
    onStream: dispatch({ methods, registry, ...limits, onError: () => {} }),
  });
  const ask = (more: Partial<TrustRequest> = {}) =>
    askTrustd({
      endpoints: [{ host: "127.0.0.1", port: server.port }],
      ca: pki.ca.crt,
      clusterCa: "",
      token: TOKEN,
      names: ["10.5.0.9", "worker-1"],
      now: () => new Date(),
      ...more,
    }, new AbortController().signal);
  return {
    tokens,
    ask,
    port: server.port,
    async [Symbol.asyncDispose]() {
      registry.close();
      await server.close();
    },
  };
}

Deno.test("askTrustd() gets a certificate for the node from the first trustd that responds", async () => {
  const pki = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  const endpoints = [1, server.port].map((port) => ({ host: "127.0.0.1", port }));
  const { ca, crt } = await server.ask({ endpoints });
  assert.equal(ca, pki.ca.crt);
  await verifyCertificate({ crt, ca, now: new Date(), usage: "serverAuth", host: "10.5.0.9" });
  assert.deepEqual(server.tokens, [TOKEN]);
});

Deno.test("askTrustd() sends the token to no server of another CA", async () => {
  const pki = await TestPki.create();
  const other = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  for (const cas of [{ ca: other.ca.crt }, { ca: "", clusterCa: other.ca.crt }]) {
    await assert.rejects(server.ask(cas), /check that this node's machine\.ca/);
  }
  await assert.rejects(server.ask({ ca: "" }), /machine\.ca\.crt is not set/);
  assert.deepEqual(server.tokens, []);
});

Deno.test("askTrustd() reports the date of the machine if the certificate of trustd is refused", async () => {
  const pki = await TestPki.create();
  const other = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  const now = () => new Date("2031-02-03T04:05:06Z");
  await assert.rejects(
    server.ask({ ca: other.ca.crt, now }),
    /and that today's date is 2031-02-03\)$/,
  );
});

Deno.test("askTrustd() reports the endpoint if no control plane responds, but not if one refuses the token", async () => {
  const pki = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  const [closed, open] = [9, server.port].map((port) => ({ host: "127.0.0.1", port }));
  const endpoint = /check cluster\.controlPlane\.endpoint, and that .* port 50001/;
  await assert.rejects(server.ask({ endpoints: [closed!] }), endpoint);
  await assert.rejects(
    server.ask({ endpoints: [closed!, open!], token: "former" }),
    (error: Error) => !endpoint.test(error.message),
  );
});

Deno.test("askTrustd() refuses a certificate of another CA, for another key or only for clients", async () => {
  const pki = await TestPki.create();
  const other = await TestPki.create();
  const leaf = async (usage: "clientAuth" | "serverAuth") => {
    const request = { ca: pki.ca, kind: "ecdsa-p256", sans: sans(["10.5.0.9"]), ...TERM } as const;
    return (await issueLeaf({ ...request, usages: [usage] })).crt;
  };
  for (
    const [answer, reason] of [
      [{ ca: other.ca }, /it is not signed by any trusted CA/],
      [
        { ca: pki.ca, crt: await leaf("serverAuth") },
        /the issued certificate is for a different key/,
      ],
      [
        { ca: pki.ca, crt: await leaf("clientAuth") },
        /it is valid for clientAuth, not for serverAuth/,
      ],
    ] as const
  ) {
    await using server = await trustd(pki, answer);
    await assert.rejects(server.ask(), reason);
  }
});

Deno.test("askTrustd() throws a TokenError only if the token is missing or refused", async () => {
  const pki = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  await assert.rejects(server.ask({ token: "former" }), TokenError);
  await assert.rejects(server.ask({ token: "" }), TokenError);
  await assert.rejects(
    server.ask({ endpoints: [{ host: "127.0.0.1", port: 1 }] }),
    (error) => !(error instanceof TokenError),
  );
});

Deno.test("askTrustd() tells a closed port from another CA and a wrong token", async () => {
  const pki = await TestPki.create();
  const other = await TestPki.create();
  await using server = await trustd(pki, { ca: pki.ca });
  for (
    const [request, code] of [
      [{ endpoints: [{ host: "127.0.0.1", port: 1 }] }, "trustd.unreachable"],
      [{ endpoints: [] }, "trustd.unreachable"],
      [{ ca: other.ca.crt }, "trustd.untrusted"],
      [{ token: "former" }, "trustd.tokenRejected"],
    ] as const
  ) assert.equal(await server.ask(request).then(() => "", (error) => problemIn(error)?.code), code);
});

Deno.test("askTrustd() tells a busy or failing trustd from a rejected request", async () => {
  const pki = await TestPki.create();
  const closed = { host: "127.0.0.1", port: 1 };
  for (
    const [code, expected] of [
      [Code.ResourceExhausted, "trustd.rateLimited"],
      [Code.DeadlineExceeded, "trustd.unreachable"],
      [Code.Internal, "trustd.failed"],
      [Code.Unknown, "trustd.failed"],
      [Code.Unimplemented, "trustd.failed"],
      [Code.InvalidArgument, undefined],
      [Code.PermissionDenied, undefined],
    ] as const
  ) {
    await using server = await trustd(pki, { ca: pki.ca, code });
    const endpoints = [closed, { host: "127.0.0.1", port: server.port }];
    await assert.rejects(server.ask({ endpoints }), (error) => {
      assert.equal(problemIn(error)?.code, expected);
      return true;
    });
  }
});
