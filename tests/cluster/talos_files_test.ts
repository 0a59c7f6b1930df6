/** Tests a control plane and a worker with configuration files in Talos 1.14's format. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { fileOf114, ROLE } from "$lib/config/documents/testing.ts";
import {
  createAdminIdentity,
  createSecrets,
  decodeSecrets,
  IMAGES,
  IMPLICIT_ETCD_IMAGE,
  KUBERNETES_VERSION,
  parseConfig,
} from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const LONG = { size: "long" } as const;
const NODE = "10.0.2.15";
/** Its images are those of the default version, under another tag. */
const FIRST = KUBERNETES_VERSION.replace(/\d+$/, "0");

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Returns the files of the nodes. Checks that no setting has moved to a main document. */
function savedFiles() {
  return Promise.all(cluster.names.map(async (name) => {
    const path = join(cluster.path(name, "state"), "config.yaml");
    const parsed = parseConfig(await Deno.readTextFile(path));
    const main = parsed.document!.toJS();
    assert.equal(main.machine.kubelet, undefined);
    assert.match(Object.keys(main.cluster).join(), /^token(,etcd)?$/);
    return parsed;
  }));
}

containerTest("two nodes with Talos 1.14 configuration files become healthy", async () => {
  const now = new Date();
  const secrets = await createSecrets({ now });
  const input = {
    clusterName: "test",
    endpoint: `https://${NODE}:6443`,
    secrets,
    kubernetesVersion: FIRST,
    // The nodes get the first free addresses of this host.
    additionalSans: Array.from({ length: 32 }, (_, i) => `127.0.0.${i + 1}`),
  };
  const admin = { ca: secrets.ca.crt, ...await createAdminIdentity({ ca: secrets.ca, now }) };
  const files = {
    "controlplane.yaml": fileOf114("controlplane", input),
    "join.yaml": fileOf114("worker", input),
    "talosconfig": addContext(Talosconfig.empty(), "test", contextOf(admin, { endpoints: [] })),
  };
  await using folder = await tempDir();
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(join(folder.path, name), text.toString());
  }
  cluster = await ContainerCluster.create({
    workers: 1,
    flags: ["--input-dir", folder.path],
    // The files name no image of etcd. With these names, no older program has to be compiled.
    alias: (name) =>
      name === IMAGES.etcd
        ? IMPLICIT_ETCD_IMAGE
        : name.replace(`:v${KUBERNETES_VERSION}`, `:v${FIRST}`),
  });
  await cluster.kubectl.print(["create", "secret", "generic", "kept", "--from-literal=a=b"]);
  assert.equal((await cluster.readyNodes()).length, 2);
  const { items } = await cluster.kubectl.get("nodes", "-l", ROLE);
  assert.deepEqual(items[0].spec.taints, [{ key: ROLE, effect: "NoSchedule" }]);
}, { ...LONG, startsMachine: true });

containerTest("anonymous clients get only the paths of KubeAuthenticationConfig", async () => {
  const script = `for (const path of ["livez", "version"])
    console.log(String((await fetch("https://${NODE}:6443/" + path)).status))`;
  const command = [Deno.execPath(), "eval", "--unsafely-ignore-certificate-errors", script];
  const { stdout, stderr } = await cluster.inNetwork(command, { NO_PROXY: "*" });
  assert.equal(stdout, "200\n401\n", stderr);
}, LONG);

containerTest("upgrade-k8s writes each image to its document", async () => {
  await cluster.talosctl(NODE, "upgrade-k8s", "--from", FIRST, "--to", KUBERNETES_VERSION);
  const counts = (await savedFiles()).map(({ text }) => text.split(`:v${KUBERNETES_VERSION}`));
  assert.deepEqual(counts.map(({ length }) => length - 1), [5, 1]);
}, LONG);

containerTest("rotate-ca writes each key to its document", async () => {
  const { user, kubectl } = cluster;
  const file = join(user.home, "secrets.yaml");
  await user.print(["rotate-ca", "--dry-run=false", "--token-reload=0s", "--with-secrets", file]);
  const { kubernetesCa } = decodeSecrets(await Deno.readTextFile(file));
  for (const { config } of await savedFiles()) {
    const { ca, acceptedCAs } = config!.cluster;
    assert.deepEqual([ca?.crt, acceptedCAs], [kubernetesCa.crt, undefined]);
  }
  await cluster.talosctl(NODE, "kubeconfig", "--force", kubectl.kubeconfig);
  await cluster.talosctl(NODE, "health");
  assert.deepEqual((await kubectl.get("secret", "kept")).data, { a: btoa("b") });
}, LONG);
