/**
 * Tests that the configuration selects signed extensions, and a damaged one never runs. All tests
 * use one machine. It has Secure Boot and a TPM, unless TEST_FIRMWARE names a firmware.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { applyPatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { BUILT_IN_EXTENSIONS } from "$lib/image/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { listedExtensions, untilIscsidRuns } from "../support/extended_image.ts";
import { agentArguments, askAgent } from "../support/guest_agent.ts";
import { REPOSITORY } from "../support/installers.ts";
import { newTpm } from "../support/machine_tpm.ts";
import { builtManifest, EVENT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { secureFirmwareMissing, snakeoilKey } from "../support/secure_firmware.ts";

const secureBoot = !Deno.env.has("TEST_FIRMWARE");
const lacksSecureMachine = await secureFirmwareMissing() ?? lacksProgram("swtpm");
const long = {
  unless: await diskSkipReason() ?? (secureBoot ? lacksSecureMachine : undefined),
  size: "long",
} as const;

const all = new AsyncDisposableStack();
let directory: string;
let machine: DiskNode;
let installer: string;

Deno.test.afterAll(() => all.disposeAsync());

const print = (...args: string[]) => machine.user.print(args);
const entries = (...names: string[]) => names.map((image) => ({ image }));

async function selectExtensions(...names: string[]): Promise<void> {
  const patch = [{ op: "add", path: "/machine/install/extensions", value: entries(...names) }];
  await print("patch", "mc", "--patch", JSON.stringify(patch));
}

async function assertRuns(slot: string, state: string, ...added: string[]): Promise<string> {
  const { spec } = JSON.parse(await print("get", "upgradestatus", "--output", "json"));
  assert.deepEqual([spec.slot, spec.state], [slot, state], spec.message);
  assert.deepEqual(await listedExtensions(machine.user), [...BUILT_IN_EXTENSIONS, ...added].sort());
  // A key in the TPM has to open STATE with any set of extensions.
  const isEncrypted = /^\/dev\/dm-\d+ \/system\/state /m.test(await print("read", "/proc/mounts"));
  assert.equal(isEncrypted, secureBoot);
  return spec.message;
}

function untilWhySays(pattern: RegExp): Promise<void> {
  return until(
    async () => {
      const { stdout } = await machine.user.run(["why", "--all"]);
      assert.match(stdout.replaceAll(/\s+/g, " "), pattern);
    },
    EVENT_MS,
    machine.node.vm,
    2_000,
  );
}

/** Runs a command that reboots the machine, then `meanwhile`, and waits for the end of the boot. */
async function restart(args: string[], meanwhile?: (from: number) => Promise<void>): Promise<void> {
  const from = await machine.consoleOffset();
  await print(...args);
  await meanwhile?.(from);
  await machine.node.vm.until(BOOTED, UPGRADE_MS, from);
  await machine.node.ready(EVENT_MS);
}

/** Runs a program of mtools on the EFI system partition. */
function mtools(program: string, ...args: string[]): Promise<string> {
  return run(program, ["-i", `${machine.disk}@@1M`, ...args], { env: { MTOOLS_SKIP_CHECK: "1" } });
}

const layerPath = (slot: string, name: string) => `::/EFI/slots/${slot}.efi.extra.d/${name}.raw`;

bootTest("a disk image adds the extensions of its first configuration by itself", async () => {
  directory = all.use(await tempDir()).path;
  const { version } = await builtManifest();
  const key = secureBoot ? await snakeoilKey() : undefined;
  const socket = join(directory, "agent.sock");
  installer = `${REPOSITORY}:${version}`;
  // The node ignores a name that no release has, and takes the tag of its own release.
  const install = {
    disk: "/dev/vda",
    image: `${REPOSITORY}:v0.4.0`,
    extensions: entries("util-linux-tools", "gvisor"),
  };
  const sealed = { state: { provider: "luks2", keys: [{ slot: 0, tpm: {} }] } };
  const patch = [
    { op: "add", path: "/machine/install", value: install },
    { op: "add", path: "/machine/systemDiskEncryption", value: secureBoot ? sealed : {} },
  ] as const;
  const tpm = secureBoot ? await newTpm(all, join(directory, "tpm")) : [];
  const built = await installerWithLayers(version, join(directory, version), { secureBoot: key });
  machine = all.use(
    await startDiskNode(directory, {
      sizeBytes: 3 * 2 ** 30,
      kernelArguments: [],
      secureBoot,
      args: [...agentArguments(socket), ...tpm],
      installers: { [version]: built },
      config: (text) => applyPatch(text, patch),
      async inMaintenance() {
        const addresses = await askAgent(socket, "guest-network-get-interfaces");
        assert.match(addresses, /"ip-address": "10\.0\.2\.15"/);
      },
    }),
  );
  await assertRuns("B", "permanent", "util-linux-tools");
  assert.match(await print("read", "/proc/mounts"), /^overlay \/ overlay ro,/m);
  const programs = await print("list", "/usr/sbin");
  assert.match(programs, /fstrim/);
  assert.doesNotMatch(programs, /iscsiadm/);
  assert.match(await print("get", "availableextensions"), / iscsi-tools /);
  await untilWhySays(/the extension .?"gvisor.?", but this release does not include it/);
}, { ...long, startsMachine: true });

bootTest("a patch and an upgrade add a service and a driver", async () => {
  await assert.rejects(selectExtensions("iscsi-tool"), /include the extension "iscsi-tool"/);
  const modules = [{ op: "add", path: "/machine/kernel", value: { modules: [{ name: "i915" }] } }];
  await print("patch", "mc", "--patch", JSON.stringify(modules));
  await untilWhySays(/it is part of the extension i915, which is not installed/);
  await selectExtensions("ghcr.io/siderolabs/iscsi-tools:v0.2.0", "i915");
  await untilWhySays(/lists the extension iscsi-tools, but it is not installed/);
  await restart(["upgrade", "--wait=false", "--image", installer]);
  await assertRuns("A", "permanent", "i915", "iscsi-tools");
  await untilIscsidRuns(machine.user, machine.node.vm);
  assert.match(await print("read", "/proc/modules"), /^i915 /m);
  assert.doesNotMatch(await print("list", "/usr/sbin"), /fstrim/);
}, long);

bootTest("a rollback returns to the extensions of the other slot", async () => {
  await restart(["rollback", "--wait=false"]);
  await assertRuns("B", "permanent", "util-linux-tools");
  assert.doesNotMatch(await print("services"), /ext-iscsid/);
}, long);

/** Upgrades the machine, and pauses it for `damage` as soon as the installer has ended. */
function upgradeWith(damage: () => Promise<unknown>): Promise<void> {
  const { vm } = machine.node;
  return restart(["upgrade", "--wait=false", "--image", installer], async (from) => {
    await vm.until(/installer: \S+ is installed on /, UPGRADE_MS, from);
    await vm.monitor("stop");
    await damage();
    await vm.monitor("cont");
  });
}

bootTest("an upgrade rolls back when an extension's file is deleted", async () => {
  await upgradeWith(() => mtools("mdel", layerPath("a", "i915")));
  const message = await assertRuns("B", "rolledBack", "util-linux-tools");
  assert.match(message, /the extension i915 is missing: the boot loader did not find its file/);
}, long);

bootTest("an upgrade rolls back when one byte of an extension is changed", async () => {
  await upgradeWith(async () => {
    const copy = join(directory, "layer.raw");
    await mtools("mcopy", layerPath("a", "iscsi-tools"), copy);
    const bytes = await Deno.readFile(copy);
    bytes[bytes.length >> 1]! ^= 1;
    await Deno.writeFile(copy, bytes);
    await mtools("mcopy", "-o", copy, layerPath("a", "iscsi-tools"));
    // The old slot loses a file, too.
    await mtools("mdel", layerPath("b", "util-linux-tools"));
  });
  const message = await assertRuns("B", "rolledBack");
  assert.match(message, /the extension iscsi-tools is missing: its file does not match the signed/);
}, long);

bootTest("a permanent release runs without an extension whose file is gone", async () => {
  assert.doesNotMatch(await print("list", "/usr/sbin"), /fstrim/);
  await selectExtensions("util-linux-tools");
  await untilWhySays(/lists the extension util-linux-tools, but it is not installed/);
}, long);
