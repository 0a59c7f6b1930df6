import assert from "node:assert/strict";
import { parse } from "yaml";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  createCa,
  createKey,
  hoursMs,
  issueIntermediate,
  issueServerLeaf,
  type PemPair,
  sans,
  splitCertificates,
} from "$lib/pki/mod.ts";
import { acceptedByOpenssl, installed } from "$lib/pki/testing.ts";
import {
  ETCD_SECRETS,
  EtcdSecrets,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  ROOT_K8S,
  RootSecrets,
  SecretStatus,
  STATIC_POD_SECRETS,
} from "$lib/resources/mod.ts";
import { putControlPlane, testSecrets } from "../../testing.ts";
import { podOf } from "../control_plane/controllers.ts";
import { type Component, COMPONENT_UIDS } from "../control_plane/pods.ts";
import { encryptionConfig, RenderSecretsStaticPodController, secretFiles } from "./secret_files.ts";

Deno.test("RenderSecretsStaticPodController writes the secret files and increments the version after a change", async () => {
  await using dir = await tempDir();
  const controller = new RenderSecretsStaticPodController({ secrets: { directory: dir.path } });
  await using world = new ControllerHarness(controller);
  await putControlPlane(world);
  await world.until(SecretStatus, STATIC_POD_SECRETS, (spec) => spec?.version === "1");
  const modes: Record<string, string[]> = {};
  for await (const { name: component } of Deno.readDir(dir.path)) {
    const path = `${dir.path}/${component}`;
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o755);
    modes[component] = [];
    for await (const { name } of Deno.readDir(path)) {
      assert.equal((await Deno.stat(`${path}/${name}`)).mode! & 0o777, 0o400, name);
      modes[component].push(name);
    }
    modes[component].sort();
  }
  assert.deepEqual(modes, {
    "kube-apiserver": [
      "admission-control-config.yaml",
      "aggregator-ca.crt",
      "apiserver-kubelet-client.crt",
      "apiserver-kubelet-client.key",
      "apiserver.crt",
      "apiserver.key",
      "auditpolicy.yaml",
      "authentication.yaml",
      "ca.crt",
      "encryptionconfig.yaml",
      "etcd-client-ca.crt",
      "etcd-client.crt",
      "etcd-client.key",
      "front-proxy-client.crt",
      "front-proxy-client.key",
      "service-account.key",
      "service-account.pub",
    ],
    "kube-controller-manager": [
      "ca.crt",
      "kubeconfig",
      "server.crt",
      "server.key",
      "service-account.key",
      "signing-ca.crt",
      "signing-ca.key",
    ],
    "kube-scheduler": ["kubeconfig", "server.crt", "server.key"],
  });
  // Removing an unknown file and writing new certificates counts as one change.
  await Deno.writeTextFile(`${dir.path}/kube-scheduler/stale`, "");
  await world.put(KubernetesSecrets, K8S_CERTS, (await testSecrets()).certificates);
  await world.until(SecretStatus, STATIC_POD_SECRETS, (spec) => spec?.version === "2");
  await assert.rejects(Deno.stat(`${dir.path}/kube-scheduler/stale`), Deno.errors.NotFound);
  await world.remove(RootSecrets, ROOT_K8S);
  await world.until(SecretStatus, STATIC_POD_SECRETS, (spec) => spec === undefined);
});

Deno.test("RenderSecretsStaticPodController restarts no pod when the addresses of the machine change", async () => {
  await using dir = await tempDir();
  const controller = new RenderSecretsStaticPodController({ secrets: { directory: dir.path } });
  await using world = new ControllerHarness(controller);
  await putControlPlane(world);
  await world.until(SecretStatus, STATIC_POD_SECRETS, (spec) => spec?.version === "1");
  // The certificates of etcd and of the API server contain the addresses.
  const { etcd, certificates: { apiServer } } = await testSecrets();
  const present = (await world.find(KubernetesSecrets, K8S_CERTS))!;
  await world.put(KubernetesSecrets, K8S_CERTS, { ...present, apiServer });
  await world.put(EtcdSecrets, ETCD_SECRETS, etcd);
  await world.settled();
  const written = await Deno.readTextFile(`${dir.path}/kube-apiserver/etcd-client.crt`);
  assert.equal(written, etcd.etcdPeer.crt);
  assert.equal((await world.find(SecretStatus, STATIC_POD_SECRETS))?.version, "1");
  // A name in the configuration does restart the API server.
  const root = (await world.find(RootSecrets, ROOT_K8S))!;
  await world.put(RootSecrets, ROOT_K8S, { ...root, certSANs: ["new.example"] });
  const status = await world.until(
    SecretStatus,
    STATIC_POD_SECRETS,
    (spec) => spec?.version === "2",
  );
  assert.deepEqual(Object.values(status!.changedIn), ["2", "1", "1"]);
});

Deno.test({
  name: "each component has its own user, and only that user can read its secrets",
  ignore: Deno.uid() !== 0,
  async fn() {
    await using dir = await tempDir();
    const controller = new RenderSecretsStaticPodController({
      secrets: { directory: dir.path, uids: COMPONENT_UIDS },
    });
    await using world = new ControllerHarness(controller);
    await putControlPlane(world);
    await world.until(SecretStatus, STATIC_POD_SECRETS);
    const uids = new Set<number>();
    for (const { metadata, spec } of await world.state.list(KubernetesControlPlaneConfig)) {
      const component = metadata.id as Component;
      if (!(component in COMPONENT_UIDS)) continue;
      const pod = podOf(component, spec as never, { config: "1", secrets: "1" });
      const { runAsUser } = (pod["spec"] as { securityContext: { runAsUser: number } })
        .securityContext;
      for await (const { name } of Deno.readDir(`${dir.path}/${component}`)) {
        const { uid, mode } = await Deno.stat(`${dir.path}/${component}/${name}`);
        assert.deepEqual([uid, mode! & 0o077], [runAsUser, 0], name);
      }
      uids.add(runAsUser);
    }
    assert.equal(uids.size, 3);
    // Many images use this id for the user "nobody".
    assert.ok(!uids.has(65534));
  },
});

Deno.test("secretFiles() points the scheduler at the local API server, and keeps the CA key from kube-apiserver", async () => {
  const secrets = await testSecrets();
  const files = secretFiles({ ...secrets, localPort: 7443 });
  const scheduler = files["kube-scheduler"].kubeconfig ?? "";
  assert.match(scheduler, /server: https:\/\/127\.0\.0\.1:7443/);
  assert.match(scheduler, /name: system:kube-scheduler@test/);
  const keysIn = (component: keyof typeof files) =>
    Object.values(files[component]).filter((text) => text.includes(secrets.root.ca.key)).length;
  assert.deepEqual([keysIn("kube-apiserver"), keysIn("kube-controller-manager")], [0, 1]);
  assert.match(files["kube-apiserver"]["service-account.pub"] ?? "", /BEGIN PUBLIC KEY/);
});

Deno.test({
  name:
    "secretFiles() gives kube-apiserver the chain up to the root CA that signed the cluster's CA",
  ignore: !installed("openssl"),
  async fn() {
    const validity = { now: new Date(), lifetimeMs: hoursMs(1) };
    const signedBy = async (ca: PemPair, commonName: string) => {
      const key = await createKey("ecdsa-p256");
      const subject = { commonName };
      return {
        key,
        crt: await issueIntermediate({ ...validity, ca, key, subject, signsCas: true }),
      };
    };
    const company = await createCa({
      kind: "ecdsa-p256",
      subject: { commonName: "a" },
      ...validity,
    });
    const department = await signedBy(company, "department");
    const ca = await signedBy(department, "kubernetes");
    const hosts = ["127.0.0.1"];
    const apiServer = await issueServerLeaf({ ...validity, ca, sans: sans(hosts) });
    const secrets = await testSecrets();
    const files = secretFiles({
      ...secrets,
      root: { ...secrets.root, ca: { ...ca, crt: ca.crt + department.crt + company.crt } },
      certificates: { ...secrets.certificates, apiServer },
      localPort: 6443,
    });
    const [crt = "", ...chain] = splitCertificates(files["kube-apiserver"]["apiserver.crt"]!);
    const check = { crt, intermediates: chain.join(""), roots: company.crt, hosts };
    assert.deepEqual(await acceptedByOpenssl([check]), [hosts]);
    assert.deepEqual(chain, [ca.crt, department.crt]);
  },
});

Deno.test("encryptionConfig() keeps aescbc for a cluster that has such a key", () => {
  const providersOf = (keys: Parameters<typeof encryptionConfig>[0]) =>
    parse(encryptionConfig(keys)).resources[0].providers;
  const aescbc = { aescbc: { keys: [{ name: "key1", secret: "a" }] } };
  assert.deepEqual(providersOf({ aesCBCEncryptionSecret: "a" }), [aescbc, { identity: {} }]);
  const both = providersOf({ aesCBCEncryptionSecret: "a", secretboxEncryptionSecret: "s" });
  const secretbox = { secretbox: { keys: [{ name: "key2", secret: "s" }] } };
  assert.deepEqual(both, [secretbox, aescbc, { identity: {} }]);
});

Deno.test("secretFiles() makes kube-apiserver encrypt new Secrets, and audit only metadata", async () => {
  const secrets = await testSecrets();
  const files = secretFiles({ ...secrets, localPort: 7443 })["kube-apiserver"];
  const [{ resources, providers }] = parse(files["encryptionconfig.yaml"]!).resources;
  assert.deepEqual(resources, ["secrets"]);
  // The first provider encrypts what is written, the others only read.
  const [{ secret }] = providers[0].secretbox.keys;
  assert.equal(secret, secrets.root.secretboxEncryptionSecret);
  assert.deepEqual(providers.slice(1), [{ identity: {} }]);
  const { rules } = parse(files["auditpolicy.yaml"]!);
  assert.deepEqual(rules, [{ level: "Metadata" }]);
});
