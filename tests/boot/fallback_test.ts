/**
 * Tests signed and complete releases that do not boot. Each time the machine rolls back
 * automatically, reports the reason and stays on the previous release. All tests use the same
 * machine.
 */
// @size all, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { bootTest } from "../support/boot_test_case.ts";
import { type Broken, brokenInstaller } from "../support/altered_releases.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, sharedDiskNode } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS, until } from "../support/node.ts";

const NO_REASON = "it did not come up and did not report a reason";
const unless = await diskSkipReason();

let directory: string;
let machine: DiskNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "fallback-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

bootTest("a node runs from a disk with the image", async () => {
  machine = await sharedDiskNode(directory);
}, { unless, startsMachine: true, size: "every" });

/**
 * Upgrades to a broken release and waits until the previous one runs again. `console` must appear
 * in the console output meanwhile. The reported upgrade error must start with `cause` and contain
 * `detail`.
 */
async function assertRollsBack(
  broken: Broken,
  tag: string,
  { console, cause, detail = "" }: {
    readonly console: RegExp;
    readonly cause: string;
    readonly detail?: string;
  },
): Promise<void> {
  const { node, user, images } = machine;
  images[tag] = await brokenInstaller(broken, tag, join(directory, broken));
  const from = await machine.consoleOffset();
  await user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${tag}`]);
  const failure = await node.vm.until(console, BOOT_MS, from);
  const after = from + failure.index;
  const message = `${tag} failed its trial: ${cause}`;
  const reported = await node.vm.until(
    /failed its trial: .*; v\S+ is running again/,
    BOOT_MS,
    after,
  );
  assert.ok(reported[0].includes(cause) && reported[0].includes(detail), reported[0]);
  await node.vm.until(BOOTED, BOOT_MS, after);
  await node.ready(EVENT_MS);
  const status = await user.print(["get", "upgradestatus", "--output", "json"]);
  const { spec } = JSON.parse(status);
  assert.equal(spec.state, "rolledBack");
  assert.ok(spec.message.startsWith(message) && spec.message.includes(detail), spec.message);
  await using events = user.follow(["events", "--tail", "-1"]);
  const assertRollbackEvent = () =>
    assert.match(events.text, /upgrade +error: rolled back to v\S+: v\S+ failed its trial/);
  await until(() => Promise.resolve(assertRollbackEvent()), EVENT_MS);
  const { stderr } = await user.run(["rollback"]);
  assert.ok(stderr.includes(`Cannot roll back to ${tag} in slot B: it failed to come up`), stderr);
}

bootTest("a release whose kernel panics is tried once, rolled back and reported", async () => {
  await assertRollsBack("panic", "v0.6.2", {
    console: /Kernel panic - not syncing/,
    cause: NO_REASON,
  });
}, { unless });

bootTest("a release that does not become healthy is rolled back with the reason", async () => {
  await assertRollsBack("noContainerd", "v0.6.3", {
    console: /the release on trial has failed: not healthy within 40 s: /,
    cause: "not healthy within 40 s: the boot has not finished; service ",
    // On a busy host, other services can be unhealthy as well.
    detail: "service containerd is ",
  });
}, { unless, size: "long" });

bootTest("a release with an empty root filesystem is rolled back", async () => {
  await assertRollsBack("emptyRootfs", "v0.6.4", {
    console: /boot stopped: .*rebooting in 1 seconds/s,
    cause: "it did not come up; last reported failure: ",
  });
}, { unless, size: "long" });

bootTest("the watchdog resets an early boot stage in an endless loop", async () => {
  await assertRollsBack("earlySpin", "v0.6.5", {
    console: /the early stage spins on purpose/,
    cause: NO_REASON,
  });
}, { unless, size: "long" });

bootTest("the watchdog resets a machined with a blocked event loop", async () => {
  await assertRollsBack("blockedLoop", "v0.6.6", {
    console: /machined's loop is blocked on purpose/,
    cause: NO_REASON,
  });
}, { unless, size: "long" });

bootTest("later reboots stay on the running release", async () => {
  const { node, user } = machine;
  for (let i = 0; i < 3; i++) {
    const from = await machine.consoleOffset();
    await user.print(["reboot", "--wait=false"]);
    await node.vm.until(/started from slot A of /, BOOT_MS, from);
    await node.vm.until(BOOTED, BOOT_MS, from);
  }
  assert.doesNotMatch(await user.print(["get", "upgradestatus"]), / trial /);
}, { unless, size: "long" });
