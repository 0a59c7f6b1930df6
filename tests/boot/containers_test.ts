/**
 * Tests a node with a configuration from `gen config` on a CD, a blank disk and a registry: the
 * disk is used for /var, both containerd instances run, the kubelet's image is pulled through a
 * mirror, and everything is restored after a reboot. The image contains a small test program
 * instead of the kubelet.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parseDocument } from "yaml";
import { lacksProgram } from "$ffi/testing.ts";
import { credentials, Talosconfig } from "$lib/talosconfig/mod.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { programImage, serveImage } from "../../cmd/machined/containers/testing.ts";
import { blankDisk, configVolume } from "../support/disks.ts";
import { bootTest } from "../support/boot_test_case.ts";
import {
  BOOT_MS,
  EVENT_MS,
  freeAddress,
  type Node,
  startNode,
  textOf,
  until,
} from "../support/node.ts";
import type { Identity } from "../support/saved_node.ts";
import { Talosctl } from "../support/talosctl.ts";

const DISK_BYTES = 4 * 2 ** 30;
const SYSTEM = { namespace: "system", driver: ContainerDriver.CONTAINERD };
const PODS = { namespace: "k8s.io", driver: ContainerDriver.CRI };
const CALL = { timeoutMs: EVENT_MS };

const unless = lacksProgram("genisoimage");

let directory: string;
let registry: ReturnType<typeof serveImage>;
let node: Node;
let user: Talosctl;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "containers-test-" });
});

Deno.test.afterAll(async () => {
  await node?.[Symbol.asyncDispose]();
  await user?.[Symbol.asyncDispose]();
  await registry?.close();
  await Deno.remove(directory, { recursive: true });
});

function read(path: string): Promise<string> {
  return textOf(node.machine.read({ path }, CALL));
}

function log(id: string): Promise<string> {
  return textOf(node.machine.logs({ ...SYSTEM, id, tailLines: -1 }, CALL));
}

/** Waits until the service is in `state`. If that takes too long, the error shows its events. */
async function untilService(id: string, state: string): Promise<void> {
  await until(
    async () => {
      const { messages } = await node.machine.serviceList({}, CALL);
      const service = messages[0]?.services.find((entry) => entry.id === id);
      const events = service?.events?.events.map(({ msg }) => msg).join("\n");
      assert.equal(service?.state, state, `${id}: ${events}`);
      if (id !== "kubelet") assert.equal(service?.health?.healthy, true, `${id}: ${events}`);
    },
    BOOT_MS,
    node.vm,
  );
}

async function kubelet(): Promise<{ pid: number; status: string; image: string } | undefined> {
  const [{ containers = [] } = {}] = (await node.machine.containers(SYSTEM, CALL)).messages;
  return containers.find(({ id }) => id === "kubelet");
}

/**
 * Returns the output of `talosctl gen config` for a control plane that pulls the kubelet from the
 * test's registry.
 */
async function generatedIdentity(): Promise<Identity> {
  const address = freeAddress();
  await user.print([
    ...["gen", "config", "iso", "https://127.0.0.1:6443", "-o", "files"],
    ...["--install-disk", "/dev/vda", "--additional-sans", address],
  ]);
  const read = (name: string) => Deno.readTextFile(join(user.home, "files", name));
  const document = parseDocument(await read("controlplane.yaml"));
  document.setIn(["machine", "kubelet"], {
    image: "registry.test/kubelet:v1.35.4",
    extraArgs: {},
  });
  document.setIn(["machine", "registries", "mirrors"], {
    "registry.test": { endpoints: [`http://10.0.2.2:${registry.port}`] },
  });
  const { ca, ...admin } = credentials(
    "iso",
    Talosconfig.parse(await read("talosconfig")).select(),
  );
  return {
    address,
    ca: { crt: ca, key: "" },
    admin,
    config: document.toString(),
    configPort: 0,
  };
}

bootTest(
  "a machine boots with the output of gen config from a volume labeled metal-iso",
  async () => {
    registry = serveImage(await programImage(directory, "kubelet"));
    user = await Talosctl.make("");
    const identity = await generatedIdentity();
    const disk = join(directory, "var.img");
    const cd = join(directory, "metal.iso");
    await blankDisk(disk, DISK_BYTES);
    await configVolume(cd, identity.config);
    node = await startNode({
      identity,
      disks: [disk],
      cds: [cd],
      memoryMib: 1536,
      arguments: ["talos.config=metal-iso"],
    });
    await node.ready();
    const client = ["--talosconfig", "files/talosconfig", "-e", node.address, "-n", node.address];
    const resource = await user.print([...client, "get", "mc", "-o", "json"]);
    assert.equal(JSON.parse(resource).spec.cluster.clusterName, "iso");
  },
  { unless, startsMachine: true },
);

bootTest("a blank disk is used for /var, and the console reports it", async () => {
  await node.vm.until(/\/dev\/vda is blank: creating the \/var volume/, BOOT_MS);
  await node.vm.until(/\/var is on \/dev\/vda/, BOOT_MS);
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS);
  const mounts = await read("/proc/mounts");
  assert.match(mounts, /^\/dev\/vda \/var xfs rw,/m);
  for (
    const path of [
      "/etc/kubernetes",
      "/etc/cni",
      "/etc/cri/conf.d/hosts",
      "/usr/libexec/kubernetes",
      "/usr/etc/udev",
      "/opt/cni/bin",
    ]
  ) assert.ok(mounts.includes(`overlay ${path} overlay rw,`), path);
  assert.match(mounts, /^\/dev\/vda \/opt xfs rw,nosuid,nodev/m);
});

bootTest("both containerd instances run, and the mirror served the kubelet's image", async () => {
  await untilService("containerd", "Running");
  await untilService("cri", "Running");
  await untilService("kubelet", "Running");
  assert.ok(registry.asked.some((path) => path.endsWith("/kubelet/manifests/v1.35.4")));
  const text = await log("kubelet");
  assert.match(text, /^Image registry\.test\/kubelet:v1\.35\.4 is sha256:[0-9a-f]{64}$/m);
  assert.match(text, /^mode --config=\/etc\/kubernetes\/kubelet\.yaml uid 0 greeting image$/m);
  assert.match(text, /^up$/m);
});

bootTest("containers and stats list the container and the node's own processes", async () => {
  const found = await kubelet();
  assert.equal(found?.status, "RUNNING");
  assert.equal(found?.image, "registry.test/kubelet:v1.35.4");
  const [{ stats = [] } = {}] = (await node.machine.stats(SYSTEM, CALL)).messages;
  // trustd has no process while it is idle.
  const ids = stats.map(({ id }) => id).filter((id) => id !== "trustd").toSorted();
  assert.deepEqual(ids, ["apid", "kubelet", "networkd", "routerd", "timed"]);
  for (const { id, memoryUsage } of stats) assert.ok(memoryUsage > 0n, id);
  const [pods] = (await node.machine.containers(PODS, CALL)).messages;
  assert.deepEqual(pods?.containers, []);
});

bootTest("restart ends the container, and the service starts a new one", async () => {
  const before = await kubelet();
  await node.machine.restart({ ...SYSTEM, id: "kubelet" }, CALL);
  await until(
    async () => {
      const now = await kubelet();
      assert.equal(now?.status, "RUNNING");
      assert.notEqual(now?.pid, before?.pid);
    },
    BOOT_MS,
    node.vm,
  );
});

bootTest("the node has fewer than 60 mounts after a container restart", async () => {
  const mounts = (await read("/proc/mounts")).split("\n").length;
  assert.ok(mounts < 60, `${mounts} mounts`);
});

bootTest(
  "/var is kept across a reboot, and the kubelet's image is not downloaded again",
  async () => {
    const from = (await node.vm.console()).length;
    const asked = registry.asked.filter((path) => path.includes("/blobs/")).length;
    assert.ok(asked > 0);
    await node.machine.reboot({}, CALL);
    await node.vm.until(/reboot sequence: done/, BOOT_MS, from);
    assert.doesNotMatch((await node.vm.console()).slice(from), /Cannot unmount/);
    await node.vm.until(/\/var is on \/dev\/vda/, BOOT_MS, from);
    assert.doesNotMatch((await node.vm.console()).slice(from), /is blank/);
    await node.ready();
    await untilService("kubelet", "Running");
    assert.equal(registry.asked.filter((path) => path.includes("/blobs/")).length, asked);
  },
);
