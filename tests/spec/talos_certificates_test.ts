// @isolated The Talos double uses node:http2.
/** The API certificates of our nodes in a cluster with Talos control planes. */
import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { fromBinary } from "@bufbuild/protobuf";
import { systemClock } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS, frameOf, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient, TestPki } from "$lib/grpc/testing.ts";
import { createCa, hoursMs, inspectCertificate, type PemPair } from "$lib/pki/mod.ts";
import { MachineService, VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { startApid } from "../../cmd/apid/server.ts";
import { backendsAt, plain } from "../../cmd/apid/testing.ts";
import { askTrustd, type TrustdAddress } from "../../cmd/machined/identity/ask_trustd.ts";
import { ApiIdentity, type Signer } from "../../cmd/machined/identity/certificate.ts";
import { startTalosApid, startTalosTrustd, TALOS_VERSION } from "../support/talos_doubles.ts";

const TOKEN = "t0ken0.s3cr3t";
const OURS = "127.0.0.1";
const TALOS = "127.0.0.2";
const { signal } = new AbortController();

function identityOf(ca: string, signer: Signer, endpoints: readonly TrustdAddress[] = []) {
  return new ApiIdentity({
    inputs: () => ({ ca, signer, names: [OURS, "ours"] }),
    clock: systemClock,
    lifetimeMs: hoursMs(24),
    askTrustd: (request) =>
      askTrustd({ ...request, clusterCa: "", endpoints, now: () => new Date() }, signal),
    saved: { read: () => Promise.reject(new Error("no file")), save: () => Promise.resolve() },
    log: () => {},
  });
}

async function joinedWorker(ca: string, endpoint: TrustdAddress, token = TOKEN) {
  const worker = identityOf(ca, { kind: "trustd", token }, [endpoint]);
  await worker.update(signal);
  return worker;
}

function certificatesOf({ current: { value }, fault }: ApiIdentity) {
  assert.ok(value?.mode === "node", fault);
  return value.identity;
}

function talosTrustd(ca: PemPair, aheadMs = 0) {
  return startTalosTrustd({ ca, address: TALOS, token: TOKEN, aheadMs });
}

/** Runs our apid with these certificates, and returns the result of one `Version` call. */
async function callVersion(
  node: ApiIdentity,
  client: Awaited<ReturnType<TestPki["client"]>>,
  { headers = {}, nodePort = 0 } = {},
): Promise<string | undefined> {
  await using folder = await tempDir();
  await using stack = new AsyncDisposableStack();
  const socket = `${folder.path}/machined.sock`;
  const backend = await serveUnix(socket, (router) => router.service(MachineService, plain(OURS)));
  stack.defer(() => backend.close());
  const apid = await startApid({
    host: OURS,
    port: 0,
    socket: `${folder.path}/apid.sock`,
    backends: backendsAt(socket),
    nodePort: () => nodePort,
    identity: certificatesOf(node),
    log: () => {},
  });
  stack.defer(() => apid.close());
  await using raw = await RawClient.connect({ host: OURS, port: apid.port, identity: client });
  const path = "/machine.MachineService/Version";
  const { messages: [reply], status } = await raw.call(path, frameOf(new Uint8Array()), headers);
  if (!reply) return status?.message;
  const [message] = fromBinary(VersionResponseSchema, reply).messages;
  return message?.metadata?.error || message?.version?.tag;
}

Deno.test("a worker serves calls that Talos forwards, with a certificate from Talos' trustd", async () => {
  const pki = await TestPki.create();
  await using trustd = await talosTrustd(pki.ca);
  const worker = await joinedWorker(pki.ca.crt, trustd.endpoint);
  const talos = await pki.client(0, hoursMs(24), ["os:impersonator"]);
  const forwarded = (roles: string[]) => ({ headers: { proxyfrom: TALOS, "talos-role": roles } });
  assert.equal(await callVersion(worker, talos, forwarded(["os:etcd:backup", "os:reader"])), OURS);
  assert.match(await callVersion(worker, talos, forwarded(["os:etcd:backup"])) ?? "", /requires/);
  assert.deepEqual(trustd.requests, ["ec", "ed25519"]);
});

Deno.test("a worker keeps its ECDSA key if any control plane signs it", async () => {
  const { ca } = await TestPki.create();
  const now = new Date(Date.now() - hoursMs(24));
  const ecdsaCa = await createCa({ kind: "ecdsa-p256", subject: { commonName: "new" }, now });
  await using refusing = await talosTrustd(ca);
  await using signing = await talosTrustd(ecdsaCa);
  const endpoints = [refusing.endpoint, signing.endpoint];
  const worker = identityOf(ca.crt + ecdsaCa.crt, { kind: "trustd", token: TOKEN }, endpoints);
  await worker.update(signal);
  assert.equal(new X509Certificate(certificatesOf(worker).cert).publicKey.asymmetricKeyType, "ec");
  assert.deepEqual(refusing.requests, ["ec"]);
});

Deno.test("a worker gets a certificate if Talos signs with a CA from machine.acceptedCAs", async () => {
  const { ca } = await TestPki.create();
  const now = new Date();
  const nextCa = await createCa({ kind: "ecdsa-p256", subject: { commonName: "new" }, now });
  await using trustd = await talosTrustd(ca);
  certificatesOf(await joinedWorker(nextCa.crt + ca.crt, trustd.endpoint));
});

Deno.test("a worker reports that Talos rejects its token", async () => {
  const { ca } = await TestPki.create();
  await using trustd = await talosTrustd(ca);
  const worker = await joinedWorker(ca.crt, trustd.endpoint, "wrong");
  assert.equal(worker.problem?.code, "trustd.tokenRejected");
});

Deno.test("a worker accepts and keeps a certificate from a Talos clock that is a minute ahead", async () => {
  const { ca } = await TestPki.create();
  await using trustd = await talosTrustd(ca, 60_000);
  const worker = await joinedWorker(ca.crt, trustd.endpoint);
  const { cert } = certificatesOf(worker);
  await worker.update(signal);
  assert.equal(certificatesOf(worker).cert, cert);
});

Deno.test("a worker blames the clocks if Talos' clock is an hour ahead", async () => {
  const { ca } = await TestPki.create();
  await using trustd = await talosTrustd(ca, hoursMs(1));
  const worker = await joinedWorker(ca.crt, trustd.endpoint);
  assert.equal(worker.problem?.code, "time.wrongClock");
});

Deno.test("a control plane forwards calls with all of the client's roles to a Talos node", async () => {
  const pki = await TestPki.create();
  await using talos = await startTalosApid({ ca: pki.ca, address: TALOS }, 0);
  const controlPlane = identityOf(pki.ca.crt, { kind: "self", key: pki.ca.key });
  await controlPlane.refresh();
  const roles = ["os:etcd:backup", "os:reader"];
  const client = await pki.client(0, hoursMs(1), roles);
  for (const headers of [{ nodes: TALOS }, { node: TALOS }]) {
    const version = await callVersion(controlPlane, client, { headers, nodePort: talos.port });
    assert.equal(version, TALOS_VERSION);
    assert.deepEqual(talos.calls.pop()?.roles.toSorted(), roles);
  }
  // Older clients and nodes recognize a control plane by this server certificate.
  const { subject, usages } = inspectCertificate(certificatesOf(controlPlane).cert);
  assert.deepEqual(subject.organization, CONTROL_PLANE_ORGANIZATIONS);
  assert.deepEqual(usages, ["serverAuth", "clientAuth"]);
});
