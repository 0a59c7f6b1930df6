import assert from "node:assert/strict";
import type { Clock } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  createCa,
  hoursMs,
  inspectCertificate,
  issueLeaf,
  type PemPair,
  sans,
  signerOf,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { testVolume } from "../config/testing.ts";
import { testConfig } from "../testing.ts";
import { identityInputs } from "./names.ts";
import { type SignedIdentity, TokenError } from "./ask_trustd.ts";
import {
  ApiIdentity,
  type AskTrustd,
  type IdentityInputs,
  SavedCertificate,
} from "./certificate.ts";

/** Returns the current API certificate. */
function certOf({ current }: ApiIdentity): string {
  const settings = current.value;
  assert.ok(settings?.mode === "node");
  return settings.identity.cert;
}

const START = Date.UTC(2026, 0, 1);

/** A STATE volume in memory. */
function memoryStore() {
  let saved: SignedIdentity | undefined;
  return {
    read: () => saved ? Promise.resolve(saved) : Promise.reject(new Error("no such file")),
    save: (identity: SignedIdentity) => Promise.resolve(void (saved = identity)),
  };
}

async function setup(saved = memoryStore()): Promise<{
  identity: ApiIdentity;
  inputs: { value: IdentityInputs | undefined };
  time: { ms: number };
  responses: AskTrustd[];
  lines: string[];
}> {
  const ca = await createCa({
    kind: "ed25519",
    subject: { organization: ["talos"] },
    now: new Date(START - hoursMs(24)),
  });
  const inputs: { value: IdentityInputs | undefined } = {
    value: {
      ca: ca.crt,
      signer: { kind: "self", key: ca.key },
      names: ["127.0.0.1", "node-a"],
    },
  };
  const time = { ms: START };
  const clock: Clock = {
    now: () => time.ms,
    monotonic: () => time.ms,
    sleep: () => new Promise((resolve) => setTimeout(resolve, 1)),
  };
  const responses: AskTrustd[] = [];
  const lines: string[] = [];
  const noResponse = () => Promise.reject(new Error("no response"));
  const identity = new ApiIdentity({
    inputs: () => inputs.value,
    clock,
    lifetimeMs: hoursMs(24),
    askTrustd: (request, signal) => (responses.shift() ?? noResponse)(request, signal),
    saved,
    log: (line) => void lines.push(line),
  });
  return { identity, inputs, time, responses, lines };
}

function signing(ca: PemPair, time: { readonly ms: number }): AskTrustd {
  return async ({ names }) => ({
    ...await issueLeaf({
      ca,
      kind: "ecdsa-p256",
      usages: ["serverAuth"],
      sans: sans(names),
      now: new Date(time.ms),
      lifetimeMs: hoursMs(2),
    }),
    ca: ca.crt,
  });
}

async function waitUntil(test: () => boolean): Promise<void> {
  while (!test()) await new Promise((resolve) => setTimeout(resolve, 1));
}

Deno.test("ApiIdentity issues a certificate of the machine CA with the names of the node", async () => {
  const { identity, inputs } = await setup();
  await identity.refresh();
  const cert = certOf(identity);
  const info = inspectCertificate(cert);
  assert.deepEqual(info.sans.ips, ["127.0.0.1"]);
  assert.deepEqual(info.sans.dns, ["node-a"]);
  await verifyCertificate({
    crt: cert,
    ca: inputs.value!.ca,
    now: new Date(START),
    usage: "serverAuth",
  });
  assert.match(identity.fingerprint ?? "", /^[A-Za-z0-9+/=]{44}$/);
});

Deno.test("ApiIdentity has no certificate while the machine has no configuration", async () => {
  const { identity, inputs } = await setup();
  inputs.value = undefined;
  await identity.refresh();
  assert.equal(identity.current.value, undefined);
});

Deno.test("ApiIdentity keeps its certificate until half of its lifetime", async () => {
  const { identity, time } = await setup();
  await identity.refresh();
  const first = certOf(identity);
  time.ms = START + hoursMs(11);
  await identity.refresh();
  assert.equal(certOf(identity), first);
  time.ms = START + hoursMs(12) + 1000;
  await identity.refresh();
  assert.notEqual(certOf(identity), first);
});

Deno.test("ApiIdentity renews the certificate for a new address, and when the clock is set back", async () => {
  const { identity, inputs, time } = await setup();
  await identity.refresh();
  const first = certOf(identity);
  inputs.value = { ...inputs.value!, names: ["127.0.0.1", "node-a", "10.0.2.15"] };
  await identity.refresh();
  const second = certOf(identity);
  assert.notEqual(second, first);
  time.ms = START - hoursMs(20);
  await identity.refresh();
  assert.notEqual(certOf(identity), second);
});

Deno.test("ApiIdentity has no certificate while the clock is outside the validity period of the CA", async () => {
  const { identity, time, lines } = await setup();
  time.ms = START - hoursMs(24 * 365 * 10);
  await identity.refresh();
  await identity.refresh();
  assert.equal(identity.current.value, undefined);
  assert.equal(lines.length, 1);
  assert.match(lines[0]!, /no API certificate yet, trying again: .* the CA is valid only from /);
  time.ms = START;
  await identity.refresh();
  assert.notEqual(certOf(identity), "");
  assert.equal(identity.fault, undefined);
});

Deno.test("ApiIdentity fails if the key does not match the CA", async () => {
  const { identity, inputs } = await setup();
  const other = await createCa({ kind: "ed25519", subject: {}, now: new Date(START) });
  inputs.value = { ...inputs.value!, signer: { kind: "self", key: other.key } };
  await assert.rejects(identity.refresh(), {
    message: 'Cannot sign with "O=talos": the key does not match the certificate',
  });
  await identity.update(new AbortController().signal);
  assert.equal(identity.problem?.code, "certificate.notIssued");
});

Deno.test("ApiIdentity uses a self-signed certificate until there is a configuration", async () => {
  const { identity, inputs } = await setup();
  const configured = inputs.value;
  inputs.value = undefined;
  await identity.openMaintenance();
  await identity.refresh();
  assert.ok(identity.inMaintenance);
  const settings = identity.current.value;
  assert.ok(settings?.mode === "maintenance");
  const info = inspectCertificate(settings.identity.cert);
  assert.equal(info.fingerprint, identity.fingerprint);
  inputs.value = configured;
  await identity.refresh();
  assert.ok(!identity.inMaintenance);
  assert.notEqual(identity.fingerprint, info.fingerprint);
  identity.closeMaintenance();
  assert.notEqual(certOf(identity), "");
});

Deno.test("ApiIdentity ends maintenance mode also if the node cannot issue its certificate", async () => {
  const { identity, inputs } = await setup();
  inputs.value = undefined;
  await identity.openMaintenance();
  identity.closeMaintenance();
  assert.deepEqual(identity.current.value, { mode: "closed" });
  assert.equal(identity.fingerprint, undefined);
});

Deno.test("identityInputs() omits the name of a machine without a host name", async () => {
  const { config } = await testConfig();
  const inputs = identityInputs(config, { hostname: "(none)", addresses: ["10.0.2.15"] });
  assert.deepEqual(inputs?.names, ["127.0.0.1", "::1", "localhost", "10.0.2.15"]);
});

Deno.test("identityInputs() does not count machine.certSANs as hosts of the machine", async () => {
  const { config } = await testConfig("join", { additionalSans: ["10.0.2.15", "10.0.2.16"] });
  const inputs = identityInputs(config, { hostname: "a", addresses: ["10.0.2.15"] });
  assert.ok(inputs?.names.includes("10.0.2.16"));
  assert.deepEqual(inputs?.hosts, ["127.0.0.1", "::1", "localhost", "a", "10.0.2.15"]);
});

Deno.test("ApiIdentity on a worker requests the certificate from a control plane, and renews it at half of its lifetime", async () => {
  const { identity, inputs, time, responses, lines } = await setup();
  const ca: PemPair = {
    crt: inputs.value!.ca,
    key: (inputs.value!.signer as { key: string }).key,
  };
  inputs.value = { ...inputs.value!, signer: { kind: "trustd", token: "t" } };
  await identity.refresh();
  assert.equal(identity.current.value, undefined, "refresh() does not wait for trustd");
  const sign = signing(ca, time);
  const over = new AbortController();
  const keeping = identity.keep(over.signal);
  await waitUntil(() => identity.fault !== undefined);
  assert.equal(identity.fault, "no response");
  await waitUntil(() => lines.length > 0);
  responses.push(sign);
  await waitUntil(() => identity.current.value !== undefined);
  await waitUntil(() => identity.fault === undefined);
  assert.equal(lines.filter((line) => line.includes("no response")).length, 1, "logged once");
  const first = certOf(identity);
  assert.deepEqual(inspectCertificate(first).sans, { ips: ["127.0.0.1"], dns: ["node-a"] });
  time.ms += hoursMs(1) + 1_000;
  await waitUntil(() => identity.fault !== undefined);
  assert.equal(certOf(identity), first, "the certificate is kept while trustd does not respond");
  assert.equal(lines.at(-1), "API certificate not renewed, trying again: no response");
  responses.push(sign);
  await waitUntil(() => certOf(identity) !== first);
  over.abort();
  await keeping;
});

Deno.test("ApiIdentity on a worker uses the certificate from before a reboot until it gets a new one", async () => {
  const state = memoryStore();
  const before = await setup(state);
  const { ca: crt, signer } = before.inputs.value!;
  const ca: PemPair = { crt, key: (signer as { key: string }).key };
  const worker = { ca: crt, signer: { kind: "trustd", token: "t" }, names: ["node-a"] } as const;
  const run = async (
    { identity, inputs }: Awaited<ReturnType<typeof setup>>,
    until: () => boolean,
  ) => {
    inputs.value = worker;
    const over = new AbortController();
    const keeping = identity.keep(over.signal);
    await waitUntil(until);
    over.abort();
    await keeping;
  };
  before.responses.push(signing(ca, before.time));
  await run(before, () => before.identity.current.value !== undefined);
  const after = await setup(state);
  await run(after, () => after.identity.fault !== undefined);
  assert.equal(certOf(after.identity), certOf(before.identity));
  assert.match(after.lines.at(-1)!, /^API certificate not renewed, trying again: no response/);
  after.responses.push(signing(ca, after.time));
  await run(after, () => after.identity.fault === undefined);
  assert.notEqual(certOf(after.identity), certOf(before.identity));
  const late = await setup(state);
  late.time.ms += hoursMs(3);
  await run(late, () => late.identity.fault !== undefined);
  assert.equal(late.identity.current.value, undefined, "it has expired");
});

Deno.test("SavedCertificate is readable only for its owner, and needs STATE", async () => {
  await using directory = await tempDir();
  let available = false;
  const saved = new SavedCertificate(testVolume(directory.path, () => available));
  const identity = { ca: "a", crt: "b", key: "c" };
  await saved.save(identity);
  await assert.rejects(saved.read());
  available = true;
  await saved.save(identity);
  assert.deepEqual(await saved.read(), identity);
  const [file] = await Array.fromAsync(Deno.readDir(directory.path));
  assert.equal((await Deno.stat(`${directory.path}/${file!.name}`)).mode! & 0o777, 0o600);
});

Deno.test("ApiIdentity on a worker soon replaces a certificate that a previous CA has signed", async () => {
  const { identity, inputs, time, responses } = await setup();
  const { ca: crt, signer } = inputs.value!;
  const former: PemPair = { crt, key: (signer as { key: string }).key };
  const subject = { organization: ["talos"] };
  const next = await createCa({ kind: "ed25519", subject, now: new Date(START - hoursMs(24)) });
  const ca = next.crt + former.crt;
  inputs.value = { ...inputs.value!, ca, signer: { kind: "trustd", token: "t" } };
  responses.push(signing(former, time), signing(next, time));
  const over = new AbortController();
  const keeping = identity.keep(over.signal);
  await waitUntil(() => identity.current.value !== undefined);
  const first = certOf(identity);
  assert.equal(await signerOf(first, ca), inspectCertificate(former.crt).fingerprint);
  time.ms += 60_000;
  await waitUntil(() => certOf(identity) !== first);
  assert.equal(await signerOf(certOf(identity), ca), inspectCertificate(next.crt).fingerprint);
  over.abort();
  await keeping;
});

Deno.test("ApiIdentity.tokenFault() reports a new token only if the control planes refuse it twice", async () => {
  const { identity, inputs, time, responses } = await setup();
  const { ca: crt, signer } = inputs.value!;
  const sign = signing({ crt, key: (signer as { key: string }).key }, time);
  const refuse: AskTrustd = ({ token }) => Promise.reject(new TokenError(`${token} is refused`));
  assert.equal(await identity.tokenFault("new"), undefined, "control planes need no token");
  inputs.value = { ...inputs.value!, signer: { kind: "trustd", token: "t" } };
  responses.push(refuse, refuse);
  assert.match(
    await identity.tokenFault("new") ?? "",
    /on the control plane nodes first \(new is refused/,
  );
  // At the first attempt, trustd still expects the previous token.
  responses.push(refuse, sign);
  assert.equal(await identity.tokenFault("new"), undefined);
  assert.equal(await identity.tokenFault("new"), undefined, "no control plane responds");
  responses.push(refuse, refuse);
  assert.equal(await identity.tokenFault("t"), undefined, "the token is unchanged");
});
