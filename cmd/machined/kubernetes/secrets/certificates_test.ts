import assert from "node:assert/strict";
import { frozenCopy } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import {
  createCa,
  hoursMs,
  inspectCertificate,
  keyMatches,
  NO_SANS,
  type PemPair,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import {
  CURRENT_ADDRESSES,
  ETCD_SECRETS,
  EtcdSecrets,
  HOSTNAME,
  HostnameStatus,
  K8S_CERTS,
  KubernetesSecrets,
  NODE_TIME,
  NodeAddress,
  ROOT_ETCD,
  ROOT_K8S,
  RootSecrets,
  Service,
  TimeStatus,
} from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { testConfig, testSecrets } from "../../testing.ts";
import { adminOf } from "../../etcd/access.ts";
import {
  ensureLeaf,
  EtcdController,
  KubernetesController,
  kubernetesSecrets,
  type LeafRequirements,
} from "./pki.ts";
import { rootEtcd, rootKubernetes } from "./root_secrets.ts";

const START = Date.UTC(2026, 1, 1);

const hostNames = () => ({ hostname: "node-a", addresses: ["10.5.0.2"] });

/** Adds the resources that report a healthy networkd and a synchronized clock. */
async function makeReady(world: ControllerHarness): Promise<void> {
  await world.put(Service, "networkd", { running: true, healthy: true });
  await world.put(TimeStatus, NODE_TIME, { synced: true });
}

async function version(
  world: ControllerHarness,
  kind: typeof EtcdSecrets | typeof KubernetesSecrets,
  id: string,
): Promise<number | undefined> {
  await world.settled();
  return (await world.state.resource<unknown>(kind, id))?.metadata.version;
}

Deno.test("EtcdController waits for network and time, then issues one certificate", async () => {
  const host = { hostname: "node-a", addresses: ["10.5.0.2"] };
  const clock = new FakeClock(START);
  await using world = new ControllerHarness(
    new EtcdController({ hostNames: () => host, clock }),
    { clock },
  );
  const root = rootEtcd((await testConfig()).config);
  await world.put(RootSecrets, ROOT_ETCD, root);
  await world.put(Service, "networkd", { running: true, healthy: true });
  await world.settled();
  assert.equal(await world.find(EtcdSecrets, ETCD_SECRETS), undefined);
  await world.put(TimeStatus, NODE_TIME, { synced: true });
  const { etcdPeer } = (await world.until(EtcdSecrets, ETCD_SECRETS))!;
  const info = inspectCertificate(etcdPeer.crt);
  assert.deepEqual(info.subject, { commonName: "node-a" });
  assert.deepEqual([...info.sans.ips].sort(), ["10.5.0.2", "127.0.0.1"]);
  assert.deepEqual([...info.sans.dns].sort(), ["localhost", "node-a"]);
  assert.deepEqual([...info.usages].sort(), ["clientAuth", "serverAuth"]);
  assert.ok(keyMatches(etcdPeer.crt, etcdPeer.key));
  await verifyCertificate({ crt: etcdPeer.crt, ca: root.etcdCA.crt, now: new Date(START) });
  // Unrelated changes and a restart of networkd keep the certificate.
  await world.remove(Service, "networkd");
  await world.settled();
  await makeReady(world);
  await world.put(TimeStatus, NODE_TIME, { synced: false });
  await world.put(TimeStatus, NODE_TIME, { synced: true });
  assert.equal(await version(world, EtcdSecrets, ETCD_SECRETS), 1);
});

Deno.test("EtcdController replaces the certificate for a new address, and removes it with its CA", async () => {
  const host = { hostname: "node-a", addresses: ["10.5.0.2"] };
  const clock = new FakeClock(START);
  const controller = new EtcdController({ hostNames: () => host, clock });
  await using world = new ControllerHarness(controller, { clock });
  await world.put(RootSecrets, ROOT_ETCD, rootEtcd((await testConfig()).config));
  await makeReady(world);
  await world.until(EtcdSecrets, ETCD_SECRETS);
  await world.settled();
  host.addresses = ["10.5.0.2", "fd00::2"];
  await clock.advance(30_000);
  const issued = await world.until(
    EtcdSecrets,
    ETCD_SECRETS,
    (spec) => inspectCertificate(spec!.etcdPeer.crt).sans.ips.includes("fd00::2"),
  );
  assert.ok(inspectCertificate(issued!.etcdPeer.crt).sans.ips.includes("::1"));
  await world.remove(RootSecrets, ROOT_ETCD);
  await world.until(EtcdSecrets, ETCD_SECRETS, (spec) => spec === undefined);
});

Deno.test("EtcdController issues a certificate as soon as the node gets its name, and each new address", async () => {
  const host = { hostname: "(none)", addresses: [] as string[] };
  const clock = new FakeClock(START);
  await using world = new ControllerHarness(new EtcdController({ hostNames: () => host, clock }), {
    clock,
  });
  await world.put(RootSecrets, ROOT_ETCD, rootEtcd((await testConfig()).config));
  await makeReady(world);
  await world.settled();
  assert.equal(await world.find(EtcdSecrets, ETCD_SECRETS), undefined);
  host.hostname = "node-a";
  await world.put(HostnameStatus, HOSTNAME, { hostname: "node-a", domainname: "" });
  await world.until(EtcdSecrets, ETCD_SECRETS);
  host.addresses = ["10.5.0.2"];
  await world.put(NodeAddress, CURRENT_ADDRESSES, { addresses: ["10.5.0.2/24"] });
  await world.until(
    EtcdSecrets,
    ETCD_SECRETS,
    (spec) => inspectCertificate(spec!.etcdPeer.crt).sans.ips.includes("10.5.0.2"),
  );
  assert.deepEqual(world.lines, []);
});

Deno.test("KubernetesController issues the API server, kubelet client, front proxy and admin certificates", async () => {
  const clock = new FakeClock(START);
  await using world = new ControllerHarness(new KubernetesController({ clock, hostNames }), {
    clock,
  });
  const { config } = await testConfig("controlplane", { additionalSans: ["api.example.org"] });
  const root = rootKubernetes(config);
  await world.put(RootSecrets, ROOT_K8S, root);
  await makeReady(world);
  const secrets = (await world.until(KubernetesSecrets, K8S_CERTS))!;
  const admin = adminOf(secrets.adminKubeconfig)!;
  const now = new Date(START);
  const cases: readonly (readonly [PemPair, PemPair, string, readonly string[]])[] = [
    [secrets.apiServer, root.ca, "kube-apiserver", ["kube-master"]],
    [secrets.apiServerKubeletClient, root.ca, "apiserver-kubelet-client", ["system:masters"]],
    [secrets.frontProxy, root.aggregatorCA, "front-proxy-client", []],
    [admin, root.ca, "admin", ["system:masters"]],
  ];
  for (const [leaf, ca, name, organization] of cases) {
    const { subject, notAfter } = inspectCertificate(leaf.crt);
    assert.equal(subject.commonName, name);
    assert.deepEqual(subject.organization ?? [], organization);
    const days = (notAfter.getTime() - START) / hoursMs(24);
    assert.ok(days >= 335 && days <= 365, `${days} days`);
    const usage = name === "kube-apiserver" ? "serverAuth" : "clientAuth";
    await verifyCertificate({ crt: leaf.crt, ca: ca.crt, now, usage });
  }
  for (
    const host of [
      "10.5.0.1",
      "10.96.0.1",
      "api.example.org",
      "kubernetes",
      "kubernetes.default",
      "kubernetes.default.svc",
      "kubernetes.default.svc.cluster.local",
    ]
  ) await verifyCertificate({ crt: secrets.apiServer.crt, ca: root.ca.crt, now, host });
  assert.match(secrets.adminKubeconfig, /current-context: admin@test\n/);
  assert.match(secrets.adminKubeconfig, /server: https:\/\/10\.5\.0\.1:6443\n/);
});

Deno.test("kubernetesSecrets() gives the certificates of a machine one expiry date, with a random offset", async () => {
  const root = rootKubernetes((await testConfig()).config);
  const days: number[] = [];
  for (const random of [0, 0.5, 1]) {
    const { spec, renewAtMs } = await kubernetesSecrets(
      root,
      undefined,
      new Date(START),
      () => random,
    );
    const { apiServer, apiServerKubeletClient, frontProxy, controllerManager, scheduler } = spec;
    const ends = [apiServer, apiServerKubeletClient, frontProxy, controllerManager, scheduler]
      .map(({ crt }) => inspectCertificate(crt).notAfter.getTime());
    assert.equal(new Set(ends).size, 1);
    days.push(Math.round((renewAtMs - START) / hoursMs(24)));
  }
  assert.deepEqual(days, [255, 245, 234]);
});

Deno.test("kube-controller-manager and kube-scheduler have certificates that are valid for no host", async () => {
  const { controllerManager, scheduler } = (await testSecrets()).certificates;
  for (const { crt } of [controllerManager, scheduler]) {
    const { sans, usages } = inspectCertificate(crt);
    assert.deepEqual(sans, NO_SANS);
    assert.deepEqual([...usages].sort(), ["clientAuth", "serverAuth"]);
  }
});

Deno.test("KubernetesController renews short-lived certificates at half of their lifetime", async () => {
  const clock = new FakeClock(START);
  // Creating keys takes real time, while the fake clock advances by hours.
  const controller = new KubernetesController({ clock, hostNames });
  await using world = new ControllerHarness(controller, { clock, passLimitMs: hoursMs(1_000) });
  // A certificate expires with its CA, so half of the lifetime is five hours here.
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject: { organization: ["kubernetes"] },
    now: new Date(START),
    lifetimeMs: hoursMs(10),
  });
  const root = { ...rootKubernetes((await testConfig()).config), ca };
  await world.put(RootSecrets, ROOT_K8S, root);
  await makeReady(world);
  const first = (await world.until(KubernetesSecrets, K8S_CERTS))!;
  for (const healthy of [false, true]) {
    await world.put(Service, "networkd", { running: true, healthy });
    await world.settled();
  }
  await clock.advance(hoursMs(4));
  assert.equal(await version(world, KubernetesSecrets, K8S_CERTS), 1);
  await clock.advance(hoursMs(1));
  const second = (await world.until(
    KubernetesSecrets,
    K8S_CERTS,
    (spec) => spec?.apiServer.crt !== first.apiServer.crt,
  ))!;
  assert.notEqual(second.adminKubeconfig, first.adminKubeconfig);
  assert.equal(second.frontProxy.crt, first.frontProxy.crt);
  assert.equal(await version(world, KubernetesSecrets, K8S_CERTS), 2);
  assert.deepEqual(world.lines, []);
});

Deno.test("KubernetesController waits for the time, and replaces certificates that a clock step made invalid", async () => {
  const clock = new FakeClock(START);
  const controller = new KubernetesController({ clock, hostNames });
  await using world = new ControllerHarness(controller, { clock, passLimitMs: hoursMs(1_000) });
  await world.put(RootSecrets, ROOT_K8S, rootKubernetes((await testConfig()).config));
  await world.put(Service, "networkd", { running: true, healthy: true });
  await world.put(TimeStatus, NODE_TIME, { synced: false });
  await world.settled();
  assert.equal(await world.find(KubernetesSecrets, K8S_CERTS), undefined);
  await world.put(TimeStatus, NODE_TIME, { synced: true });
  const first = (await world.until(KubernetesSecrets, K8S_CERTS))!;
  clock.step(hoursMs(24 * 400));
  await clock.advance(60_000);
  const second = (await world.until(
    KubernetesSecrets,
    K8S_CERTS,
    (spec) => spec?.apiServer.crt !== first.apiServer.crt,
  ))!;
  for (const leaf of ["apiServer", "apiServerKubeletClient", "frontProxy"] as const) {
    const { notBefore, notAfter } = inspectCertificate(second[leaf].crt);
    assert.ok(notBefore.getTime() <= clock.now() && clock.now() < notAfter.getTime(), leaf);
  }
  assert.notEqual(second.adminKubeconfig, first.adminKubeconfig);
});

Deno.test("KubernetesController replaces only certificates that are affected by a change", async () => {
  const clock = new FakeClock(START);
  await using world = new ControllerHarness(new KubernetesController({ clock, hostNames }), {
    clock,
  });
  const root = rootKubernetes((await testConfig()).config);
  await world.put(RootSecrets, ROOT_K8S, root);
  await makeReady(world);
  const first = (await world.until(KubernetesSecrets, K8S_CERTS))!;
  await world.put(RootSecrets, ROOT_K8S, { ...root, certSANs: ["new.example.org"] });
  const second = (await world.until(
    KubernetesSecrets,
    K8S_CERTS,
    (spec) => spec?.apiServer.crt !== first.apiServer.crt,
  ))!;
  assert.equal(second.apiServerKubeletClient.crt, first.apiServerKubeletClient.crt);
  assert.equal(second.adminKubeconfig, first.adminKubeconfig);
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject: { organization: ["kubernetes"] },
    now: new Date(START),
  });
  await world.put(RootSecrets, ROOT_K8S, { ...root, certSANs: ["new.example.org"], ca });
  const third = (await world.until(
    KubernetesSecrets,
    K8S_CERTS,
    (spec) => spec?.apiServer.crt !== second.apiServer.crt,
  ))!;
  assert.notEqual(third.apiServerKubeletClient.crt, first.apiServerKubeletClient.crt);
  assert.equal(third.frontProxy.crt, first.frontProxy.crt, "the aggregator has its own CA");
});

Deno.test("ensureLeaf() replaces an invalid pair, and a certificate from the future", async () => {
  const now = new Date(START);
  const requirements: LeafRequirements = {
    ca: await createCa({
      kind: "ecdsa-p256",
      subject: { commonName: "ca" },
      now: new Date(START - hoursMs(48)),
    }),
    subject: { commonName: "leaf" },
    sans: { ips: ["fd00:0:0::1"], dns: [] },
    usages: ["clientAuth"],
    lifetimeMs: hoursMs(24),
  };
  // The resource state freezes its objects, and ensureLeaf() caches results by object.
  const leaf = frozenCopy((await ensureLeaf(undefined, requirements, now)).leaf);
  const first = await ensureLeaf(leaf, requirements, now);
  assert.equal(first.leaf, leaf);
  assert.deepEqual(await ensureLeaf(leaf, requirements, now), first);
  const elsewhere = { ...requirements, subject: { commonName: "another" } };
  assert.notEqual((await ensureLeaf(leaf, elsewhere, now)).leaf, leaf);
  const other = (await ensureLeaf(undefined, requirements, now)).leaf;
  for (const broken of [{ crt: "", key: "" }, { crt: leaf.crt, key: other.key }]) {
    assert.notEqual((await ensureLeaf(broken, requirements, now)).leaf, broken);
  }
  assert.notEqual((await ensureLeaf(leaf, requirements, new Date(START - hoursMs(17)))).leaf, leaf);
  assert.equal((await ensureLeaf(leaf, requirements, new Date(START + hoursMs(11)))).leaf, leaf);
  assert.notEqual((await ensureLeaf(leaf, requirements, new Date(START + hoursMs(13)))).leaf, leaf);
});
