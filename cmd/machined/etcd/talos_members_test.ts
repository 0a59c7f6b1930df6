import assert from "node:assert/strict";
import { CONTROL_PLANE_ORGANIZATIONS, serveStreams } from "$lib/grpc/mod.ts";
import { hoursMs, issueLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { testConfig } from "../testing.ts";
import { identifyByCertificate } from "./talos_members.ts";

const HOST = "127.0.0.1";

/** Identifies a server whose certificate has these organizations. */
async function identify(ca: PemPair, organization: readonly string[], trusted = ca) {
  const leaf = await issueLeaf({
    ca,
    kind: "ecdsa-p256",
    subject: { commonName: "node", organization },
    sans: sans([HOST]),
    usages: organization.length > 0 ? ["serverAuth", "clientAuth"] : ["serverAuth"],
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
  const server = await serveStreams({
    listen: { host: HOST, port: 0 },
    tls: {
      identity: { ca: ca.crt, cert: leaf.crt, key: tlsKey(leaf.key) },
      clientFault: () => undefined,
    },
    onStream: () => {},
  });
  try {
    return await identifyByCertificate(() => trusted.crt, server.port)(HOST);
  } finally {
    await server.close();
  }
}

Deno.test("identifyByCertificate() accepts only our proof, signed by the machine CA", async () => {
  const { machine, cluster } = (await testConfig()).config;
  const ca = machine.ca as PemPair;
  assert.equal(await identify(ca, CONTROL_PLANE_ORGANIZATIONS), "ours");
  assert.equal(await identify(ca, []), "talos");
  assert.equal(await identify(cluster.ca as PemPair, CONTROL_PLANE_ORGANIZATIONS, ca), "unknown");
});
