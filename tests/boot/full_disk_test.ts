/**
 * Tests disks without free blocks or inodes: the node responds, keeps its configuration, boots and
 * reports the problem. Once there is free space, it recovers. Each test continues with the machine
 * of the previous one.
 */
// @size all, long
import assert from "node:assert/strict";
import { BOOTED } from "../support/disk_node.ts";
import { type FaultNode, faultTest, FIRST_NAME, startFaultNode } from "../support/fault_node.ts";
import { BOOT_MS, EVENT_MS, until } from "../support/node.ts";

const STATE = "/system/state";
const CONFIG = `${STATE}/config.yaml`;

let directory: string;
let machine: FaultNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "full-disk-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns whether a service is running and healthy. */
async function isHealthy(id: string): Promise<boolean> {
  const { messages } = await machine.node.machine.serviceList({});
  const found = messages[0]?.services.find((one) => one.id === id);
  return found?.state === "Running" && found.health?.healthy === true;
}

faultTest("a node has STATE and /var on separate disks", async () => {
  machine = await startFaultNode(directory);
  assert.match(await machine.user.print(["read", "/proc/mounts"]), /^\/dev\/vdb \/var xfs /m);
}, { startsMachine: true, size: "every" });

faultTest("a node with a full STATE rejects a configuration and keeps the old one", async () => {
  const { line, user, named } = machine;
  const before = await user.print(["read", CONFIG]);
  assert.equal(await line.ask(`fill ${STATE}`), "full");
  const file = await user.file("next.yaml", named("refused"));
  const { code, stderr } = await user.run(["apply-config", "--on-reboot", "-f", file]);
  assert.equal(code, 1);
  assert.match(
    stderr,
    /\(the previous one is kept\): .*; free some space on the volume and apply .* again/,
  );
  assert.equal(await user.print(["read", CONFIG]), before);
}, { size: "every" });

faultTest("the API responds and services keep running with a full EPHEMERAL", async () => {
  const { line, user } = machine;
  assert.equal(await line.ask("fill /var"), "full");
  await user.print(["version"]);
  for (const id of ["apid", "routerd", "trustd", "containerd", "cri"]) {
    assert.ok(await isHealthy(id), id);
  }
}, { size: "every" });

faultTest(
  "a node with full disks boots, warns about /var and mounts its overlays read-write",
  async () => {
    const { node, user, named } = machine;
    const from = (await node.vm.console()).length;
    await node.vm.monitor("system_reset");
    await node.vm.until(BOOTED, BOOT_MS, from);
    await node.vm.until(/\/var is nearly full \(\d+ MiB left\); free some space/, EVENT_MS, from);
    await until(async () => assert.ok(await isHealthy("cri")), EVENT_MS, node.vm);
    assert.equal(await user.print(["read", CONFIG]), named(FIRST_NAME));
    const mounts = await user.print(["read", "/proc/mounts"]);
    for (const layer of ["/etc/kubernetes", "/etc/cni", "/opt/cni/bin"]) {
      assert.match(mounts, new RegExp(`^overlay ${layer} overlay rw,`, "m"));
    }
  },
  { startsMachine: true, size: "long" },
);

faultTest(
  "a node with free space saves a configuration again and reserves space on /var",
  async () => {
    const { line, node, user, named } = machine;
    assert.equal(await line.ask("free /var"), "free");
    assert.equal(await line.ask(`free ${STATE}`), "free");
    const from = (await node.vm.console()).length;
    const file = await user.file("next.yaml", named("accepted"));
    await user.print(["apply-config", "--mode", "reboot", "-f", file]);
    await node.vm.until(BOOTED, BOOT_MS, from);
    await node.ready();
    assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "accepted\n");
    assert.match(await user.print(["list", "-l", "/var/system"]), /-rw------- +16777216 .*reserve/);
  },
  { size: "long" },
);
