import assert from "node:assert/strict";
import type { Provisioning } from "$lib/config/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import type { Host } from "../init/host.ts";
import type { Disks } from "./disks.ts";
import type { Volumes } from "./volumes.ts";
import { volumesSetting } from "./volumes_setting.ts";

/**
 * Returns the problems of a machine whose disk `vdb` is EPHEMERAL, with the `/var` of this host.
 */
async function problemsOf(ephemeral: Provisioning) {
  const volumes = { apply: async () => [] } as unknown as Volumes;
  const disks = {
    blockDevices: async () => [{ name: "vdb", volumeName: "EPHEMERAL" }],
    diskSpecs:
      async () => [{ id: "vdb", dev_path: "/dev/vdb", size: 2 ** 50, transport: "virtio" }],
  } as unknown as Disks;
  const setting = volumesSetting(volumes, disks, { has: { disks: true } } as Host["platform"]);
  const { signal } = new AbortController();
  return await setting.apply({ wanted: [], ephemeral }, undefined, signal) ?? [];
}

Deno.test({
  name: "volumesSetting() reports /var on a disk that its selector does not match",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const on = (transport: string) => ({
      diskSelector: { match: `disk.transport == "${transport}"` },
    });
    assert.deepEqual(await problemsOf(on("virtio")), []);
    assert.deepEqual(await problemsOf(on("nvme")), [{
      code: "volume.notAsConfigured",
      subject: "EPHEMERAL",
      detail: "/var is on /dev/vdb, which does not match its disk selector",
    }]);
  },
});

Deno.test({
  name: "volumesSetting() advises a reboot for a small /var, and says what a reset erases",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const problems = await problemsOf({ minSize: 2 ** 49 });
    assert.match(problems.map(problemText).join(), /below minSize; .*reboot to grow it .* erases/);
  },
});
