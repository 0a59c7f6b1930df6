import assert from "node:assert/strict";
import { createCa } from "$lib/pki/mod.ts";
import { testVolume } from "../../config/testing.ts";
import { testConfig } from "../../testing.ts";
import { issueKubeletCertificate } from "./certificate.ts";
import { SavedKubeletKey } from "./key.ts";

/** A node that has joined its cluster, and has saved its key. */
async function joinedNode() {
  const directory = await Deno.makeTempDir();
  const certificate = `${directory}/var/pki/kubelet-client-current.pem`;
  const { config } = await testConfig("controlplane");
  const now = new Date();
  await issueKubeletCertificate(certificate, { config, nodename: "worker-1", now });
  const key = new SavedKubeletKey({ certificate, volume: testVolume(directory), log() {} });
  await key.save();
  return {
    directory,
    certificate,
    key,
    now,
    ca: config.cluster.ca!.crt,
    eraseVar: () => Deno.remove(`${directory}/var`, { recursive: true }),
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

Deno.test("SavedKubeletKey restores the key after /var was erased, also during a rotation", async () => {
  await using node = await joinedNode();
  const { certificate, key, now } = node;
  const pem = await Deno.readTextFile(certificate);
  assert.equal((await Deno.stat(`${node.directory}/kubelet-client.pem`)).mode! & 0o777, 0o600);
  await node.eraseVar();
  await key.save();
  const next = await createCa({ kind: "ecdsa-p256", subject: {}, now });
  await key.restore(next.crt + node.ca, now);
  assert.equal(await Deno.readTextFile(certificate), pem);
  assert.ok((await Deno.lstat(certificate)).isSymlink);
});

Deno.test("SavedKubeletKey restores neither a refused, a foreign nor a damaged certificate", async () => {
  await using node = await joinedNode();
  const { certificate, key, now } = node;
  const isRestored = async (cas: string) => {
    await key.restore(cas, now);
    return await Deno.lstat(certificate).then(() => true, () => false);
  };
  await Deno.remove(certificate);
  assert.equal(await isRestored(node.ca), false);
  await node.eraseVar();
  const other = await createCa({ kind: "ecdsa-p256", subject: {}, now });
  assert.equal(await isRestored(other.crt), false);
  await Deno.writeTextFile(`${node.directory}/kubelet-client.pem`, "-----BEGIN");
  assert.equal(await isRestored(node.ca), false);
});
