import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import {
  createCa,
  hoursMs,
  inspectCertificate,
  issueServerLeaf,
  keyMatches,
  NO_SANS,
  type PemPair,
  readCsr,
  sans,
  signCsr,
  tlsKey,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { testConfig } from "../../testing.ts";
import {
  ensureServingCertificate,
  issueKubeletCertificate,
  REFUSED_MS,
  type RenewalDeps,
  renewKubeletCertificate,
  untilServingCertificateIsNew,
} from "./certificate.ts";

async function inDirectory(test: (path: string) => Promise<void>): Promise<void> {
  await using directory = await tempDir();
  await test(`${directory.path}/pki/kubelet-client-current.pem`);
}

Deno.test("issueKubeletCertificate() issues a node's certificate on a control plane, and keeps it while it is valid", () =>
  inDirectory(async (path) => {
    const { config } = await testConfig("controlplane");
    const now = new Date();
    const issue = async (nodename: string, at = now) => {
      await issueKubeletCertificate(path, { config, nodename, now: at });
      return await Deno.readTextFile(path);
    };
    const first = await issue("master-1");
    const ca = config.cluster.ca!.crt;
    await verifyCertificate({ crt: first, ca, now, usage: "clientAuth" });
    assert.deepEqual(inspectCertificate(first).subject, {
      commonName: "system:node:master-1",
      organization: ["system:nodes"],
    });
    assert.ok(keyMatches(first, first));
    // The kubelet refuses to renew a certificate that is not behind a link.
    assert.ok((await Deno.lstat(path)).isSymlink);
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
    assert.equal(await issue("master-1"), first);
    const renamed = await issue("master-2");
    assert.equal(inspectCertificate(renamed).subject.commonName, "system:node:master-2");
    assert.notEqual(await issue("master-2", new Date(now.getTime() + hoursMs(24 * 366))), renamed);
  }));

Deno.test("issueKubeletCertificate() issues no certificate on a worker", () =>
  inDirectory(async (path) => {
    const { config } = await testConfig("join");
    await issueKubeletCertificate(path, { config, nodename: "worker-1", now: new Date() });
    await assert.rejects(Deno.stat(path), Deno.errors.NotFound);
  }));

Deno.test("issueKubeletCertificate() uses a worker's certificate only while it is valid and matches the node name", () =>
  inDirectory(async (path) => {
    const master = await testConfig("controlplane");
    const worker = await testConfig("join");
    const now = new Date();
    await issueKubeletCertificate(path, { ...master, nodename: "worker-1", now });
    const first = await Deno.readTextFile(path);
    await issueKubeletCertificate(path, { ...worker, nodename: "worker-1", now });
    assert.equal(await Deno.readTextFile(path), first);
    await issueKubeletCertificate(path, { ...worker, nodename: "worker-2", now });
    await assert.rejects(Deno.stat(path), Deno.errors.NotFound);
    await issueKubeletCertificate(path, { ...worker, nodename: "worker-1", now });
    assert.equal(await Deno.readTextFile(path), first);
    // After a year, the API server would refuse it.
    const later = new Date(now.getTime() + hoursMs(24 * 366));
    await issueKubeletCertificate(path, { ...worker, nodename: "worker-1", now: later });
    await assert.rejects(Deno.stat(path), Deno.errors.NotFound);
  }));

Deno.test("ensureServingCertificate() creates a certificate that clients accept, and replaces unusable ones", async () => {
  await using directory = await tempDir();
  const { config } = await testConfig("join");
  const now = new Date();
  const keep = async (nodename: string, at = now) => {
    await ensureServingCertificate(directory.path, { config, nodename, addresses: [], now: at });
    return await Deno.readTextFile(`${directory.path}/kubelet-server.crt`);
  };
  const first = await keep("localhost");
  const key = await Deno.readTextFile(`${directory.path}/kubelet-server.key`);
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: first, key, onListen: () => {} },
    () => Response.json({ items: [] }),
  );
  using kubelet = new SecureHttp({ url: `https://localhost:${server.addr.port}`, ca: first });
  assert.deepEqual(await kubelet.json("GET", "/pods"), { items: [] });

  assert.equal(await keep("localhost"), first);
  const renamed = await keep("worker-1");
  assert.deepEqual(inspectCertificate(renamed).sans.dns, ["worker-1"]);
  await Deno.remove(`${directory.path}/kubelet-server.key`);
  const repaired = await keep("worker-1");
  assert.ok(keyMatches(repaired, await Deno.readTextFile(`${directory.path}/kubelet-server.key`)));
  assert.notEqual(await keep("worker-1", new Date(now.getTime() + hoursMs(24 * 3651))), repaired);
});

Deno.test("ensureServingCertificate() signs with the CA on a control plane, and removes certificates of a previous CA", async () => {
  await using directory = await tempDir();
  const { config } = await testConfig("controlplane");
  const requested = `${directory.path}/kubelet-server-current.pem`;
  const now = new Date();
  const keep = async (addresses: string[], ca = config.cluster.ca!) => {
    const cluster = { ...config.cluster, ca };
    const requirements = { config: { ...config, cluster }, nodename: "master-1", addresses, now };
    await ensureServingCertificate(directory.path, requirements);
    return await Deno.readTextFile(`${directory.path}/kubelet-server.crt`);
  };
  const first = await keep(["10.5.0.2"]);
  const ca = config.cluster.ca!.crt;
  await verifyCertificate({ crt: first, ca, now, usage: "serverAuth", host: "10.5.0.2" });
  // With another subject, the kubelet would request a certificate at once.
  assert.deepEqual(inspectCertificate(first).subject, {
    commonName: "system:node:master-1",
    organization: ["system:nodes"],
  });
  assert.equal(await keep(["10.5.0.2"]), first);
  const onlyIpv6 = await keep(["fd00::2"]);
  assert.notEqual(onlyIpv6, first);
  assert.equal(await keep(["fd00:0::2"]), onlyIpv6);
  const moved = await keep(["10.5.0.3"]);
  await verifyCertificate({ crt: moved, ca, now, usage: "serverAuth", host: "10.5.0.3" });

  await Deno.writeTextFile(
    requested,
    moved + await Deno.readTextFile(`${directory.path}/kubelet-server.key`),
  );
  await keep(["10.5.0.3"]);
  assert.ok((await Deno.stat(requested)).isFile);
  // A clock before the validity period of the CA must not cause repeated replacements.
  const replaced = (at: Date) =>
    ensureServingCertificate(directory.path, {
      config,
      nodename: "master-1",
      addresses: ["10.5.0.4"],
      now: at,
    });
  const early = new Date(inspectCertificate(ca).notBefore.getTime() - hoursMs(24 * 30));
  assert.deepEqual([await replaced(early), await replaced(early)], [true, false]);
  assert.deepEqual([await replaced(now), await replaced(now)], [true, false]);
  const other = await createCa({ kind: "ecdsa-p256", subject: {}, now });
  await verifyCertificate({
    crt: await keep(["10.5.0.3"], other),
    ca: other.crt,
    now,
    usage: "serverAuth",
  });
  await assert.rejects(Deno.stat(requested), Deno.errors.NotFound);
});

Deno.test("ensureServingCertificate() does not restart a kubelet because of addresses from router advertisements", async () => {
  await using directory = await tempDir();
  const { config } = await testConfig("controlplane");
  const now = new Date();
  const ensure = (...addresses: string[]) =>
    ensureServingCertificate(directory.path, { config, nodename: "master-1", addresses, now });
  assert.equal(await ensure("10.5.0.2"), true);
  assert.equal(await ensure("10.5.0.2", "2001:db8::1"), false);
  assert.equal(await ensure("10.5.0.3", "2001:db8::2"), true);
  // Without an IPv4 address, the API server has to use the IPv6 address.
  assert.equal(await ensure("2001:db8::3"), true);
});

/** A cluster that signs requests with `ca`, and the calls that it got. */
function signing(ca: PemPair, path: string) {
  const requests: { spec: { request: string; usages: string[] } }[] = [];
  const deps: RenewalDeps = {
    target: async () => {
      const crt = await Deno.readTextFile(path).catch(() => undefined);
      return crt === undefined
        ? undefined
        : { url: "https://10.5.0.1:6443", client: { crt, key: crt } };
    },
    open: () => ({
      create(_type, _place, object) {
        requests.push(object as typeof requests[number]);
        return Promise.resolve({ metadata: { name: "csr-1" } } as never);
      },
      async find() {
        const { subject } = await readCsr(atob(requests.at(-1)!.spec.request));
        const csr = atob(requests.at(-1)!.spec.request);
        const now = new Date();
        const crt = await signCsr({
          ca,
          csr,
          subject,
          sans: NO_SANS,
          usages: ["clientAuth"],
          now,
          lifetimeMs: hoursMs(1),
        });
        return { status: { certificate: btoa(crt) } } as never;
      },
      [Symbol.dispose]() {},
    }),
    clock: { now: () => Date.now(), sleep: () => Promise.resolve() },
    log: () => {},
  };
  return { requests, deps };
}

Deno.test("ensureServingCertificate() restarts the kubelet of a worker only if a previous CA has signed its certificate", async () => {
  await using directory = await tempDir();
  const { config } = await testConfig("join");
  const now = new Date();
  const keep = (address: string, crt = config.cluster.ca!.crt) =>
    ensureServingCertificate(directory.path, {
      config: { ...config, cluster: { ...config.cluster, ca: { crt, key: "" } } },
      nodename: "worker-1",
      addresses: [address],
      now,
    });
  assert.equal(await keep("10.5.0.9"), false);
  assert.equal(await keep("10.5.0.10"), false);
  const signer = await createCa({ kind: "ecdsa-p256", subject: {}, now });
  const names = sans(["worker-1"]);
  const leaf = await issueServerLeaf({ ca: signer, sans: names, now, lifetimeMs: hoursMs(1) });
  await Deno.writeTextFile(
    `${directory.path}/kubelet-server-current.pem`,
    leaf.crt + tlsKey(leaf.key),
  );
  assert.equal(await keep("10.5.0.10", signer.crt), false);
  assert.deepEqual([await keep("10.5.0.10"), await keep("10.5.0.10")], [true, false]);
});

Deno.test("renewKubeletCertificate() replaces a certificate of the previous CA, and no other", () =>
  inDirectory(async (path) => {
    const { config } = await testConfig("controlplane");
    const now = new Date();
    await issueKubeletCertificate(path, { config, nodename: "worker-1", now });
    const former = config.cluster.ca!;
    const next = await createCa({
      kind: "ecdsa-p256",
      subject: { organization: ["kubernetes"] },
      now,
    });
    const { signal } = new AbortController();
    const { requests, deps } = signing(next, path);
    assert.equal(await renewKubeletCertificate(path, former.crt, deps, signal), false);
    assert.equal(requests.length, 0);
    assert.equal(await renewKubeletCertificate(path, next.crt, deps, signal), true);
    const renewed = await Deno.readTextFile(path);
    await verifyCertificate({ crt: renewed, ca: next.crt, now, usage: "clientAuth" });
    assert.equal(inspectCertificate(renewed).subject.commonName, "system:node:worker-1");
    assert.ok(keyMatches(renewed, renewed));
    assert.deepEqual(requests[0]?.spec.usages, ["digital signature", "client auth"]);
  }));

Deno.test("renewKubeletCertificate() removes a certificate that the API server keeps refusing", () =>
  inDirectory(async (path) => {
    const { config } = await testConfig("controlplane");
    const now = new Date();
    await issueKubeletCertificate(path, { config, nodename: "worker-1", now });
    const next = await createCa({ kind: "ecdsa-p256", subject: {}, now });
    let refusals = 0;
    const { deps } = signing(next, path);
    const open: RenewalDeps["open"] = (target) => ({
      ...deps.open(target),
      create() {
        refusals++;
        return Promise.reject(new KubeError(401, "Unauthorized", "Unauthorized"));
      },
    });
    const delays: number[] = [];
    const sleep = (ms: number) => Promise.resolve(void delays.push(ms));
    const refusing = { ...deps, open, clock: { now: Date.now, sleep } };
    const { signal } = new AbortController();
    assert.equal(await renewKubeletCertificate(path, next.crt, refusing, signal), true);
    assert.ok(refusals > 3, `${refusals}`);
    const waitedMs = delays.reduce((sum, ms) => sum + ms, 0);
    assert.equal(Math.round(waitedMs), REFUSED_MS);
    // Workers do not retry at the same time.
    assert.ok(delays.some((ms) => ms % 5_000 !== 0), `${delays}`);
    await assert.rejects(Deno.lstat(path), Deno.errors.NotFound);
  }));

Deno.test("untilServingCertificateIsNew() continues after errors, and logs each once", async () => {
  const full = () => Promise.reject(new Error("No space left on device"));
  const results = [full, full, async () => false, async () => true];
  const logged: string[] = [];
  const deps = {
    clock: { sleep: () => Promise.resolve() },
    log: (line: string) => void logged.push(line),
  };
  const keep = () => results.shift()!();
  const { signal } = new AbortController();
  assert.equal(await untilServingCertificateIsNew(keep, deps, signal), true);
  assert.equal(logged.length, 1);
  assert.match(logged[0]!, /No space left on device$/);
  assert.equal(await untilServingCertificateIsNew(keep, deps, AbortSignal.abort()), false);
});
