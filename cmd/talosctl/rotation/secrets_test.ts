// @size ci
import assert from "node:assert/strict";
import { createSecrets, decodeSecrets, encodeSecrets } from "$lib/config/mod.ts";
import {
  hoursMs,
  issueServerLeaf,
  keyFingerprints,
  sans,
  sortCas,
  splitCertificates,
} from "$lib/pki/mod.ts";
import { acceptedByGo, acceptedByOpenssl, installed } from "$lib/pki/testing.ts";
import { secretsFile, withNewSecrets } from "./secrets.ts";

const now = new Date();

Deno.test("secretsFile() keeps the new secrets in a file, and creates only the missing ones", async () => {
  const present = await createSecrets({ now });
  const first = await secretsFile(undefined, present, ["machine"], { now });
  const one = decodeSecrets(first);
  assert.notEqual(one.ca.key, present.ca.key);
  assert.deepEqual(one, { ...present, ca: one.ca });
  assert.equal(await secretsFile(first, present, ["machine"], { now }), first);
  const all = [
    ...["machine", "cluster", "etcd", "aggregator", "serviceAccount"] as const,
    ...["machineToken", "bootstrapToken"] as const,
  ];
  // The nodes may still have the previous CA of the machine API.
  const second = await secretsFile(first, present, all, { now });
  const both = decodeSecrets(second);
  assert.deepEqual(both.ca, one.ca);
  const secretOf = (value: string | { key: string }) =>
    typeof value === "string" ? value : value.key;
  const before = Object.values(present).map(secretOf);
  const kept = Object.entries(both).filter(([, value]) =>
    value && before.includes(secretOf(value))
  );
  assert.deepEqual(kept.map(([name]) => name), ["secretboxEncryptionSecret"]);
  assert.equal(await secretsFile(second, both, all, { now }), second);
  const own = encodeSecrets(both);
  assert.equal(await secretsFile(own, present, all, { now }), own);
});

Deno.test({
  name: "withNewSecrets() lets clients of each earlier CA accept the API server after 12 rotations",
  ignore: !installed("go") || !installed("openssl"),
  async fn() {
    let secrets = await createSecrets({ now });
    const roots = [secrets.kubernetesCa.crt];
    for (let count = 0; count < 12; count++) {
      secrets = await withNewSecrets(secrets, ["cluster"], { now });
      roots.push(sortCas(secrets.kubernetesCa.crt).cas);
    }
    const ca = secrets.kubernetesCa;
    assert.equal(keyFingerprints(ca.crt).length, 1, "nodes trust no earlier CA");
    const hosts = ["10.96.0.1"];
    const { crt } = await issueServerLeaf({ ca, sans: sans(hosts), now, lifetimeMs: hoursMs(1) });
    const intermediates = sortCas(ca.crt).cross;
    const checks = [
      ...roots.map((roots) => ({ crt, intermediates, roots, hosts })),
      { crt, roots: roots[0]!, hosts },
    ];
    const expected = [...roots.map(() => hosts), []];
    assert.deepEqual(await acceptedByGo(checks), expected);
    assert.deepEqual(await acceptedByOpenssl(checks), expected);
  },
});

Deno.test("withNewSecrets() drops the cross-signed certificates that no pod needs", async () => {
  const day = (count: number) => new Date(now.getTime() + hoursMs(24 * count));
  let secrets = await createSecrets({ now });
  const lengths: number[] = [];
  for (const days of [0, 100, 200, 300]) {
    secrets = await withNewSecrets(secrets, ["cluster"], { now: day(days), oldestPod: day(50) });
    lengths.push(splitCertificates(sortCas(secrets.kubernetesCa.crt).cross).length);
  }
  assert.deepEqual(lengths, [1, 1, 2, 3]);
});
