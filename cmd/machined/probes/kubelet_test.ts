import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import { createCa, hoursMs, issueClientLeaf, sans, selfSignedServer } from "$lib/pki/mod.ts";
import { problemRemedy } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";
import { checkOwnKubelet, kubeletProbe } from "./kubelet.ts";

const TERM = { now: new Date(), lifetimeMs: hoursMs(1) };
const { signal } = new AbortController();

/** Starts a kubelet with a self-signed certificate, and returns its Node. */
async function startKubelet(status: number) {
  const { crt, key } = await selfSignedServer({ ...TERM, sans: sans(["127.0.0.1"]) });
  const options = { hostname: "127.0.0.1", port: 0, cert: crt, key, onListen() {} };
  const server = Deno.serve(options, () => new Response(null, { status }));
  const node = {
    metadata: { name: "w1" },
    status: {
      addresses: [{ type: "InternalIP", address: "127.0.0.1" }],
      conditions: [{ type: "Ready", status: "True" }],
      daemonEndpoints: { kubeletEndpoint: { Port: server.addr.port } },
    },
  };
  return { node, [Symbol.asyncDispose]: () => server.shutdown() };
}

async function problemCodes(status: number, files: readonly string[]) {
  await using kubelet = await startKubelet(status);
  await using folder = await tempDir();
  for (const name of files) await Deno.writeTextFile(`${folder.path}/${name}`, "");
  const ca = await createCa({ kind: "ecdsa-p256", subject: { commonName: "kube" }, ...TERM });
  const target = { url: "", ca: ca.crt, client: await issueClientLeaf({ ca, ...TERM }) };
  const problems = await checkOwnKubelet({ node: kubelet.node, signal }, target, folder.path);
  return problems?.map(({ code }) => code);
}

Deno.test("checkOwnKubelet() accepts a self-signed certificate only if none was ever issued", async () => {
  assert.deepEqual(await problemCodes(403, ["kubelet-server.crt"]), []);
  assert.deepEqual(await problemCodes(401, ["kubelet-server.crt"]), ["kubelet.unreachable"]);
  const issued = ["kubelet-server.crt", "kubelet-server-2027-01-01-10-00-00.pem"];
  assert.deepEqual(await problemCodes(403, issued), ["kubelet.unreachable"]);
});

Deno.test("kubeletProbe() names rotate-server-certificates only for a certificate error", async () => {
  await using kubelet = await startKubelet(200);
  const remedyFor = async (message: string) => {
    const kube = {
      list: () => Promise.resolve({ items: [] }),
      ready: () => Promise.resolve(),
      text: () => Promise.reject(new KubeError(503, "ServiceUnavailable", message)),
    };
    const config = { machine: { type: "controlplane" } };
    const context = { config, kube, node: kubelet.node, signal } as unknown as ProbeContext;
    const [problem] = await kubeletProbe(context) ?? [];
    return problemRemedy(problem!);
  };
  const selfSigned = "tls: failed to verify certificate: x509: cannot validate certificate for " +
    "10.5.0.3 because it doesn't contain any IP SANs";
  assert.match(await remedyFor(selfSigned), /rotate-server-certificates/);
  assert.doesNotMatch(await remedyFor("Unauthorized"), /rotate-server-certificates/);
});
