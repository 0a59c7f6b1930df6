/**
 * Tests that a database keeps its data in /opt, below /var and in a `subPath` on a data disk while
 * its cluster is maintained. Each test continues with the machine of the previous one.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { assertDatabase, DATA_DISK, databaseObjects } from "./database.ts";
import { diskSkipReason } from "./disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "./disk_node.ts";
import { NEXT_TAG } from "./installers.ts";
import { Kubectl } from "./kubectl.ts";
import { bootstrap, CLUSTER_MS, clusterConfig, clusterTest, LONG_TRIAL } from "./kubernetes.ts";
import { BOOT_MS, until } from "./node.ts";
import { serveClusterImages, type ServedImages } from "./served_images.ts";
import { upgraded } from "./upgraded.ts";

/** Host name of the machine, which is also the name of the node. */
const NAME = "kept";
/** Each attempt starts processes, which take CPU time from the machine. */
const PAUSE_MS = 5_000;
const unless = await diskSkipReason();

let directory: string;
let served: ServedImages;
let machine: DiskNode;
let kubectl: Kubectl;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "maintenance-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await served?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

function eventually(attempt: () => Promise<unknown>, timeoutMs = CLUSTER_MS): Promise<void> {
  return until(async () => void await attempt(), timeoutMs, machine.node.vm, PAUSE_MS);
}

function read(path: string): Promise<string> {
  return machine.user.print(["read", path]);
}

/** Waits until the database runs after this number of stops, and the node is not cordoned. */
async function untilDatabase(stops: number): Promise<void> {
  await eventually(() => assertDatabase({ kubectl, read }, stops), BOOT_MS);
  await eventually(async () => {
    assert.equal((await kubectl.get("node", NAME)).spec.unschedulable, undefined);
  }, BOOT_MS);
}

clusterTest("a database writes to /opt, to /var and to a subPath on a data disk", async () => {
  served = await serveClusterImages(join(directory, "registry"));
  const disks = [{ device: "/dev/vdb", partitions: [{ mountpoint: DATA_DISK }] }];
  machine = await startDiskNode(directory, {
    sizeBytes: 12 * 2 ** 30,
    kernelArguments: [LONG_TRIAL],
    moreDisks: [join(directory, "data.raw")],
    memoryMib: 4096,
    ports: [6443],
    config: (yaml) =>
      clusterConfig(yaml, served, [
        { op: "add", path: "/machine/disks", value: disks },
        { op: "add", path: "/machine/sysctls", value: { "kernel.panic": "7" } },
      ]),
  });
  const { node, user } = machine;
  kubectl = new Kubectl(served.kubectl, join(user.home, "kubeconfig"));
  await bootstrap({ node, talosctl: user, kubectl, until: eventually });
  await eventually(async () => {
    await kubectl.print(["wait", `node/${NAME}`, "--for=condition=Ready", "--timeout=60s"]);
    // The pod "storage" is refused until its service account exists.
    await kubectl.get("-n", "kube-system", "serviceaccount", "default");
  });
  await kubectl.apply(...databaseObjects(NAME));
  await untilDatabase(0);
  assert.match(await read("/proc/mounts"), new RegExp(`^/dev/vdb1 ${DATA_DISK} xfs rw,`, "m"));
}, { startsMachine: true, unless });

clusterTest("the kubelet runs, and the configured kernel.panic is in effect", async () => {
  await eventually(async () => assert.equal(await read("/proc/sys/kernel/panic"), "7\n"), 60_000);
}, { unless });

clusterTest("the database keeps running during three rotations of the CAs", async () => {
  const { user } = machine;
  const cas = new Set([await read("/etc/kubernetes/pki/ca.crt")]);
  for (const round of [1, 2, 3]) {
    const flags = ["--with-secrets", join(user.home, `secrets-${round}.yaml`), "--token-reload=0s"];
    await user.print(["rotate-ca", ...flags, "--wait-timeout", "30m", "--dry-run=false"]);
    cas.add(await read("/etc/kubernetes/pki/ca.crt"));
  }
  assert.equal(cas.size, 4);
  await user.print(["kubeconfig", "--merge=false", "--force", kubectl.kubeconfig]);
  await untilDatabase(0);
}, { unless });

clusterTest("a reboot stops the pods in order, and the database has its data", async () => {
  const from = await machine.consoleOffset();
  await machine.user.print(["reboot"]);
  await machine.node.vm.until(BOOTED, BOOT_MS, from);
  await untilDatabase(1);
}, { unless });

clusterTest("an upgrade stops the pods in order, and the database has its data", async () => {
  const console = await upgraded(machine, directory, { tag: NEXT_TAG, slot: "B" });
  assert.match(console, /node "kept" is the only one/);
  assert.doesNotMatch(console, /Cannot unmount|Cannot stop pod/);
  await untilDatabase(2);
}, { unless });
