// @isolated It changes the environment.
import assert from "node:assert/strict";
import { parseConfig } from "$lib/config/mod.ts";
import { proxyFor } from "$lib/http/proxy.ts";
import { publicCas } from "$lib/http/public_cas.ts";
import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { fetchText } from "../kubernetes/manifests/apply.ts";
import {
  clusterEnvironment,
  environmentSetting,
  outsideClient,
  outsideOptions,
  programEnvironment,
} from "./environment.ts";
import { settingsWorld } from "./testing.ts";

const TEXT = await Deno.readTextFile(
  new URL("../../../lib/config/testdata/valid/proxy.yaml", import.meta.url),
);
const PROXY = "http://10.8.0.3:3128";

function proxied(machine = "") {
  const { config } = parseConfig(TEXT.replace(/^machine:\n/m, `machine:\n${machine}`));
  assert.ok(config);
  return config;
}

Deno.test("programEnvironment() excludes loopback and the addresses of the cluster from the proxy", () => {
  const env = programEnvironment(proxied(`  network:
    interfaces:
      - { interface: eth0, cidr: 10.9.0.5/24, vlans: [{ vlanId: 7, cidr: 10.7.0.5/24 }] }
`));
  assert.equal(env["https_proxy"], PROXY);
  assert.equal(env["NO_PROXY"], env["no_proxy"]);
  const direct = [
    ...["https://127.0.0.1:6443", "https://[::1]", "http://localhost:8080"],
    ...["https://10.8.0.10:6443", "https://10.9.0.6", "https://10.7.0.1"],
    ...["https://10.96.0.1", "http://10.244.3.7:8080", "https://metrics.kube-system.svc"],
    ...["http://a.default.svc.cluster.local", "https://registry.lab.example"],
  ];
  for (const url of direct) assert.equal(proxyFor(new URL(url), env), undefined, url);
  for (const url of ["https://registry.k8s.io/v2/", "http://10.10.0.1"]) {
    assert.equal(proxyFor(new URL(url), env), PROXY, url);
  }
});

const LOGINS: readonly [given: string, used: string][] = [
  ["http://CORP\\alice:p@ss#1/%@proxy:3128/", "http://CORP%5Calice:p%40ss%231%2F%25@proxy:3128/"],
  ["alice:p%40ss@proxy:3128", "alice:p%40ss@proxy:3128"],
  ["proxy:3128", "proxy:3128"],
  ["http://proxy:3128\n", "http://proxy:3128"],
];
for (const [given, used] of LOGINS) {
  Deno.test(`programEnvironment() passes the proxy ${JSON.stringify(given)} as ${used}`, () => {
    const config = proxied();
    const env = { HTTPS_PROXY: given };
    const changed = { ...config, machine: { ...config.machine, env } };
    assert.equal(programEnvironment(changed).HTTPS_PROXY, used);
  });
}

Deno.test("programEnvironment() joins both spellings of no_proxy, also with spaces and brackets", () => {
  const config = proxied();
  const env = { http_proxy: PROXY, NO_PROXY: "a.example b.example", no_proxy: "[fd00::5],*.c" };
  const changed = { ...config, machine: { ...config.machine, env } };
  const exceptions = programEnvironment(changed).no_proxy ?? "";
  assert.match(exceptions, /^a\.example,b\.example,fd00::5,\*\.c,localhost,/);
});

Deno.test("programEnvironment() copies ALL_PROXY to https_proxy, and keeps an explicit http_proxy", () => {
  const config = proxied();
  const env = { ALL_PROXY: "socks5://10.8.0.3:1080", http_proxy: PROXY };
  const used = programEnvironment({ ...config, machine: { ...config.machine, env } });
  assert.equal(used.https_proxy, env.ALL_PROXY);
  assert.equal(used.http_proxy, PROXY);
});

Deno.test("programEnvironment() returns machine.env unchanged without a proxy", () => {
  const config = proxied();
  const env = { GRPC_GO_LOG_SEVERITY_LEVEL: "info" };
  const plain = { ...config, machine: { ...config.machine, env } };
  assert.deepEqual(programEnvironment(plain), env);
  assert.deepEqual(programEnvironment(undefined), {});
});

Deno.test("clusterEnvironment() returns machine.env without the proxy variables", () => {
  const config = proxied();
  const env = { ...config.machine.env, HTTPS_PROXY: PROXY, A: "b" };
  assert.deepEqual(clusterEnvironment({ ...config, machine: { ...config.machine, env } }), {
    A: "b",
  });
});

Deno.test("environmentSetting() sets and removes the variables of machined, but no proxy", async () => {
  await using node = settingsWorld(environmentSetting());
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    () => new Response("direct"),
  );
  try {
    await node.apply({ env: { ENVIRONMENT_TEST: "set", http_proxy: PROXY } });
    assert.equal(Deno.env.get("ENVIRONMENT_TEST"), "set");
    assert.equal(Deno.env.get("http_proxy"), undefined);
    const response = await fetch(`http://127.0.0.1:${server.addr.port}`);
    assert.equal(await response.text(), "direct");
    await node.apply({});
    assert.equal(Deno.env.get("ENVIRONMENT_TEST"), undefined);
  } finally {
    Deno.env.delete("ENVIRONMENT_TEST");
  }
});

Deno.test("outsideClient() sends requests through the proxy, with the proxy credentials", async () => {
  const seen: string[] = [];
  await using proxy = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, (request) => {
    seen.push(`${request.url} ${request.headers.get("proxy-authorization")}`);
    return new Response("kind: ConfigMap");
  });
  const url = "http://manifests.example/a.yaml";
  const env = { http_proxy: `http://me:pw@127.0.0.1:${proxy.addr.port}` };
  using client = await outsideClient(url, env);
  const signal = AbortSignal.timeout(30_000);
  const given = url.replace("http", "HTTP");
  assert.equal(await fetchText(given, { headers: {}, signal, client }), "kind: ConfigMap");
  assert.deepEqual(seen, [`${url} Basic ${btoa("me:pw")}`]);
});

Deno.test("outsideOptions() names the public CAs, because a node has no default ones", async () => {
  const { caCerts } = await outsideOptions("https://s3.example", {}, "/nonexistent");
  assert.deepEqual(caCerts, publicCas());
});

Deno.test("outsideClient() trusts the CAs in the machine's file, and ignores broken entries", async () => {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["lab"] }, now });
  const { crt, key } = await issueServerLeaf({
    ca,
    sans: sans(["127.0.0.1"]),
    now,
    lifetimeMs: hoursMs(1),
  });
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: crt, key: tlsKey(key), onListen() {} },
    () => new Response("trusted"),
  );
  const url = `https://127.0.0.1:${server.addr.port}`;
  const broken = "-----BEGIN CERTIFICATE-----\nTGFi\n-----END CERTIFICATE-----\n";
  const bundle = await Deno.makeTempFile();
  try {
    await Deno.writeTextFile(bundle, `${broken}${ca.crt}`);
    using client = await outsideClient(url, {}, bundle);
    assert.equal(await (await fetch(url, { client })).text(), "trusted");
    await Deno.writeTextFile(bundle, broken);
    using untrusting = await outsideClient(url, {}, bundle);
    const signal = AbortSignal.timeout(30_000);
    await assert.rejects(
      fetchText(url, { headers: {}, signal, client: untrusting }),
      /^Error: Cannot fetch manifest .*invalid peer certificate/,
    );
  } finally {
    await Deno.remove(bundle);
  }
});
