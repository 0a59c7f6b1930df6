import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { tempDir } from "$lib/files/mod.ts";
import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { ROLE_ENV } from "$lib/role/mod.ts";
import { fetchPublic, publicCas } from "./public_cas.ts";

const now = new Date();
const newCa = (name: string) =>
  createCa({ kind: "ecdsa-p256", subject: { commonName: name }, now });
const [publicCa, ownCa] = await Promise.all([newCa("public"), newCa("etcd")]);

const ACCEPTED = "accepted";
const moduleUrl = (path: string) => JSON.stringify(import.meta.resolve(path));

async function serveWith(ca: typeof ownCa): Promise<Deno.HttpServer<Deno.NetAddr>> {
  const leaf = await issueServerLeaf({
    ca,
    sans: sans(["127.0.0.1"]),
    now,
    lifetimeMs: hoursMs(1),
  });
  const identity = { cert: leaf.crt, key: tlsKey(leaf.key) };
  const options = { hostname: "127.0.0.1", port: 0, ...identity, onListen() {} };
  return Deno.serve(options, () => Response.json(ACCEPTED));
}

/**
 * Runs `start` in a process that has `publicCa` among its default CAs. Returns how a client of etcd
 * then treats a server with a certificate of its own CA, and one with a public certificate.
 */
async function verdictsAfter(start: string, env: Readonly<Record<string, string>> = {}) {
  await using folder = await tempDir();
  await using member = await serveWith(ownCa);
  await using impostor = await serveWith(publicCa);
  await Deno.writeTextFile(`${folder.path}/public.crt`, publicCa.crt);
  const script = `${start};
    const { EtcdClient } = await import(${moduleUrl("../etcd/client.ts")});
    for (const port of [${member.addr.port}, ${impostor.addr.port}]) {
      const endpoints = ["https://127.0.0.1:" + port];
      using etcd = new EtcdClient({ endpoints, ca: ${JSON.stringify(ownCa.crt)} });
      console.log(await etcd.call("kv/range", {}).catch((error) => error.kind));
    }
    Deno.exit();`;
  const { stdout, stderr, success } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", script],
    env: { DENO_TLS_CA_STORE: "system", SSL_CERT_FILE: `${folder.path}/public.crt`, ...env },
  }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout).trim().split("\n").slice(-2);
}

Deno.test("removeDefaultCas() makes a client of etcd refuse a public certificate", async () => {
  assert.deepEqual(await verdictsAfter(""), [ACCEPTED, ACCEPTED]);
  const start = `(await import(${moduleUrl("./public_cas.ts")})).removeDefaultCas()`;
  assert.deepEqual(await verdictsAfter(start), [ACCEPTED, "untrusted"]);
});

Deno.test("ROLE_ENV starts the programs of a node without default CAs", async () => {
  // Without these two, the process finds its modules in the cache of this user.
  const { DENO_DIR: _cache, HOME: _home, ...env } = ROLE_ENV;
  assert.deepEqual(await verdictsAfter("", env), [ACCEPTED, "untrusted"]);
});

const PROGRAMS = {
  "talosctl": ["version", "--client"],
  "controller-manager": ["--kubeconfig", "/nonexistent"],
};

for (const [name, args] of Object.entries(PROGRAMS)) {
  Deno.test(`main() of ${name} removes the default CAs`, async () => {
    const start = `const { main } = await import(${moduleUrl(`../../cmd/${name}/main.ts`)});
      await main(${JSON.stringify(args)}).catch(() => {})`;
    assert.deepEqual(await verdictsAfter(start), [ACCEPTED, "untrusted"]);
  });
}

Deno.test("publicCas() has the root of Let's Encrypt", () => {
  assert.ok(publicCas().some((pem) => new X509Certificate(pem).subject.includes("ISRG Root X1")));
});

Deno.test("fetchPublic() returns a body that arrives after the headers", async () => {
  const { promise: returned, resolve } = Promise.withResolvers<void>();
  async function* body() {
    yield new TextEncoder().encode("early ");
    await returned;
    yield new TextEncoder().encode("late");
  }
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    () => new Response(ReadableStream.from(body())),
  );
  const response = await fetchPublic(`http://127.0.0.1:${server.addr.port}`);
  resolve();
  assert.equal(await response.text(), "early late");
});
