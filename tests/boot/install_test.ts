/**
 * Tests the installation of a machine with an empty disk and a CD: it boots from its disk, rejects
 * invalid images, upgrades to the next release and rolls back.
 */
// @size ci
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { installerOf, NEXT_TAG, nextImage, REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { assertVarDataKept, stopWritingVarData, withVarData } from "../support/var_data.ts";

const CALL = { timeoutMs: EVENT_MS };
const MEDIA_ARGUMENT = "ip=eth0:dhcp";
const unless = await diskSkipReason();

let directory: string;
let machine: CdNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "install-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Waits for the end of a boot after console offset `from`, and for the API of a release. */
async function booted(tag: string, from: number): Promise<void> {
  const { node } = machine;
  await node.vm.until(BOOTED, BOOT_MS, from);
  await until(
    async () => {
      const { messages } = await node.machine.version({}, CALL);
      assert.equal(messages[0]?.version?.tag, tag);
    },
    EVENT_MS,
    node.vm,
  );
}

/**
 * Waits for `success` on the console after offset `from`. Fails as soon as the installation or
 * upgrade does, because waiting for the timeout would take half of the time that CI has.
 */
async function untilInstalled(success: RegExp, from = 0): Promise<void> {
  const outcome = new RegExp(`${success.source}|(install|upgrade) sequence: failed: .*\\r?\\n`);
  const [line] = await machine.node.vm.until(outcome, UPGRADE_MS, from);
  assert.match(line, success, line);
}

/** Asserts that the kernel has the CD's argument, and this configured value and no other. */
async function assertArguments(value: number): Promise<void> {
  const { user } = machine;
  const cmdline = await user.print(["read", "/proc/cmdline"]);
  const configured = `test.value=${value}`;
  assert.deepEqual(cmdline.match(/(?<= )(ip|test\.value)=\S+/g), [MEDIA_ARGUMENT, configured]);
  const { spec } = JSON.parse(await user.print(["get", "kernelargumentstatus", "-o", "json"]));
  assert.ok(spec.inherited.includes(MEDIA_ARGUMENT) && spec.added.includes(configured), cmdline);
  assert.equal(spec.fixedBy, undefined);
}

async function consoleBytes(): Promise<number> {
  return (await machine.node.vm.console()).length;
}

bootTest(
  "a machine installs itself once it has a configuration, and boots from its disk",
  async () => {
    machine = await startCdNode(directory, {
      cdArguments: [MEDIA_ARGUMENT],
      kernelArguments: ["test.value=1", "talos.upgrade.trial=500"],
      config: withVarData,
      change: (document) => document.setIn(["machine", "network", "hostname"], "installed"),
    });
    const { node, user, tag } = machine;
    await machine.configure();
    await untilInstalled(/reboot requested by installation/);
    const text = await node.vm.console();
    assert.match(text, new RegExp(`installer: ${tag} is installed on /dev/vda`));
    assert.match(text, /configuration saved in "\/system\/state\/config\.yaml" on \/dev\/vda3/);
    await booted(tag, text.length);
    assert.match(await user.print(["read", "/proc/cmdline"]), / talos\.upgrade\.trial=500\n?$/);
    await assertArguments(1);
    assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "installed\n");
    const mounts = await user.print(["read", "/proc/mounts"]);
    assert.match(mounts, /^\/dev\/vda4 \/var xfs rw,/m);
    const status = await user.print(["get", "upgradestatus"]);
    assert.match(status, new RegExp(`${tag} +A +permanent`));
    // The upgrade applies this value. A later patch would also apply the staged change below.
    const path = `/machine/install/extraKernelArgs/${EMULATED_ARGUMENTS.length}`;
    const patch = JSON.stringify([{ op: "replace", path, value: "test.value=2" }]);
    await user.print(["patch", "mc", "--patch", patch]);
    await stopWritingVarData(user);
  },
  { unless, startsMachine: true },
);

bootTest("an upgrade to a missing image and a rollback to an empty slot are rejected", async () => {
  const { node, user, tag } = machine;
  const { code, stderr } = await user.run(["upgrade", "--image", `${REPOSITORY}:none`]);
  assert.equal(code, 1);
  assert.match(stderr, /Cannot use installer image "installers\.test\/installer:none": /);
  const { code: rollbackCode, stderr: rollbackError } = await user.run(["rollback"]);
  assert.equal(rollbackCode, 1);
  assert.match(
    rollbackError,
    /Cannot roll back: slot B is empty/,
  );
  assert.equal((await node.machine.version({}, CALL)).messages[0]?.version?.tag, tag);
}, { unless });

bootTest(
  "an upgrade boots the next release with the data, and it becomes permanent once it is healthy",
  async () => {
    const { node, user, images } = machine;
    images[NEXT_TAG] = await installerOf(await nextImage(), join(directory, "next"));
    const from = await consoleBytes();
    const table = await user.print([
      "upgrade",
      "--wait=false",
      "--image",
      `${REPOSITORY}:${NEXT_TAG}`,
    ]);
    assert.match(table, /Upgrade accepted/);
    await untilInstalled(new RegExp(`installer: ${NEXT_TAG} is installed on /dev/vda`), from);
    await booted(NEXT_TAG, from);
    await node.vm.until(/slot B is healthy and now permanent/, BOOT_MS, from);
    const status = await user.print(["get", "upgradestatus"]);
    assert.match(status, new RegExp(`${NEXT_TAG} +B +permanent`));
    assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "installed\n");
    await assertVarDataKept(user);
    await assertArguments(2);
  },
  { unless },
);

bootTest("a rollback boots the previous release with its configuration and data", async () => {
  const { user, tag } = machine;
  const from = await consoleBytes();
  await user.print(["rollback", "--wait=false"]);
  await booted(tag, from);
  const status = await user.print(["get", "upgradestatus"]);
  assert.match(status, new RegExp(`${tag} +A +permanent`));
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "installed\n");
  await assertVarDataKept(user);
  await assertArguments(1);
}, { unless });
