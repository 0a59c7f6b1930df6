/**
 * Tests that a node stores its configuration on the STATE volume: the node boots with the stored
 * copy when the URL fails, applies changes at the next boot, keeps them after a power failure, and
 * rolls back unconfirmed `--try` changes that need a reboot.
 */
// @size all, long
import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import { type FaultNode, faultTest, FIRST_NAME, startFaultNode } from "../support/fault_node.ts";
import { BOOT_MS, until, UPGRADE_MS } from "../support/node.ts";

const STORED_CONFIG = "/system/state/config.yaml";

let machine: FaultNode;
let directory: string;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "kept-config-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Waits until the node has booted after console offset `from`, and has this host name. */
async function booted(name: string, from = 0): Promise<void> {
  const { node, user } = machine;
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS, from);
  await until(
    async () => assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), `${name}\n`),
    BOOT_MS,
    node.vm,
    2_000,
  );
}

faultTest("a configuration from a URL is stored on STATE and readable only by root", async () => {
  machine = await startFaultNode(directory);
  const { user, named } = machine;
  await booted(FIRST_NAME);
  assert.equal(await user.print(["read", "/proc/sys/kernel/domainname"]), "kept.test\n");
  assert.equal(await user.print(["read", STORED_CONFIG]), named(FIRST_NAME));
  assert.match(await user.print(["list", "-l", "/system/state"]), /-rw-------.*config\.yaml/);
  const mounts = await user.print(["read", "/proc/mounts"]);
  assert.match(mounts, /^\/dev\/vda \/system\/state xfs rw,nosuid,nodev,noexec,/m);
}, { startsMachine: true, size: "every" });

faultTest("files of the configuration exist, and those outside of /var are read-only", async () => {
  const { user } = machine;
  assert.equal(await user.print(["read", "/var/lib/agent/token"]), "agent's\n");
  assert.match(await user.print(["list", "-l", "/var/lib/agent"]), /-rw-------.*token/);
  assert.match(await user.print(["read", "/etc/protocols"]), /^tcp\b[^]*\nmine 250 MINE\n$/m);
  const mounts = await user.print(["read", "/proc/mounts"]);
  assert.match(mounts, /^\S+ \/etc\/protocols \S+ ro,nosuid,nodev,/m);
});

faultTest("a change for the next boot survives an immediate power failure", async () => {
  const { node, user, named } = machine;
  const file = await user.file("next.yaml", named("on-reboot"));
  await user.print(["apply-config", "--on-reboot", "-f", file]);
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), `${FIRST_NAME}\n`);
  const from = (await node.vm.console()).length;
  await node.vm.monitor("system_reset");
  await booted("on-reboot", from);
  await node.vm.until(/configuration kept: the health checks passed/, BOOT_MS, from);
  assert.equal(await user.print(["read", STORED_CONFIG]), named("on-reboot"));
}, { startsMachine: true });

faultTest("apply-config --mode reboot reboots the node and applies the change", async () => {
  const { node, user, named } = machine;
  const file = await user.file("next.yaml", named("by-default"));
  const from = (await node.vm.console()).length;
  await user.print(["apply-config", "--mode", "reboot", "-f", file]);
  const { index } = await node.vm.until(/reboot sequence: done/, BOOT_MS, from);
  await booted("by-default", from + index);
}, { startsMachine: true, size: "long" });

/** Returns the configuration with this host name, and an image of etcd, which needs a reboot. */
function rebooting(name: string): string {
  const value = `registry.invalid/${name}/etcd:v3.6.0`;
  return applyPatch(machine.named(name), [{ op: "add", path: "/cluster/etcd/image", value }]);
}

/**
 * Applies this host name with `--try`, which reboots the node. Returns the console offset before
 * the change.
 */
async function tryName(name: string, timeout: string): Promise<number> {
  const { node, user } = machine;
  const from = (await node.vm.console()).length;
  const file = await user.file("tried.yaml", rebooting(name));
  await user.print(["apply-config", "--try", "--timeout", timeout, "-f", file]);
  return from;
}

async function hostname(): Promise<string> {
  return (await machine.user.print(["read", "/proc/sys/kernel/hostname"])).trim();
}

faultTest("a power failure rolls back a change on trial that needed a reboot", async () => {
  const { node, user } = machine;
  const name = await hostname();
  const kept = await user.print(["read", STORED_CONFIG]);
  await booted("tried", await tryName("tried", "24h"));
  assert.equal(await user.print(["read", STORED_CONFIG]), kept);
  const from = (await node.vm.console()).length;
  await node.vm.monitor("system_reset");
  await booted(name, from);
  const { stderr } = await user.run(["apply-config", "--confirm"]);
  assert.match(stderr, /the last change was rolled back: the node restarted before/);
}, { startsMachine: true });

faultTest(
  "a change on trial that needs a reboot is rolled back unless it is confirmed",
  async () => {
    const { node, user } = machine;
    const name = await hostname();
    const from = await tryName("forgotten", "1s");
    const { index } = await node.vm.until(
      /rolled back: it was not confirmed in time/,
      UPGRADE_MS,
      from,
    );
    await booted(name, from + index);
    await booted("confirmed", await tryName("confirmed", "24h"));
    await user.print(["apply-config", "--confirm"]);
    assert.equal(await user.print(["read", STORED_CONFIG]), rebooting("confirmed"));
  },
  { startsMachine: true, size: "long" },
);
