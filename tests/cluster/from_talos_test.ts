/**
 * A cluster from the secrets and files of Talos 1.12 moves to a folder, with a snapshot. It follows
 * docs/move.md. Our nodes stand in for those of Talos, and each test continues the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES, IMPLICIT_ETCD_IMAGE, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { installClient, PROGRAM } from "../api/talos_client.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";

const NEEDS = { size: "long", unless: await installClient() } as const;
const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";
const ENDPOINT = `https://${VIP}:6443`;
const WAIT_MS = 180_000;
/** Talos gives the key of secretbox this name, and the API server stores it before each value. */
const ENCRYPTED = "k8s:enc:secretbox:v1:key2:";

let cluster: ContainerCluster;
/** The host names that the files of Talos have given to the nodes. */
let names: { readonly controlPlane: string; readonly worker: string };

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

/** Runs a program in the network of the nodes, and in the user's home. It has to succeed. */
async function run(program: readonly string[], line: string, env = {}): Promise<string> {
  const { home } = cluster.user;
  const command = ["env", "--chdir", home, "timeout", "300", ...program, ...line.split(" ")];
  const { code, stdout, stderr } = await cluster.inNetwork(command, { HOME: home, ...env });
  say(`$ ${line}\n${stderr}${stdout}`);
  assert.equal(code, 0, `${line}: ${stderr}${stdout}`);
  return stdout;
}

function talos(line: string): Promise<string> {
  return run([PROGRAM], line, { TALOSCONFIG: "talos/talosconfig" });
}

function talosctl(line: string): Promise<string> {
  const [program, env] = cluster.user.commandLine([]);
  return run(program, line, env);
}

/** It always uses the kubeconfig from before the move. */
function kubectl(line: string): Promise<string> {
  return run([cluster.kubectl.program], line, { KUBECONFIG: "talos/kubeconfig" });
}

/** Returns the patch that all nodes need in this network, before and after the move. */
function sitePatch(): string {
  const { registry, images } = cluster.served!;
  const [{ value: registries }] = JSON.parse(
    registryPatch(registry, images.map(({ name }) => name)),
  );
  return JSON.stringify({ machine: { registries, time: { disabled: true } } });
}

async function hostname(node: string): Promise<string> {
  return (await talos(`read /proc/sys/kernel/hostname -n ${node}`)).trim();
}

async function awaitReadyNodes(): Promise<void> {
  await eventually(async () => {
    assert.equal((await kubectl("get nodes")).match(/ Ready /g)?.length, 2);
  }, WAIT_MS);
}

/** Takes a snapshot with the client of Talos, and checks how a Secret is stored in it. */
async function takeSnapshot(file: string, secret: string, value: string): Promise<void> {
  await talos(`etcd snapshot ${file} -n ${CONTROL_PLANE}`);
  const data = new TextDecoder("latin1").decode(await Deno.readFile(join(cluster.user.home, file)));
  const entry = new RegExp(`/registry/secrets/default/${secret}.{1,32}${ENCRYPTED}`, "s");
  assert.ok(entry.test(data), `${secret} is not stored with the key of Talos`);
  assert.ok(!data.includes(value));
}

containerTest("the files of talosctl 1.12 start a cluster that encrypts with its key", async () => {
  cluster = await ContainerCluster.create({
    blank: true,
    workers: 1,
    // The files name no image of etcd. With this name, no older program has to be compiled.
    alias: (name) => name === IMAGES.etcd ? IMPLICIT_ETCD_IMAGE : name,
  });
  const interfaces = [{ interface: "eth0", vip: { ip: VIP } }];
  await cluster.user.file("site.yaml", sitePatch());
  await cluster.user.file("vip.yaml", JSON.stringify({ machine: { network: { interfaces } } }));
  await talos("gen secrets -o secrets.yaml");
  await talos(
    `gen config demo ${ENDPOINT} --with-secrets secrets.yaml --output talos ` +
      `--kubernetes-version ${KUBERNETES_VERSION} ` +
      "--config-patch @site.yaml --config-patch-control-plane @vip.yaml",
  );
  await talos(`config endpoint ${CONTROL_PLANE}`);
  await talos(`apply-config --insecure -n ${CONTROL_PLANE} -f talos/controlplane.yaml`);
  await talos(`apply-config --insecure -n ${WORKER} -f talos/worker.yaml`);
  await eventually(() => talos(`bootstrap -n ${CONTROL_PLANE}`), WAIT_MS);
  await talos(`kubeconfig talos/kubeconfig -n ${CONTROL_PLANE}`);
  await awaitReadyNodes();
  names = { controlPlane: await hostname(CONTROL_PLANE), worker: await hostname(WORKER) };
  await kubectl("create secret generic before --from-literal=answer=written-before-the-move");
  await takeSnapshot("talos.db", "before", "written-before-the-move");
}, { ...NEEDS, startsMachine: true });

containerTest(
  "a folder with the secrets of Talos restores the snapshot on erased nodes",
  async () => {
    await talosctl(
      `gen cluster demo ${ENDPOINT} --with-secrets secrets.yaml --vip ${VIP} ` +
        `--control-planes ${names.controlPlane}=${CONTROL_PLANE} --workers ${names.worker}=${WORKER}`,
    );
    await cluster.user.file("demo/all/site.yaml", sitePatch());
    await talosctl("render --folder demo");
    await talosctl("etcd check-snapshot talos.db");
    for (const node of [CONTROL_PLANE, WORKER]) await cluster.kill(node);
    for (const node of [CONTROL_PLANE, WORKER]) {
      await cluster.erase(node);
      await cluster.start(node);
    }
    const target = `--folder demo --nodes ${names.controlPlane}`;
    const file = `demo/output/${names.controlPlane}.yaml`;
    await eventually(() => talosctl(`apply-config ${target} --insecure --file ${file}`), WAIT_MS);
    await eventually(
      async () => assert.match(await talosctl(`services ${target}`), /etcd/),
      WAIT_MS,
    );
    await talosctl(`bootstrap ${target} --recover-from talos.db`);
    await eventually(async () => {
      const value = await kubectl("get secret before -o jsonpath={.data.answer}");
      assert.equal(atob(value), "written-before-the-move");
    }, WAIT_MS);
  },
  NEEDS,
);

containerTest("the worker joins again, and why and plan find nothing", async () => {
  await kubectl(`delete node ${names.worker}`);
  await talosctl(`sync --folder demo --new ${names.worker} --yes`);
  await awaitReadyNodes();
  await eventually(() => talosctl("why --folder demo"), WAIT_MS);
  await talosctl("plan --folder demo");
}, NEEDS);

containerTest(
  "Talos' talosconfig can take a snapshot for moving back, encrypted with Talos' key",
  async () => {
    await kubectl("create secret generic after --from-literal=answer=written-after-the-move");
    await takeSnapshot("back.db", "after", "written-after-the-move");
  },
  NEEDS,
);
