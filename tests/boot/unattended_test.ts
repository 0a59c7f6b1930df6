/**
 * Tests an installation that needs no API calls: the machine boots from a CD, downloads its
 * configuration from a URL, installs itself, restarts the installation after a power failure, and
 * keeps the data on its disk.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { parseDocument } from "yaml";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { openBlockFile, readGpt } from "$lib/disk/mod.ts";
import { blankDisk } from "../support/disks.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, makeCd, openPartition, testFirmware } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import {
  installerOf,
  mirrorInstallers,
  REPOSITORY,
  type ServedInstallers,
  serveInstallers,
} from "../support/installers.ts";
import {
  BOOT_MS,
  builtManifest,
  DIST,
  EVENT_MS,
  type Node,
  type NodeOptions,
  startNode,
  until,
  UPGRADE_MS,
} from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const DISK_BYTES = 3 * 2 ** 30;
const long = { unless: await diskSkipReason(), size: "long" } as const;

let directory: string;
let disk: string;
let registry: ServedInstallers;
let machine: NodeOptions;
let node: Node;
let user: Talosctl;
let tag = "";
/** The configuration that the machine downloads. */
let yaml = "";
let fetches = 0;
let server: Deno.HttpServer<Deno.NetAddr> | undefined;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "unattended-test-" });
  disk = join(directory, "disk.raw");
});

Deno.test.afterAll(async () => {
  await node?.[Symbol.asyncDispose]();
  await registry?.[Symbol.asyncDispose]();
  await server?.shutdown();
  await user?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns the generated configuration with this machine's host name and the test's installer. */
function configured(text: string): string {
  const document = parseDocument(text);
  document.setIn(["machine", "install", "image"], `${REPOSITORY}:${tag}`);
  document.setIn(["machine", "install", "extraKernelArgs"], EMULATED_ARGUMENTS);
  mirrorInstallers(document, registry);
  document.setIn(["machine", "network", "hostname"], "unattended");
  return document.toString();
}

bootTest("a power failure interrupts an installation from a CD", async () => {
  tag = (await builtManifest()).version;
  registry = serveInstallers({ [tag]: await installerOf(DIST, join(directory, "installer")) });
  server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, () => {
    fetches++;
    return new Response(yaml);
  });
  const url = `http://10.0.2.2:${server.addr.port}/config.yaml`;
  const cd = await makeCd(directory, [`talos.config=${url}`]);
  await blankDisk(disk, DISK_BYTES);
  machine = {
    disks: [disk],
    cds: [cd],
    memoryMib: 2048,
    firmware: await testFirmware(directory),
  };
  node = await startNode({
    ...machine,
    config: (text) => yaml = configured(text),
  });
  user = await Talosctl.administrator(node);
  await node.vm.until(/installer: installing v\S+ to \/dev\/vda/, BOOT_MS);
  await until(
    async () => {
      await using blockFile = await openBlockFile(disk);
      const reading = await readGpt(blockFile);
      assert.ok(reading && reading.fault === undefined, "a whole partition table");
    },
    EVENT_MS,
    node.vm,
  );
  await node[Symbol.asyncDispose]();
}, { ...long, startsMachine: true });

bootTest("the next boot repeats the installation, and then the disk boots", async () => {
  const { address } = node;
  node = await startNode({
    ...machine,
    forwards: [{ address, port: 50000, guestPort: 50000 }],
  });
  await node.vm.until(/\/dev\/vda: an installation was interrupted/, BOOT_MS);
  await node.vm.until(new RegExp(`installer: ${tag} is installed on /dev/vda`), UPGRADE_MS);
  const { index } = await node.vm.until(/reboot requested by installation/, BOOT_MS);
  await node.vm.until(BOOTED, BOOT_MS, index);
  assert.match(await user.print(["get", "upgradestatus"]), new RegExp(`${tag} +A +permanent`));
  const mounts = await user.print(["read", "/proc/mounts"]);
  assert.match(mounts, /^\/dev\/vda4 \/var xfs rw,/m);
}, { ...long, startsMachine: true });

bootTest("a reboot keeps the configuration, the host name and /var", async () => {
  const persistentState = async () => ({
    config: await user.print(["read", "/system/state/config.yaml"]),
    name: await user.print(["read", "/proc/sys/kernel/hostname"]),
    state: await volumeId("STATE"),
    ephemeral: await volumeId("EPHEMERAL"),
  });
  const before = await persistentState();
  assert.equal(before.name, "unattended\n");
  const from = (await node.vm.console()).length;
  await user.print(["reboot", "--wait=false"]);
  await node.vm.until(/reboot sequence: done/, BOOT_MS, from);
  await node.vm.until(BOOTED, BOOT_MS, from);
  assert.deepEqual(await persistentState(), before);
  assert.doesNotMatch(
    (await node.vm.console()).slice(from),
    /creating the (\S+ )?volume|installer:/,
  );
}, long);

bootTest(
  "/proc/cmdline hides the configuration URL, and the machine downloads it again after STATE is wiped",
  async () => {
    assert.doesNotMatch(await user.print(["read", "/proc/cmdline"]), /talos\.config|config\.yaml/);
    const from = (await node.vm.console()).length;
    const before = fetches;
    const labels = ["--system-labels-to-wipe", "STATE"];
    await user.print([
      "-n",
      node.address,
      "reset",
      "--wait=false",
      "--graceful=false",
      "--reboot",
      ...labels,
    ]);
    await node.vm.until(/wiped \/dev\/vda3/, BOOT_MS, from);
    await node.vm.until(BOOTED, BOOT_MS, from);
    // A slow machine may download it more than once.
    assert.ok(fetches > before);
  },
  long,
);

/** Returns the UUID of the filesystem in a partition. */
async function volumeId(label: string): Promise<string> {
  await using partition = await openPartition(disk, label);
  return (await partition.read(0, 48)).subarray(32).toHex();
}
