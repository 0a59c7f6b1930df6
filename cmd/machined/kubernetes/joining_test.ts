import assert from "node:assert/strict";
import { createCa, hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { testConfig } from "../controllers_testing.ts";
import {
  checkBootstrapCredentials,
  diskWarning,
  ignoreBriefErrors,
  repeatSlowly,
  withFlag,
} from "./kubelet.ts";

const TOKEN = "abcdef.0123456789abcdef";

function makeCa(): Promise<PemPair> {
  const subject = { organization: ["kubernetes"] };
  return createCa({ kind: "ecdsa-p256", subject, now: new Date() });
}

/** A fake API server that accepts one token. */
async function apiServer(
  ca: PemPair,
  { now = new Date(), name = "127.0.0.1" } = {},
): Promise<{ endpoint: string } & AsyncDisposable> {
  const lifetimeMs = hoursMs(1);
  const leaf = { ca, sans: sans([name]), now, lifetimeMs };
  const { crt, key } = await issueServerLeaf(leaf);
  const server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: crt, key: tlsKey(key), onListen: () => {} },
    ({ headers }) => {
      const known = headers.get("authorization") === `Bearer ${TOKEN}`;
      return new Response("{}", { status: known ? 200 : 401 });
    },
  );
  return {
    endpoint: `https://127.0.0.1:${server.addr.port}`,
    [Symbol.asyncDispose]: () => server.shutdown(),
  };
}

function check(endpoint: string, ca: PemPair, token = TOKEN): Promise<void> {
  return checkBootstrapCredentials({ endpoint, ca: ca.crt, token });
}

Deno.test("checkBootstrapCredentials() succeeds if the API server accepts the token", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  await check(server.endpoint, ca);
});

Deno.test("checkBootstrapCredentials() reports cluster.token if the API server rejects it", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  await assert.rejects(check(server.endpoint, ca, "abcdef.ffffffffffffffff"), {
    message: `The API server at "${server.endpoint}" does not know cluster.token: it has to be ` +
      "that of the control plane's configuration",
  });
});

Deno.test("checkBootstrapCredentials() reports cluster.ca if another CA has signed the certificate", async () => {
  await using server = await apiServer(await makeCa());
  await assert.rejects(check(server.endpoint, await makeCa()), /certificate.*: cluster\.ca and /);
});

Deno.test("checkBootstrapCredentials() reports the clock if the certificate is expired, always in the same words", async () => {
  const now = new Date(Date.now() - hoursMs(100));
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["k"] }, now });
  await using server = await apiServer(ca, { now });
  const reason = () => check(server.endpoint, ca).then(() => "", (error: Error) => error.message);
  const first = await reason();
  assert.match(
    first,
    /certificate expired: it is not valid after 20\S+Z, .* 20[\d-]{8}; check the clock$/,
  );
  await new Promise((resolve) => setTimeout(resolve, 1_100));
  assert.equal(await reason(), first);
});

Deno.test("checkBootstrapCredentials() reports certSANs if the certificate lacks the endpoint", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca, { name: "10.5.0.1" });
  await assert.rejects(
    check(server.endpoint, ca),
    /certificate .*; add .* to cluster\.apiServer\.certSANs/,
  );
});

Deno.test("checkBootstrapCredentials() reports the endpoint if no API server responds", async () => {
  await assert.rejects(check("https://127.0.0.1:1", await makeCa()), {
    name: "UnreachableError",
    message:
      /^Cannot reach "https:\/\/127\.0\.0\.1:1": .* check .*cluster\.controlPlane\.endpoint is correct$/,
  });
});

Deno.test("withFlag() names the configured flag that the error of the kubelet mentions", async () => {
  const { config } = await testConfig();
  const kubelet = { ...config.machine.kubelet, extraArgs: { "node-ip": "10.9.0.1" } };
  const machine = { ...config.machine, kubelet } as typeof config.machine;
  const error = new Error('container kubelet exited with code 1: bad --node-ip "10.9.0.1"');
  assert.deepEqual(
    withFlag(error, { machine }),
    new Error(`${error.message}; correct "node-ip" in machine.kubelet.extraArgs`, { cause: error }),
  );
  assert.equal(withFlag(error, config), error);
});

Deno.test("repeatSlowly() returns the last result while an attempt runs, and pauses after it", async () => {
  let now = 0;
  const attempts: PromiseWithResolvers<void>[] = [];
  const repeat = repeatSlowly(100, () => now);
  const run = () =>
    repeat(() => {
      const attempt = Promise.withResolvers<void>();
      attempts.push(attempt);
      return attempt.promise;
    });
  await run();
  now = 1_000;
  await run();
  assert.equal(attempts.length, 1);
  attempts[0]?.reject(new Error("refused"));
  await assert.rejects(attempts[0]!.promise);
  now = 1_099;
  await assert.rejects(run(), { message: "refused" });
  assert.equal(attempts.length, 1);
  now = 1_100;
  await assert.rejects(run(), { message: "refused" });
  attempts[1]?.resolve();
  await attempts[1]?.promise;
  await run();
});

Deno.test("ignoreBriefErrors() reports only lasting errors, and restarts its timer after a success", async () => {
  let now = 0;
  const run = ignoreBriefErrors(100, () => now);
  const fail = () => run(() => Promise.reject(new Error("refused")));
  await fail();
  now = 99;
  await fail();
  await run(() => Promise.resolve());
  now = 150;
  await fail();
  now = 250;
  await assert.rejects(fail(), { message: "refused" });
});

Deno.test("diskWarning() reports a directory on /var that cannot be opened", async () => {
  const directory = await Deno.makeTempDir();
  try {
    const space = () => ({ availableBytes: 1, sizeBytes: 1 });
    assert.equal(await diskWarning(directory, space), undefined);
  } finally {
    await Deno.remove(directory);
  }
  assert.match(await diskWarning(directory) ?? "", /cannot be used: .*; reboot the machine/);
});

Deno.test("diskWarning() reports that /var is almost full", async () => {
  const warning = (availableBytes: number) =>
    diskWarning("/tmp", () => ({ availableBytes, sizeBytes: 100 }));
  assert.equal(await warning(5), undefined);
  assert.match(await warning(4) ?? "", /^\/var is almost full, .* "talosctl usage \/var"/);
});
