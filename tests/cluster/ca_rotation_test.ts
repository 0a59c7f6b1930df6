/**
 * Tests `rotate-ca` with a control plane and a worker, or with three control planes if `TEST_SIZE`
 * is `long`. The pods are CoreDNS, kube-proxy and flannel, which read the CA only when they start.
 */
// @size all, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { decodeSecrets, parseConfig, type SecretsBundle, secretsOf } from "$lib/config/mod.ts";
import { EtcdClient, writeKey } from "$lib/etcd/mod.ts";
import { createCsr, createKey, keyFingerprints, tokenSigner } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { installClient, PROGRAM } from "../api/talos_client.ts";
import { readTree } from "../runner/generated.ts";
import { assertDatabase, databaseObjects } from "../support/database.ts";
import { markersIn } from "../support/secret_markers.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { ACCEPTED, clientOf, type Held, tryCredentials, urlOf } from "./credentials.ts";
import { searchMarkers } from "./secret_markers.ts";

const IS_LONG = Deno.env.get("TEST_SIZE") === "long";
/** Each further rotation takes minutes. */
const LONG = { size: "long" } as const;
const EVERY = { size: "every" } as const;
/** The arguments with which kubectl selects all pods but the static ones. */
const ORDINARY_PODS = ["pods", "-A", "-l", "tier!=control-plane"];

let cluster: ContainerCluster;
let first: Held;
let present: SecretsBundle;
let containers: string[];
let marker: string;
/** Each configuration that a node has saved during the first rotation, by its address. */
const earlier = new Map<string, Set<string>>();

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Runs a rotation with a new secrets file, and fetches a kubeconfig of the new CA. */
async function rotate(name: string, ...flags: string[]): Promise<string> {
  const { user, kubectl, masters } = cluster;
  const file = join(user.home, name);
  const began = performance.now();
  const output = await user.print([
    "rotate-ca",
    "--dry-run=false",
    "--with-secrets",
    file,
    ...flags,
  ]);
  say(`${output}the rotation took ${Math.round((performance.now() - began) / 1_000)} s`);
  present = decodeSecrets(await Deno.readTextFile(file));
  await cluster.talosctl(masters[0]!, "kubeconfig", "--force", kubectl.kubeconfig);
  return output;
}

function savedConfig(node: string): Promise<string> {
  return Deno.readTextFile(join(cluster.path(node, "state"), "config.yaml"));
}

/** Fills `earlier` until `work` ends. */
async function noteConfigsDuring(work: Promise<unknown>): Promise<void> {
  let isOver = false;
  work.finally(() => isOver = true).catch(() => {});
  while (!isOver) {
    for (const node of [cluster.masters[0]!, ...cluster.workers]) {
      earlier.set(node, (earlier.get(node) ?? new Set<string>()).add(await savedConfig(node)));
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

/**
 * Sends each earlier configuration to its node, in turn in each mode. `apply` returns the error.
 */
async function assertRefused(
  apply: (node: string, flags: readonly string[]) => Promise<string>,
): Promise<void> {
  const modes = ["auto", "staged", "try", "no-reboot", "reboot"];
  await Promise.all([...earlier].map(async ([node, seen]) => {
    const running = await savedConfig(node);
    const texts = [...seen].filter((text) => text !== running);
    // The first one, and one after each of three steps for the machine API and for Kubernetes.
    assert.equal(texts.length, 7, node);
    for (const [i, text] of texts.entries()) {
      const file = await cluster.user.file(`earlier-${node}`, text);
      const error = await apply(node, ["-f", file, "--mode", modes[i % modes.length]!]);
      assert.match(error, /secrets that have since been rotated/, `${node}, file ${i}: ${error}`);
    }
    assert.ok(await savedConfig(node) === running, node);
  }));
}

async function held(secrets: SecretsBundle): Promise<Held> {
  return { secrets, token: (await cluster.kubectl.print(["create", "token", "default"])).trim() };
}

/** Returns the IDs of the containers in the ordinary pods. A restart changes them. */
async function containerIds(): Promise<string[]> {
  const path = "jsonpath={.items[*].status.containerStatuses[*].containerID}";
  return (await cluster.kubectl.print(["get", ...ORDINARY_PODS, "-o", path])).split(" ").toSorted();
}

/** Creates a service, and waits until each CoreDNS has read it from the API server. */
async function untilResolved(service: string): Promise<void> {
  const { kubectl, masters } = cluster;
  await kubectl.print(["create", "service", "clusterip", service, "--tcp=80"]);
  await eventually(async () => {
    // If both pods have started on the first node, the control plane replaces one of them.
    const { items } = await kubectl.get("pods", "-n", "kube-system", "-l", "k8s-app=kube-dns");
    assert.equal(items.length, 2);
    assert.notEqual(items[0].spec.nodeName, items[1].spec.nodeName);
    for (const { status: { podIP } } of items) {
      const query = `await Deno.resolveDns("${service}.default.svc.cluster.local.", "A", ` +
        `{ nameServer: { ipAddr: "${podIP}" } })`;
      await cluster.evaluate(masters[0]!, query);
    }
  });
}

/** Waits until the database on the last node runs with its data, after this number of stops. */
function untilDatabase(stops: number): Promise<void> {
  const read = (path: string) => cluster.talosctl(cluster.names.at(-1)!, "read", path);
  return eventually(() => assertDatabase({ kubectl: cluster.kubectl, read }, stops));
}

/**
 * Writes to etcd until `work` ends, with a certificate of the CA before or after the rotation.
 * Returns the number of writes, and of those that no member accepted.
 */
async function writingDuring(work: Promise<unknown>, file: string) {
  const urls = cluster.masters.map((ip) => urlOf(cluster, ip, 2379));
  const counts = { writes: 0, failures: 0 };
  let isOver = false;
  const ended = work.finally(() => isOver = true);
  ended.catch(() => {});
  const write = async (key: string) => {
    const next = await Deno.readTextFile(file).then(decodeSecrets, () => first.secrets);
    const cas = [first.secrets.etcdCa, next.etcdCa];
    const ca = cas.map(({ crt }) => crt).join("");
    await Promise.any(urls.flatMap((url) =>
      cas.map(async (signer) => {
        using etcd = new EtcdClient({ endpoints: [url], ca, client: await clientOf(signer) });
        await writeKey(etcd, key, "1", {});
      })
    ));
  };
  while (!isOver) {
    // A leader drops requests while it hands over to another member.
    await write(`test-${counts.writes++}`).catch(async () => {
      await new Promise((resolve) => setTimeout(resolve, 500));
      await write("test");
    }).catch(() => counts.failures++);
    await new Promise((resolve) => setTimeout(resolve, 1_000));
  }
  await ended;
  return counts;
}

containerTest("the cluster accepts all credentials that are made from its secrets", async () => {
  cluster = await ContainerCluster.create(IS_LONG ? { masters: 3 } : { workers: 1 });
  const text = await Deno.readTextFile(cluster.configFile(cluster.masters[0]!));
  present = secretsOf(parseConfig(text).config!);
  first = await held(present);
  const results = await tryCredentials(cluster, first, present);
  assert.ok(Object.values(results).every((one) => one === ACCEPTED), JSON.stringify(results));
  marker = await cluster.writeMarker("before");
  await cluster.kubectl.apply({
    apiVersion: "v1",
    kind: "Secret",
    type: "kubernetes.io/service-account-token",
    metadata: { name: "legacy", annotations: { "kubernetes.io/service-account.name": "default" } },
  });
  await untilResolved("before");
  if (IS_LONG) {
    await cluster.kubectl.apply(...databaseObjects(cluster.names.at(-1)!));
    await untilDatabase(0);
  }
  // A container runs before its kubelet reports its ID.
  await cluster.kubectl.print(["wait", "--for=condition=Ready", "--timeout=2m", ...ORDINARY_PODS]);
  containers = await containerIds();
}, { ...EVERY, startsMachine: true });

containerTest(
  "a kubelet CSR from a bootstrap token is approved for an unused name, but not for an existing node",
  async () => {
    const [master, worker] = cluster.names;
    const names = [master!, worker!, "free"];
    for (const name of names) {
      const subject = { organization: ["system:nodes"], commonName: `system:node:${name}` };
      const csr = await createCsr({ key: await createKey("ecdsa-p256"), subject });
      await cluster.kubectl.print(
        [
          ...["create", "-f", "-", "--as", "system:bootstrap:abcdef"],
          ...["--as-group", "system:bootstrappers", "--as-group", "system:bootstrappers:nodes"],
        ],
        JSON.stringify({
          apiVersion: "certificates.k8s.io/v1",
          kind: "CertificateSigningRequest",
          metadata: { name: `attack-${name}` },
          spec: {
            signerName: "kubernetes.io/kube-apiserver-client-kubelet",
            usages: ["digital signature", "client auth"],
            request: btoa(csr),
          },
        }),
      );
    }
    const isApproved = async (name: string) => {
      const { status } = await cluster.kubectl.get("csr", `attack-${name}`);
      return (status.conditions ?? []).some(({ type }: { type: string }) => type === "Approved");
    };
    await eventually(async () => assert.ok(await isApproved("free")));
    assert.deepEqual([await isApproved(master!), await isApproved(worker!)], [false, false]);
  },
);

containerTest("rotate-ca replaces every key, and no pod is refused by the API server", async () => {
  const { kubectl, user } = cluster;
  const file = join(user.home, "first.yaml");
  assert.match(await user.print(["rotate-ca", "--with-secrets", file]), /nothing was changed/);
  await assert.rejects(Deno.stat(file), Deno.errors.NotFound);
  const since = `--since-time=${new Date().toISOString()}`;
  const rotation = rotate("first.yaml");
  const noting = noteConfigsDuring(rotation);
  if (IS_LONG) {
    const { writes, failures } = await writingDuring(rotation, file);
    assert.equal(failures, 0, `of ${writes} writes to etcd`);
  }
  await noting;
  assert.match(await rotation, /not rotated:\n - the encryption key/);
  const again = await user.run(["rotate-ca", "--dry-run=false", "--with-secrets", file]);
  assert.match(again.stdout, /(nothing to do[^]*){3}/);
  assert.match(again.stderr, /Stopped: nothing was rotated/);
  await untilResolved("first");
  // The API server reads the logs from the kubelets of all nodes.
  const logs = ["logs", "-n", "kube-system", "-l", "tier!=control-plane", "--tail=-1", "--prefix"];
  assert.doesNotMatch(await kubectl.print([...logs, since]), /Unauthorized|x509/);
}, { ...EVERY, startsMachine: true });

containerTest("servers refuse each previous credential, and accept a new one like it", async () => {
  const { kubectl } = cluster;
  const accepted = await tryCredentials(cluster, await held(present), present);
  assert.ok(Object.values(accepted).every((one) => one === ACCEPTED), JSON.stringify(accepted));
  // An API server remembers for ten seconds that a token was valid, and the reset of a connection
  // to etcd can arrive before its alert.
  await eventually(async () => {
    const { machine, etcd, ...kubernetes } = await tryCredentials(cluster, first, present);
    assert.match(machine!, /client certificate is not signed by the cluster's CA/);
    assert.match(etcd!, /UnknownCA/);
    assert.deepEqual(Object.values(kubernetes), Array(4).fill("HTTP 401"));
  }, 120_000);
  const { data: { token } } = await kubectl.get("secret", "legacy");
  assert.equal(tokenSigner(atob(token)), keyFingerprints(present.serviceAccountKey!)[0]);
  // Extensions of the API server take their CAs from here.
  const { data } = await kubectl.get(
    "cm",
    "-n",
    "kube-system",
    "extension-apiserver-authentication",
  );
  assert.deepEqual(
    keyFingerprints(data["client-ca-file"] + data["requestheader-client-ca-file"]),
    keyFingerprints(present.kubernetesCa.crt + present.aggregatorCa!.crt),
  );
}, EVERY);

containerTest(
  "nodes refuse each earlier configuration, and STATE has no replaced secret",
  async () => {
    await assertRefused((node, flags) =>
      cluster.talosctl(node, "apply-config", ...flags).catch(messageOf)
    );
    for (const [node, [text = ""]] of earlier) {
      const restored = cluster.talosctl(node, "config-history", "restore", "7");
      await assert.rejects(restored, /no longer stored on the node;/);
      const present = markersIn(await savedConfig(node));
      const replaced = markersIn(text).filter((one) => !present.includes(one));
      assert.equal(replaced.length, cluster.workers.includes(node) ? 2 : 7);
      const files = await readTree(cluster.path(node, "state"));
      // Keys of one type begin alike, and a private key contains its public key.
      const found = [...files].filter(([, content]) =>
        replaced.some((one) => content.includes(one))
      );
      assert.deepEqual(found.map(([name]) => name), []);
    }
  },
  EVERY,
);

containerTest("nodes refuse each earlier configuration from talosctl 1.12", async () => {
  const env = { HOME: cluster.user.home, TALOSCONFIG: join(cluster.user.home, "talosconfig") };
  await assertRefused(async (node, flags) => {
    const args = [PROGRAM, "-e", node, "-n", node, "apply-config", ...flags];
    return (await cluster.inNetwork(args, env)).stderr;
  });
}, { unless: await installClient() });

containerTest("pods keep working with the API server after three rotations", async () => {
  await rotate("second.yaml", "--token-reload=0s");
  await rotate("third.yaml", "--talos=false", "--service-account=false", "--tokens=false");
  await untilResolved("third");
  assert.deepEqual(await containerIds(), containers);
}, { ...LONG, startsMachine: true });

containerTest("nodes refuse their first configuration in every mode", async () => {
  for (const node of [cluster.masters[0]!, ...cluster.workers]) {
    for (const mode of [[], ["--immediate"], ["--on-reboot"], ["--try"]]) {
      const applied = cluster.talosctl(
        node,
        "apply-config",
        "-f",
        cluster.configFile(node),
        ...mode,
      );
      await assert.rejects(applied, /talosctl --endpoints \S+ rotate-ca/);
    }
  }
}, LONG);

containerTest("etcd has its data after the rotations and a reboot", async () => {
  const master = cluster.masters[0]!;
  assert.equal(await cluster.boots(master), 1);
  await cluster.talosctl(master, "reboot", "--wait=false");
  await eventually(async () => assert.equal(await cluster.boots(master), 2));
  await eventually(async () => {
    assert.match(await cluster.talosctl(master, "service", "etcd"), /HEALTH +OK/);
    assert.deepEqual(await cluster.readMarker(), { uid: marker, written: "before" });
  });
}, LONG);

containerTest("a database has its data after the rotations and a reboot", async () => {
  await untilDatabase(0);
  // Its budget allows no stop.
  await cluster.talosctl(cluster.names.at(-1)!, "reboot", "--wait=false", "--force");
  await untilDatabase(1);
}, LONG);

// The last test, because it breaks the control plane.
containerTest("no output of a node has a marker from a secret field", () => searchMarkers(cluster));
