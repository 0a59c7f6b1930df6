// @size ci
import assert from "node:assert/strict";
import { applyPatch, createSecrets, encodeConfig, generateConfig } from "$lib/config/mod.ts";
import { checkHealth, EtcdClient } from "$lib/etcd/mod.ts";
import { freePort, type RunningMember, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { hoursMs, issueServerLeaf, keyFingerprints, type PemPair, sans } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { configOf } from "./ca.ts";
import { withNewSecrets } from "./secrets.ts";
import { casOf, newKey, nextStep, patchFor } from "./steps.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";

const now = new Date();
const leafOf = (ca: PemPair) =>
  issueServerLeaf({ ca, sans: sans(["127.0.0.1"]), now, lifetimeMs: hoursMs(1) });

testsWith("etcd")(
  "patchFor() replaces the CA of three etcd members, which reach a majority after each change",
  async () => {
    const secrets = await createSecrets({ now });
    const key = newKey(await withNewSecrets(secrets, ["etcd"], { now }), "etcd");
    const input = { clusterName: "test", endpoint: "https://10.5.0.2:6443", secrets };
    const text = encodeConfig(generateConfig("controlplane", input));
    await using etcd = await TestEtcd.make();
    const nodes = ["a", "b", "c"].map((name) => ({
      name,
      text,
      ca: secrets.etcdCa,
      clientPort: freePort(),
      peerPort: freePort(),
      running: undefined as { member: RunningMember; keys: string } | undefined,
    }));
    /** Does what a node does: writes the certificate, and restarts only for other accepted CAs. */
    const update = async (node: typeof nodes[number]) => {
      const ca = node.ca = configOf(node.name, node.text).cluster.etcd!.ca;
      const leaf = await leafOf(ca);
      const files = { "trusted-ca-file": ca.crt, "cert-file": leaf.crt, "key-file": leaf.key };
      const flags = Object.entries(files).flatMap(([flag, content]) => {
        const path = `${etcd.directory}/${node.name}-${flag}`;
        Deno.writeTextFileSync(path, content);
        return [`--${flag}=${path}`, `--peer-${flag}=${path}`];
      });
      const keys = keyFingerprints(ca.crt).toSorted().join();
      if (node.running?.keys === keys) return;
      await node.running?.member.stop();
      const initialPeers = nodes.filter((other) => other !== node)
        .map(({ name, peerPort }) => `${name}=https://127.0.0.1:${peerPort}`);
      node.running = { member: await etcd.start({ ...node, initialPeers, flags }), keys };
    };
    const check = async ({ running, ca }: typeof nodes[number], signer = ca) => {
      const endpoints = [running!.member.clientUrl];
      using client = new EtcdClient({ endpoints, ca: ca.crt, client: await leafOf(signer) });
      await checkHealth(client);
    };
    const options = { timeoutMs: 120_000, pollMs: 100, signal: AbortSignal.any([]), say() {} };
    for (const node of nodes) await update(node);
    for (;;) {
      for (const node of nodes) {
        await waitUntil(node.name, () => check(node).then(() => undefined), options);
      }
      const cas = nodes.map(({ name, text }) => casOf(name, configOf(name, text), "etcd"));
      const step = nextStep(cas, key.to.crt);
      if (!step) break;
      const node = nodes.find(({ name }) => name === step.nodes[0]!.node)!;
      const patch = patchFor(step.kind, step.nodes[0]!, { ...key, former: undefined });
      node.text = applyPatch(node.text, patch);
      await update(node);
    }
    for (const node of nodes) {
      assert.deepEqual(node.ca, key.to);
      // The reset of the connection can arrive before the alert.
      await waitUntil("the alert", async () => {
        const result = await check(node, secrets.etcdCa).then(() => "accepted", messageOf);
        return /UnknownCA/.test(result) ? undefined : result;
      }, options);
    }
  },
);
