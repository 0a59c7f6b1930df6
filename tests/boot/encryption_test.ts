/**
 * Tests a disk with STATE and EPHEMERAL encrypted: cryptsetup recognizes LUKS2, and later boots
 * open both volumes.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { parseDocument } from "yaml";
import { isOnPath } from "../../mkimage/tools.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, makeDisk, openPartition, testFirmware } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, type Node, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";
import { assertVarDataKept, VAR_DATA, withVarData } from "../support/var_data.ts";

const MIB = 2 ** 20;
const PASSPHRASE = "a passphrase of the test";
const STATE_KEYS = [{ slot: 0, nodeID: {} }];
const NEXT_STATE_KEYS = [{ slot: 1, nodeID: {} }];
const KEYS = [{ slot: 0, nodeID: {} }, { slot: 1, static: { passphrase: PASSPHRASE } }];
/** QEMU sets no system UUID by default. */
const UUID = ["-uuid", crypto.randomUUID()];
/** The passphrase that a `nodeID` key stands for. */
const STATE_PASSPHRASE = `${UUID[1]}STATE`;
const tools = await isOnPath("cryptsetup") ? undefined : "cryptsetup is not installed";
const long = { unless: await diskSkipReason() ?? tools, size: "long" } as const;

let directory: string;
let disk: string;
let node: Node;
let user: Talosctl;
let yaml = "";

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "encryption-test-" });
});

Deno.test.afterAll(async () => {
  await node?.[Symbol.asyncDispose]();
  await user?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns the configuration with both volumes encrypted. STATE has these keys. */
function encrypted(yaml: string, stateKeys: unknown): string {
  const document = parseDocument(yaml);
  const ephemeral = { provider: "luks2", keys: KEYS };
  const state = { provider: "luks2", keys: stateKeys };
  document.setIn(["machine", "systemDiskEncryption"], { ephemeral, state });
  return document.toString();
}

/** Returns the output of `cryptsetup luksDump` for the first 24 MiB of a partition. */
async function dumpOf(label: string): Promise<string> {
  const file = join(directory, label);
  await using partition = await openPartition(disk, label);
  await Deno.writeFile(file, await partition.read(0, 24 * MIB));
  const dump = await new Deno.Command("cryptsetup", { args: ["luksDump", file] }).output();
  return new TextDecoder().decode(dump.stdout);
}

/** Returns whether cryptsetup opens the copied start of a partition with a passphrase. */
async function opens(label: string, passphrase: string): Promise<boolean> {
  const key = join(directory, "key");
  await Deno.writeTextFile(key, passphrase);
  const args = ["open", "--test-passphrase", "--key-file", key, join(directory, label), "x"];
  return (await new Deno.Command("cryptsetup", { args }).output()).success;
}

bootTest(
  "a node has STATE and /var on LUKS2, logs no passphrase and rejects the replacement of all keys",
  async () => {
    disk = await makeDisk(directory, 2 * 2 ** 30);
    node = await startNode({
      disks: [disk],
      firmware: await testFirmware(directory),
      memoryMib: 2048,
      args: UUID,
      config: (text) => withVarData(yaml = encrypted(text, STATE_KEYS)),
    });
    user = await Talosctl.administrator(node);
    // Later configurations do not write the file.
    await user.file("config.yaml", node.identity.config);
    await node.vm.until(
      /maintenance mode: talos\.config does not point to a configuration/,
      BOOT_MS,
    );
    const insecure = ["--insecure", "--nodes", node.address];
    // The console shows maintenance mode before apid has started.
    await until(async () => void await user.print(["disks", ...insecure]), EVENT_MS, node.vm);
    const exposed = await user.file("exposed.yaml", encrypted(yaml, KEYS));
    const { stderr } = await user.run(["apply-config", ...insecure, "--file", exposed]);
    assert.match(stderr, /a static key for STATE is stored in plain text/);
    await user.print(["apply-config", ...insecure, "--file", "config.yaml"]);
    await node.vm.until(BOOTED, BOOT_MS);
    await node.ready();
    const mounts = await user.print(["read", "/proc/mounts"]);
    assert.match(mounts, /^\/dev\/dm-\d+ \/var xfs rw,/m);
    assert.match(mounts, /^\/dev\/dm-\d+ \/system\/state xfs rw,nosuid,nodev,noexec,/m);
    const console = await node.vm.console();
    assert.match(console, /\/dev\/vda4 is encrypted \(LUKS2\); opened as \/dev\/dm-/);
    for (
      const text of [console, await user.print(["dmesg"]), await user.print(["logs", "machined"])]
    ) {
      assert.ok(!text.includes(PASSPHRASE) && !text.includes(STATE_PASSPHRASE));
    }
    const other = await user.file(
      "other.yaml",
      yaml.replace(PASSPHRASE, "x").replace("nodeID: {}", "static: {passphrase: y}"),
    );
    const refused = await user.run(["apply-config", "--on-reboot", "-f", other]);
    assert.match(refused.stderr, /none of the current encryption keys would remain/);
  },
  { ...long, startsMachine: true },
);

bootTest(
  "the next boot replaces the keys of STATE and still finds the configuration and the data",
  async () => {
    assert.match(await dumpOf("STATE"), /Version:\s+2\n[^]*Label:\s+STATE\n/);
    assert.ok(await opens("STATE", STATE_PASSPHRASE));
    const next = encrypted(yaml, NEXT_STATE_KEYS);
    const from = (await node.vm.console()).length;
    await user.print(["apply-config", "-f", await user.file("next.yaml", next)]);
    await node.vm.until(/keys for STATE on \/dev\/vda3 now match the config/, BOOT_MS, from);
    await node.vm.until(BOOTED, BOOT_MS, from);
    await node.ready();
    assert.equal(await user.print(["read", "/system/state/config.yaml"]), next);
    await assertVarDataKept(user);
    const { code, stderr } = await user.run([
      ...["patch", "mc", "--on-reboot", "-p"],
      JSON.stringify([{ op: "remove", path: "/machine/systemDiskEncryption/state" }]),
    ]);
    assert.equal(code, 1);
    assert.match(stderr, /systemDiskEncryption\.state: .* cannot be decrypted/);
    await user.print(["shutdown", "--wait=false"]);
    await node.vm.off(BOOT_MS);
    await node[Symbol.asyncDispose]();
    assert.deepEqual((await dumpOf("STATE")).match(/\d+: luks2/g), ["1: luks2"]);
    assert.ok(await opens("STATE", STATE_PASSPHRASE));
  },
  { ...long, startsMachine: true },
);

bootTest(
  "cryptsetup opens the partition with the passphrase, and its data is not in plain text",
  async () => {
    assert.match(await dumpOf("EPHEMERAL"), /Version:\s+2\n[^]*Label:\s+EPHEMERAL\n/);
    assert.ok(await opens("EPHEMERAL", PASSPHRASE));
    assert.ok(!await opens("EPHEMERAL", "another"));
    await using partition = await openPartition(disk, "EPHEMERAL");
    const data = await partition.read(16 * MIB, 4);
    assert.notEqual(new TextDecoder().decode(data), "XFSB");
    const search = await new Deno.Command("grep", { args: ["-qF", VAR_DATA, disk] }).output();
    assert.equal(search.code, 1);
  },
  long,
);

bootTest("a later boot opens both volumes without formatting them, and has the data", async () => {
  node = await startNode({
    identity: node.identity,
    disks: [disk],
    firmware: await testFirmware(directory),
    memoryMib: 2048,
    args: UUID,
  });
  await node.vm.until(BOOTED, BOOT_MS);
  const console = await node.vm.console();
  for (const place of ["/var", "/system/state"]) {
    assert.match(console, new RegExp(`${place} is on /dev/dm-\\d+`));
  }
  assert.doesNotMatch(console, /creating (the (\S+ )?volume|its filesystem)|maintenance mode/);
  await node.ready();
  await assertVarDataKept(user);
}, long);
