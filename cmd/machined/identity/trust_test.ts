import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { hoursMs, inspectCertificate } from "$lib/pki/mod.ts";
import { testVolume } from "../config/testing.ts";
import { testConfig } from "../testing.ts";
import {
  controlPlaneHosts,
  ControlPlaneNames,
  resolvedEndpoints,
  TrustdCertificate,
  trustdEndpoints,
  trustSettings,
} from "./trust.ts";

const options = {
  host: { hostname: "master-1", addresses: ["10.5.0.2"] },
  certificate: new TrustdCertificate(),
  controlPlanes: [],
  lifetimeMs: hoursMs(24),
  now: new Date(),
};

Deno.test("trustSettings() reserves the names of control planes and services", async () => {
  const { config } = await testConfig("controlplane", { additionalSans: ["cluster.test"] });
  const settings = await trustSettings(config, { ...options, controlPlanes: ["10.5.0.3"] });
  const reserved = settings?.reserved;
  for (
    const name of [
      ...["10.5.0.1", "10.5.0.2", "10.5.0.3", "master-1", "cluster.test"],
      ...["kubernetes", "kubernetes.default", "10.96.0.1"],
    ]
  ) {
    assert.ok(reserved?.names.includes(name), name);
  }
  assert.deepEqual(reserved?.domains, ["svc", "svc.cluster.local", "pod.cluster.local"]);
  assert.deepEqual(reserved?.networks, ["10.96.0.0/12"]);
  const { sans } = inspectCertificate(settings!.certificate.crt);
  assert.ok(!sans.ips.includes("10.5.0.3"));
  assert.deepEqual(Object.keys(settings?.files ?? {}), [
    "/system/secrets/ca.crt",
    "/etc/kubernetes/pki/ca.crt",
    "/etc/kubernetes/pki/etcd/ca.crt",
  ]);
  for (const file of Object.values(settings?.files ?? {})) assert.ok(!file.includes("KEY"));
});

Deno.test("trustSettings() returns undefined on a worker", async () => {
  const { config } = await testConfig("join");
  assert.equal(await trustSettings(config, options), undefined);
});

Deno.test("TrustdCertificate.for() renews at half of the lifetime, for new names and when the clock is set back", async () => {
  const { config } = await testConfig("controlplane");
  const certificate = new TrustdCertificate();
  const start = Date.now();
  const at = (hours: number, names = ["10.5.0.2"]) =>
    certificate.for(config, names, {
      now: new Date(start + hoursMs(hours)),
      lifetimeMs: hoursMs(24),
    });
  const first = await at(0);
  assert.equal(await at(11), first);
  const second = await at(13);
  assert.notEqual(second, first);
  const third = await at(-4);
  assert.notEqual(third, second);
  assert.notEqual(await at(-4, ["10.5.0.3"]), third);
});

Deno.test("ControlPlaneNames keeps the saved names after a restart, and ignores an empty list", async () => {
  await using directory = await tempDir();
  const volume = testVolume(directory.path);
  await new ControlPlaneNames(volume).save(["master-2", "10.5.0.3"]);
  const restarted = new ControlPlaneNames(volume);
  await restarted.save([]);
  assert.deepEqual(await restarted.read(), ["10.5.0.3", "master-2"]);
});

Deno.test("ControlPlaneNames saves the same names again after a failure", async () => {
  await using parent = await tempDir();
  const volume = testVolume(`${parent.path}/state`);
  const names = new ControlPlaneNames(volume);
  await assert.rejects(names.save(["master-2"]), Deno.errors.NotFound);
  await Deno.mkdir(volume.directory);
  await names.save(["master-2"]);
  assert.deepEqual(await new ControlPlaneNames(volume).read(), ["master-2"]);
});

Deno.test("trustdEndpoints() returns the reported control planes, the cluster endpoint, then the saved ones", async () => {
  const { config } = await testConfig("join", { endpoint: "https://[fd00::1]:6443" });
  const hosts = (reported: readonly string[], saved: readonly string[]) =>
    trustdEndpoints(config, { reported, saved }).map(({ host }) => host);
  assert.deepEqual(hosts(["10.5.0.2", "fd00::1"], ["10.5.0.2"]), ["10.5.0.2", "fd00::1"]);
  assert.deepEqual(hosts([], ["10.5.0.2"]), ["fd00::1", "10.5.0.2"]);
  assert.deepEqual(trustdEndpoints(config, { reported: [], saved: [] }), [
    { host: "fd00::1", port: 50001 },
  ]);
});

Deno.test("controlPlaneHosts() returns the endpoint and the names in certSANs once", async () => {
  const additionalSans = ["10.5.0.2", "10.5.0.3"];
  const { config } = await testConfig("controlplane", { additionalSans });
  assert.deepEqual(controlPlaneHosts(config), ["10.5.0.1", "10.5.0.2", "10.5.0.3"]);
});

Deno.test("resolvedEndpoints() uses DNS only for the first join of a worker with the machine CA", async () => {
  const { config } = await testConfig("join", { endpoint: "https://localhost:6443" });
  const hosts = async (...args: Parameters<typeof resolvedEndpoints>) =>
    (await resolvedEndpoints(...args)).map(({ host }) => host);
  const none = { reported: [], saved: [] };
  assert.ok((await hosts(config, none)).includes("127.0.0.1"));
  assert.deepEqual(await hosts(config, { ...none, saved: ["10.5.0.2"] }), []);
  const { ca: _, ...machine } = config.machine;
  assert.deepEqual(await hosts({ ...config, machine }, none), []);
});
