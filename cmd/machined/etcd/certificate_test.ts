import assert from "node:assert/strict";
import { MemoryState } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { createCa, hoursMs } from "$lib/pki/mod.ts";
import { renewCa } from "$lib/pki/testing.ts";
import { ETCD_SECRETS, EtcdSecrets, ROOT_ETCD, RootSecrets } from "$lib/resources/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { putControlPlane, testSecrets } from "../testing.ts";
import { UNNAMED, WAITING_FOR_NAME } from "../identity/names.ts";
import { ensureLeaf, peerRequirements } from "../kubernetes/secrets/pki.ts";
import { renewCertificate, reportMissingSecrets, restartProblem } from "./service.ts";

function restartWarning(...args: Parameters<typeof restartProblem>): string | undefined {
  const problem = restartProblem(...args);
  return problem && problemText(problem);
}

Deno.test({
  name: "renewCertificate() writes each certificate that the running etcd accepts",
  ignore: Deno.uid() !== 0,
  async fn() {
    await using dir = await tempDir();
    await using world = new ControllerHarness([]);
    await putControlPlane(world);
    const now = new Date();
    const { etcdCA } = (await testSecrets()).rootEtcd;
    const { signal } = new AbortController();
    const subject = { organization: ["etcd"] };
    const other = await createCa({ kind: "ecdsa-p256", subject, now });
    const renewed = { ...etcdCA, crt: await renewCa(etcdCA, now) };
    const written: string[] = [];
    const issued: string[] = [];
    for (const ca of [etcdCA, renewed, other]) {
      const host = { hostname: "node-a", addresses: [`10.5.0.${issued.length + 2}`] };
      const { leaf } = await ensureLeaf(undefined, peerRequirements(ca, host), now);
      issued.push(leaf.crt);
      await world.put(RootSecrets, ROOT_ETCD, { etcdCA: ca });
      await world.put(EtcdSecrets, ETCD_SECRETS, { etcdPeer: leaf });
      await renewCertificate(world.state, dir.path, etcdCA.crt, signal);
      assert.equal(await Deno.readTextFile(`${dir.path}/ca.crt`), etcdCA.crt);
      written.push(await Deno.readTextFile(`${dir.path}/peer.crt`));
    }
    assert.deepEqual(written, [issued[0], issued[1], issued[1]]);
  },
});

Deno.test("restartProblem() asks for a reboot if etcd runs with an old CA certificate that expires soon", async () => {
  const now = new Date(0);
  const ca = await createCa({ kind: "ecdsa-p256", subject: {}, now, lifetimeMs: hoursMs(2400) });
  const next = await renewCa(ca, now) + ca.crt;
  const days = (count: number) => hoursMs(24 * count);
  assert.equal(restartWarning(ca.crt, next, days(39)), undefined);
  assert.match(restartWarning(ca.crt, next, days(41)) ?? "", /1970-04-11T.*; reboot this node/);
  assert.equal(restartWarning(ca.crt, ca.crt, days(41)), undefined);
  assert.equal(restartWarning(next, next, days(41)), undefined);
});

Deno.test("restartProblem() asks for a restart if the configuration has other CAs", async () => {
  const request = { kind: "ecdsa-p256", subject: {}, now: new Date(0) } as const;
  const a = (await createCa(request)).crt;
  const b = (await createCa(request)).crt;
  assert.equal(restartProblem(a + b, b, 0)?.code, "etcd.restartNeeded");
  assert.match(restartWarning(a + b, b, 0) ?? "", /talosctl service etcd restart/);
  assert.equal(restartWarning(a + b, b + a, 0), undefined);
});

Deno.test("ensureLeaf() replaces a certificate of a CA that is accepted, but no longer signs", async () => {
  const request = { kind: "ecdsa-p256", subject: { commonName: "etcd" }, now: new Date() } as const;
  const a = await createCa(request);
  const b = await createCa(request);
  const host = { hostname: "node-a", addresses: [] };
  const leafOf = async (ca: typeof a, present?: typeof a) =>
    (await ensureLeaf(present, peerRequirements(ca, host), request.now)).leaf;
  const first = await leafOf(a);
  assert.equal(await leafOf({ ...a, crt: a.crt + b.crt }, first), first);
  assert.notEqual(await leafOf({ ...b, crt: b.crt + a.crt }, first), first);
});

Deno.test("reportMissingSecrets() reports why etcd gets no certificate", async () => {
  const clock = new FakeClock();
  const over = new AbortController();
  const state = new MemoryState();
  const fail = (subject: string, detail: string) =>
    state.create(ProblemResource, subject, {
      code: "controller.failing",
      subject,
      detail,
      startedMs: 0,
    });
  await fail("k8s.ManifestController", "of something else");
  const reported: string[] = [];
  const ended = reportMissingSecrets({
    state,
    hostNames: () => ({ hostname: UNNAMED, addresses: [] }),
    preparing: (message) => void reported.push(message),
    clock,
  }, over.signal);
  await clock.advance(5_000);
  await fail("secrets.EtcdController", "the CA has expired");
  await clock.advance(5_000);
  over.abort();
  await ended;
  assert.deepEqual(reported, [WAITING_FOR_NAME, "Waiting for certificates: the CA has expired"]);
});
