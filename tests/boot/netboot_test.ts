/**
 * Tests a diskless machine that boots the files from `mkimage pxe`: iPXE in its network interface
 * downloads the script, the kernel and the initramfs, and the URL of the configuration contains the
 * machine's UUID.
 */
// @size all, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { PXE_SCRIPT } from "$lib/image/mod.ts";
import { buildPxe } from "../../mkimage/assets/release.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { BootServer } from "../support/boot_server.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, freshFirmware } from "../support/disk_image.ts";
import { DIST, EVENT_MS, startNode, textOf } from "../support/node.ts";

let directory: string;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "netboot-test-" });
});

Deno.test.afterAll(async () => {
  await Deno.remove(directory, { recursive: true });
});

for (
  const { name, uefi, ...needs } of [
    { name: "a BIOS", uefi: false, size: "all" },
    { name: "UEFI", uefi: true, size: "long", unless: await diskSkipReason() },
  ] as const
) {
  bootTest(`a machine with ${name} boots over the network with its own configuration`, async () => {
    await using server = new BootServer(join(directory, "pxe"));
    const uuid = crypto.randomUUID();
    await buildPxe({
      image: DIST,
      output: server.files,
      cache: CACHE,
      say: () => {},
      extraArguments: [
        `talos.config=${server.url("config.yaml")}?uuid=\${uuid}`,
        ...EMULATED_ARGUMENTS,
      ],
    });
    await using node = await startNode({
      netboot: server.url(PXE_SCRIPT),
      memoryMib: 2048,
      args: ["-uuid", uuid],
      ...uefi ? { firmware: await freshFirmware(directory) } : {},
      config: (text) => server.config = text,
    });
    await node.ready();
    // A slow machine may download it more than once.
    assert.deepEqual([...new Set(server.requestedUuids)], [uuid]);
    const read = (path: string) => textOf(node.machine.read({ path }, { timeoutMs: EVENT_MS }));
    assert.ok((await read("/proc/cmdline")).includes(`/config.yaml?uuid=${uuid}`));
    assert.match(await read("/proc/mounts"), /^\/dev\/dm-0 \/ squashfs ro,/m);
  }, needs);
}
