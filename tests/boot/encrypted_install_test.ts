/**
 * Tests an installation from a CD with STATE and EPHEMERAL encrypted: secrets from before the
 * installation are on the disk only in encrypted form, and survive upgrade and rollback.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { type Document, parseDocument } from "yaml";
import { renamedInstaller } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, UPGRADE_MS } from "../support/node.ts";

const NEXT_TAG = "v0.6.2";
const PASSPHRASE = "a passphrase of EPHEMERAL";
/** This argument is on the disk in plain text, because boot loaders read it. */
const ARGUMENT = "talos.upgrade.trial=500";
const long = { unless: await diskSkipReason(), size: "long" } as const;

let directory: string;
let machine: CdNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "encrypted-install-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Enables encryption in the machine's configuration. */
function encrypt(document: Document): void {
  document.setIn(["machine", "systemDiskEncryption"], {
    // The machine derives this key itself, because it cannot read the configuration until STATE is
    // open.
    state: { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] },
    ephemeral: { provider: "luks2", keys: [{ slot: 0, static: { passphrase: PASSPHRASE } }] },
  });
}

/** Waits for the end of a boot after console offset `from`, and checks the release and the slot. */
async function assertRunsRelease(tag: string, slot: "A" | "B", from: number): Promise<void> {
  const { node, user, config } = machine;
  await node.vm.until(BOOTED, BOOT_MS, from);
  await node.ready();
  assert.match(await user.print(["get", "upgradestatus"]), new RegExp(`${tag} +${slot} +perman`));
  assert.equal(await user.print(["read", "/system/state/config.yaml"]), config);
  const mounts = await user.print(["read", "/proc/mounts"]);
  assert.match(mounts, /^\/dev\/dm-\d+ \/system\/state xfs rw,nosuid,nodev,noexec,/m);
  assert.match(mounts, /^\/dev\/dm-\d+ \/var xfs rw,/m);
}

/** Returns which of the strings occur in a file. */
async function foundIn(path: string, texts: readonly string[]): Promise<string[]> {
  const longest = Math.max(...texts.map((text) => text.length));
  const chunk = new Uint8Array(16 * 2 ** 20);
  const found = new Set<string>();
  using file = await Deno.open(path);
  for (let kept = 0;;) {
    const read = await file.read(chunk.subarray(kept));
    if (read === null) return texts.filter((text) => found.has(text));
    const held = new Uint8Array(chunk.buffer, 0, kept + read);
    const latin = new TextDecoder("latin1").decode(held);
    for (const text of texts) if (latin.includes(text)) found.add(text);
    // A string may continue in the next chunk.
    kept = Math.min(held.length, longest);
    chunk.copyWithin(0, held.length - kept, held.length);
  }
}

bootTest("a machine installs itself with STATE and EPHEMERAL encrypted", async () => {
  machine = await startCdNode(directory, {
    kernelArguments: [ARGUMENT],
    change: encrypt,
    // QEMU sets no system UUID by default.
    args: ["-uuid", crypto.randomUUID()],
  });
  const { node, user, tag } = machine;
  await machine.configure();
  const { index } = await node.vm.until(/reboot requested by installation/, UPGRADE_MS);
  await assertRunsRelease(tag, "A", index);
  assert.match(await user.print(["read", "/proc/cmdline"]), new RegExp(` ${ARGUMENT}\n?$`));
}, { ...long, startsMachine: true });

bootTest(
  "an upgrade and a rollback keep the configuration and both encrypted volumes",
  async () => {
    const { node, user, tag, images } = machine;
    images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory, "next"));
    const consoleOffset = async () => (await node.vm.console()).length;
    const upgrade = await consoleOffset();
    await user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`]);
    await node.vm.until(/slot B is healthy and now permanent/, UPGRADE_MS, upgrade);
    await assertRunsRelease(NEXT_TAG, "B", upgrade);
    const rollback = await consoleOffset();
    await user.print(["rollback", "--wait=false"]);
    await assertRunsRelease(tag, "A", rollback);
    assert.doesNotMatch((await node.vm.console()).slice(upgrade), /creating the (\S+ )?volume/);
  },
  long,
);

bootTest("the disk contains none of the secrets in plain text", async () => {
  const { node, user, disk, config } = machine;
  await user.print(["shutdown", "--wait=false"]);
  await node.vm.off(BOOT_MS);
  const document = parseDocument(config);
  const secrets = [
    ...[["machine", "token"], ["machine", "ca", "key"], ["cluster", "token"]],
    ...[["cluster", "ca", "key"], ["cluster", "secretboxEncryptionSecret"]],
  ].map((path) => {
    const value = document.getIn(path);
    assert.ok(typeof value === "string" && value.length > 16, path.join("."));
    return value;
  });
  assert.deepEqual(await foundIn(disk, [PASSPHRASE, ...secrets, ARGUMENT]), [ARGUMENT]);
}, long);
