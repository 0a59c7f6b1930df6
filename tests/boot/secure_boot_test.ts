/**
 * Tests a machine with Secure Boot: it boots a disk that was signed with its key and rejects other
 * signatures.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { applyPatch } from "$lib/config/mod.ts";
import { signProgram } from "../../mkimage/assets/authenticode.ts";
import { run } from "../../mkimage/tools.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, makeDisk } from "../support/disk_image.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS, startNode } from "../support/node.ts";
import { secureFirmwareMissing, secureMachine, snakeoilKey } from "../support/secure_firmware.ts";
import { upgraded } from "../support/upgraded.ts";

const DISK_BYTES = 2 * 2 ** 30;
const PROGRAM = "::/EFI/slots/a.efi";
const long = {
  unless: await diskSkipReason() ?? await secureFirmwareMissing(),
  size: "long",
} as const;

let directory: string;
/** The machine that is upgraded. */
let machine: DiskNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "secure-boot-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

bootTest("a release signed with another key does not boot", async () => {
  const disk = await makeDisk(directory, DISK_BYTES, await snakeoilKey());
  const key = join(directory, "other.key");
  const crt = join(directory, "other.crt");
  await run("openssl", [
    ...["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=somebody else"],
    ...["-days", "2", "-keyout", key, "-out", crt],
  ]);
  const program = join(directory, "a.efi");
  await run("mcopy", ["-i", `${disk}@@1M`, PROGRAM, program]);
  await Deno.writeFile(
    program,
    signProgram(await Deno.readFile(program), {
      privateKey: await Deno.readTextFile(key),
      certificate: await Deno.readTextFile(crt),
    }),
  );
  await run("mcopy", ["-o", "-i", `${disk}@@1M`, program, PROGRAM]);
  await using node = await startNode({
    disks: [disk],
    memoryMib: 2048,
    ...await secureMachine(directory),
  });
  await node.vm.until(/a\.efi: (access denied|security violation)/i, EVENT_MS);
  assert.doesNotMatch(await node.vm.console(), /Linux version|Run \/init/);
}, long);

bootTest("a signed disk boots with Secure Boot, and its kernel is locked down", async () => {
  machine = await startDiskNode(directory, {
    sizeBytes: DISK_BYTES,
    kernelArguments: [],
    secureBoot: true,
  });
  const { node, user } = machine;
  const log = await user.print(["dmesg"]);
  assert.match(log, /secureboot: Secure boot enabled/);
  assert.match(log, /Kernel is locked down from EFI Secure Boot/);
  assert.match(await user.print(["get", "upgradestatus"]), / A +permanent/);
  // Unsigned kernel arguments would be ignored, so the configuration is rejected at once.
  const extra = { op: "add", path: "/machine/install/extraKernelArgs", value: ["quiet"] } as const;
  const more = await user.file("more.yaml", applyPatch(node.identity.config, [extra]));
  const { code, stderr } = await user.run(["apply-config", "--on-reboot", "--file", more]);
  assert.equal(code, 1);
  assert.match(stderr, /machine\.install\.extraKernelArgs: with Secure Boot/);
}, { ...long, startsMachine: true });

bootTest("a node with Secure Boot upgrades to the next release and rolls back", async () => {
  const { node, user } = machine;
  await upgraded(machine, directory, { tag: "v0.6.2", slot: "B" });
  assert.match(await user.print(["dmesg"]), /Kernel is locked down from EFI Secure Boot/);
  const from = await machine.consoleOffset();
  await user.print(["rollback", "--wait=false"]);
  await node.vm.until(BOOTED, BOOT_MS, from);
  assert.match(await user.print(["get", "upgradestatus"]), / A +permanent/);
}, long);

bootTest("a node with Secure Boot rejects a release that its firmware would not boot", async () => {
  const { user, images } = machine;
  images["v0.6.3"] = await renamedInstaller("v0.6.3", join(directory, "unsigned"));
  const image = `${REPOSITORY}:v0.6.3`;
  const { code, stderr } = await user.run(["upgrade", "--image", image]);
  assert.equal(code, 1);
  assert.match(stderr, /boot\.efi cannot boot with Secure Boot: it is not signed/);
  assert.match(await user.print(["get", "upgradestatus"]), / A +permanent/);
}, long);
