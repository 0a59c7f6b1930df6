import assert from "node:assert/strict";
import { createCa, hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { testConfig } from "../testing.ts";
import { SecureHttp } from "$lib/secure_http/mod.ts";
import { joiningProblems } from "./joining.ts";
import { withFlag } from "./kubelet/service.ts";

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

async function check(url: string, ca: PemPair, token = TOKEN): Promise<string> {
  using http = new SecureHttp({ url, ca: ca.crt });
  const problems = await joiningProblems(http, { name: "a", token }, AbortSignal.timeout(60_000));
  return problems.map(({ code }) => code).join();
}

Deno.test("joiningProblems() tells a rejected token from a missing approval", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca);
  assert.equal(await check(server.endpoint, ca), "kubelet.notApproved");
  assert.equal(
    await check(server.endpoint, ca, "abcdef.ffffffffffffffff"),
    "kubelet.tokenRejected",
  );
});

Deno.test("joiningProblems() reports a certificate of another CA", async () => {
  await using server = await apiServer(await makeCa());
  assert.equal(await check(server.endpoint, await makeCa()), "endpoint.untrusted");
});

Deno.test("joiningProblems() reports the clock if the certificate is expired or not valid yet", async () => {
  const subject = { organization: ["k"] };
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject,
    now: new Date(Date.now() - hoursMs(100)),
  });
  for (const hours of [-100, 100]) {
    await using server = await apiServer(ca, { now: new Date(Date.now() + hoursMs(hours)) });
    assert.equal(await check(server.endpoint, ca), "time.wrongClock");
  }
});

Deno.test("joiningProblems() reports a certificate that lacks the endpoint", async () => {
  const ca = await makeCa();
  await using server = await apiServer(ca, { name: "10.5.0.1" });
  assert.equal(await check(server.endpoint, ca), "endpoint.wrongName");
});

Deno.test("joiningProblems() reports an endpoint at which nothing listens", async () => {
  assert.equal(await check("https://127.0.0.1:1", await makeCa()), "endpoint.unreachable");
});

Deno.test("withFlag() names the configured flag that the error of the kubelet mentions", async () => {
  const { config } = await testConfig();
  const kubelet = { ...config.machine.kubelet, extraArgs: { "node-ip": "10.9.0.1" } };
  const machine = { ...config.machine, kubelet } as typeof config.machine;
  const error = new Error('container kubelet exited with code 1: bad --node-ip "10.9.0.1"');
  assert.equal(
    (withFlag(error, { machine }) as Error).message,
    `${error.message}; correct "node-ip" in machine.kubelet.extraArgs`,
  );
  assert.equal(withFlag(error, config), error);
});
