// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import type { TrustdSettings } from "$lib/daemon/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  createCsr,
  createKey,
  hoursMs,
  inspectCertificate,
  type PemPair,
  type Sans,
  sans,
  type Subject,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { isForClients, tlsTransport } from "$lib/grpc/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import { AccessControl } from "./access.ts";
import { Trustd } from "./main.ts";

const TOKEN = "abcdef.0123456789abcdef";
const KUBERNETES_CA_PATH = "/etc/kubernetes/pki/ca.crt";

async function certificateOf(pki: TestPki): Promise<PemPair> {
  const { cert, key } = await pki.server();
  return { crt: cert, key };
}

async function startTrustd(more: Partial<TrustdSettings> = {}) {
  const folder = await tempDir();
  const pki = await TestPki.create();
  const time = { offsetMs: 0 };
  const clock = {
    now: () => Date.now() + time.offsetMs,
    // The rate limits must not recover during a slow test.
    monotonic: () => time.offsetMs,
  };
  const lines: string[] = [];
  const exchange = `${folder.path}/pki`;
  const log = (line: string) => void lines.push(line);
  const trustd = new Trustd({ host: "127.0.0.1", port: 0, exchange, clock, log });
  const settings: TrustdSettings = {
    ca: pki.ca,
    acceptedCas: pki.ca.crt,
    certificate: await certificateOf(pki),
    token: TOKEN,
    reserved: {
      names: ["127.0.0.1", "10.5.0.2", "master-1", "cluster.test"],
      domains: ["svc"],
      networks: ["10.96.0.0/12"],
    },
    files: { [KUBERNETES_CA_PATH]: pki.ca.crt },
    lifetimeMs: hoursMs(24),
    ...more,
  };
  await trustd.configure(settings);
  const connect = (ca = pki.ca.crt) => {
    const transport = tlsTransport({ host: "127.0.0.1", port: trustd.port!, ca });
    return { ...createClient(SecurityService, transport), [Symbol.dispose]: transport.close };
  };
  const client = connect();
  return {
    pki,
    time,
    lines,
    exchange,
    trustd,
    settings,
    connect,
    client,
    async [Symbol.asyncDispose]() {
      client[Symbol.dispose]();
      await trustd.close();
      await folder[Symbol.asyncDispose]();
    },
  };
}

const withToken = (token = TOKEN) => ({ headers: { token } });

async function csrOf(
  names: Sans = sans(["10.5.0.9", "worker-1", "127.0.0.1"]),
  subject: Subject = { commonName: "worker-1" },
): Promise<Uint8Array> {
  const key = await createKey("ecdsa-p256");
  return new TextEncoder().encode(await createCsr({ key, subject, sans: names }));
}

async function refusal(call: Promise<unknown>, code: Code): Promise<string> {
  const error = await call.then(() => assert.fail("the call succeeded"), (error) => error);
  assert.ok(error instanceof ConnectError, String(error));
  assert.equal(Code[error.code], Code[code], error.message);
  return error.rawMessage;
}

Deno.test("trustd signs a server certificate with the machine CA, valid for one day", async () => {
  await using fixture = await startTrustd();
  const { ca, crt } = await fixture.client.certificate({ csr: await csrOf() }, withToken());
  const pem = new TextDecoder().decode(crt);
  assert.equal(new TextDecoder().decode(ca), fixture.pki.ca.crt);
  const now = new Date();
  await verifyCertificate({
    crt: pem,
    ca: fixture.pki.ca.crt,
    now,
    usage: "serverAuth",
    host: "10.5.0.9",
  });
  const info = inspectCertificate(pem);
  assert.deepEqual(info.usages, ["serverAuth"]);
  assert.ok(!isForClients(Uint8Array.fromBase64(pem.replace(/-----.*-----|\s/g, ""))));
  assert.deepEqual(info.subject, { commonName: "worker-1" });
  assert.ok(Math.abs(info.notAfter.getTime() - now.getTime() - hoursMs(24)) < 60_000);
});

Deno.test("trustd refuses callers without the right token and says which one is needed", async () => {
  await using fixture = await startTrustd();
  const csr = await csrOf();
  for (const options of [undefined, withToken("abcdef.0123456789abcdee"), withToken("")]) {
    const reason = await refusal(
      fixture.client.certificate({ csr }, options),
      Code.Unauthenticated,
    );
    assert.match(reason, /token/);
  }
  await refusal(fixture.client.readFile({ path: KUBERNETES_CA_PATH }), Code.Unauthenticated);
  await refusal(fixture.client.writeFile({ path: KUBERNETES_CA_PATH }), Code.Unauthenticated);
  assert.ok(
    fixture.lines.some((line) => /refused 127\.0\.0\.1: .*machine\.token/.test(line)),
    `${fixture.lines}`,
  );
  assert.ok(!fixture.lines.some((line) => line.includes(TOKEN)));
});

Deno.test("trustd reports every wrong token, logs only the first ones, and admits the right one", async () => {
  await using fixture = await startTrustd();
  const csr = await csrOf();
  const guess = () => fixture.client.certificate({ csr }, withToken("guess"));
  const logged = () => fixture.lines.filter((line) => line.includes("does not match")).length;
  for (let i = 0; i < 8; i++) await refusal(guess(), Code.Unauthenticated);
  assert.equal(logged(), 5);
  await fixture.client.certificate({ csr }, withToken());
  fixture.time.offsetMs += 60_000;
  await refusal(guess(), Code.Unauthenticated);
  assert.equal(logged(), 6);
});

Deno.test("AccessControl limits wrong tokens from all addresses of an IPv6 network together", () => {
  const access = new AccessControl({ token: () => TOKEN, nowMs: () => 0 });
  const refusals = Array.from({ length: 6 }, (_, i) => access.refusal(`fd00::${i}`, "guess"));
  assert.deepEqual(refusals.map((one) => one?.isOverLimit), [...Array(5).fill(false), true]);
  assert.equal(access.refusal("fd00::7", TOKEN), undefined);
});

Deno.test("AccessControl admits other networks while one IPv6 network exceeds its rate limit", () => {
  const access = new AccessControl({ token: () => TOKEN, nowMs: () => 0 });
  for (let i = 0; i < 1_000; i++) access.refusal(`fd00::${i.toString(16)}`, TOKEN);
  assert.equal(access.refusal("fd00::ffff", TOKEN)?.code, Code.ResourceExhausted);
  assert.equal(access.refusal("fd00:0:0:1::1", TOKEN), undefined);
  assert.equal(access.refusal("10.0.0.1", TOKEN), undefined);
});

Deno.test("trustd limits the number of requests from one address", async () => {
  await using fixture = await startTrustd();
  for (let i = 0; i < 20; i++) {
    await fixture.client.readFile({ path: KUBERNETES_CA_PATH }, withToken());
  }
  await refusal(
    fixture.client.readFile({ path: KUBERNETES_CA_PATH }, withToken()),
    Code.ResourceExhausted,
  );
});

Deno.test("trustd refuses requests that name an organization", async () => {
  await using fixture = await startTrustd();
  const names = sans(["10.5.0.9"]);
  for (const organization of ["os:admin", "system:masters", "talos"]) {
    const csr = await csrOf(names, { commonName: "x", organization: [organization] });
    const reason = await refusal(
      fixture.client.certificate({ csr }, withToken()),
      Code.PermissionDenied,
    );
    assert.match(reason, new RegExp(`"${organization}"`));
  }
});

Deno.test("trustd leaves names of control planes and services out of certificates", async () => {
  await using fixture = await startTrustd();
  const reserved = ["10.5.0.2", "cluster.test", "10.96.0.1", "kubernetes.default.svc"];
  const csr = await csrOf(sans(["10.5.0.9", "127.0.0.1", ...reserved]));
  const { crt } = await fixture.client.certificate({ csr }, withToken());
  const info = inspectCertificate(new TextDecoder().decode(crt));
  assert.deepEqual(info.sans, { ips: ["10.5.0.9", "127.0.0.1"], dns: [] });
  const only = await csrOf(sans(["10.5.0.2", "master-1"]));
  await refusal(fixture.client.certificate({ csr: only }, withToken()), Code.PermissionDenied);
});

Deno.test("trustd refuses invalid requests, wildcards and requests without names", async () => {
  await using fixture = await startTrustd();
  const csrs = [
    new TextEncoder().encode("no request"),
    new Uint8Array(1_000),
    await csrOf({ ips: [], dns: [] }),
    await csrOf({ ips: [], dns: ["*.example.com"] }),
    await csrOf({ ips: [], dns: Array.from({ length: 65 }, (_, i) => `n${i}`) }),
  ];
  for (const csr of csrs) {
    await refusal(fixture.client.certificate({ csr }, withToken()), Code.InvalidArgument);
  }
});

Deno.test("trustd stores public files at known paths and reads no others", async () => {
  await using fixture = await startTrustd();
  const path = `${fixture.exchange}/node-a.crt`;
  const data = new TextEncoder().encode(fixture.pki.ca.crt);
  await refusal(fixture.client.readFile({ path }, withToken()), Code.NotFound);
  await fixture.client.writeFile({ path, data, perm: 0o777 }, withToken());
  assert.deepEqual((await fixture.client.readFile({ path }, withToken())).data, data);
  assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  assert.deepEqual(
    (await fixture.client.readFile({ path: KUBERNETES_CA_PATH }, withToken())).data,
    data,
  );
  for (
    const denied of [
      "/etc/passwd",
      `${fixture.exchange}/../node-a.crt`,
      `${fixture.exchange}/a/b.crt`,
      `${fixture.exchange}/.a.crt`,
      `${fixture.exchange}/a.sh`,
      "toString",
      "",
    ]
  ) {
    await refusal(fixture.client.readFile({ path: denied }, withToken()), Code.PermissionDenied);
    await refusal(
      fixture.client.writeFile({ path: denied, data }, withToken()),
      Code.PermissionDenied,
    );
  }
  await refusal(
    fixture.client.writeFile({ path: KUBERNETES_CA_PATH, data }, withToken()),
    Code.PermissionDenied,
  );
});

Deno.test("trustd refuses to store private keys, large files and anything that is not PEM", async () => {
  await using fixture = await startTrustd();
  const path = `${fixture.exchange}/node-a.pem`;
  for (const text of [fixture.pki.ca.key, "#!/bin/sh\n", fixture.pki.ca.crt.repeat(200)]) {
    const data = new TextEncoder().encode(text);
    await refusal(fixture.client.writeFile({ path, data }, withToken()), Code.InvalidArgument);
  }
});

Deno.test("Trustd.configure() replaces the token and the certificate without a restart", async () => {
  await using fixture = await startTrustd();
  await fixture.trustd.configure({ ...fixture.settings, token: "other" });
  const csr = await csrOf();
  await refusal(fixture.client.certificate({ csr }, withToken()), Code.Unauthenticated);
  await fixture.client.certificate({ csr }, withToken("other"));
  const pki = await TestPki.create();
  await fixture.trustd.configure({ ...fixture.settings, certificate: await certificateOf(pki) });
  using oldCaClient = fixture.connect();
  await refusal(oldCaClient.certificate({ csr }, withToken()), Code.Unavailable);
  using newCaClient = fixture.connect(pki.ca.crt);
  await newCaClient.certificate({ csr }, withToken());
});

Deno.test("trustd presents a certificate that a client with another cluster's CA rejects", async () => {
  await using fixture = await startTrustd();
  using foreignClient = fixture.connect((await TestPki.create()).ca.crt);
  const reason = await refusal(
    foreignClient.readFile({ path: KUBERNETES_CA_PATH }, withToken()),
    Code.Unavailable,
  );
  assert.match(reason, /certificate|self-signed|issuer/i);
});
