/**
 * Tests a node that already has a configuration with invalid values, such as one saved by an older
 * release.
 */
import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

/** Invalid settings of different kinds, by their path in a JSON patch. */
const SETTINGS: Readonly<Record<string, unknown>> = {
  "/machine/certSANs/-": "10.8.0.11:50000",
  "/machine/disks": [{ device: "vdb", partitions: [{ mountpoint: "/var/mnt/extra" }] }],
  "/machine/files": [
    { op: "create", path: "/etc/motd", permissions: 0o644, content: "outside of /var\n" },
    { op: "append", path: "/etc/missing", permissions: 0o644, content: "no such file\n" },
  ],
  "/machine/install/image": "installer v0.1.0",
  "/machine/kubelet/extraArgs": { "max-podz": "250" },
  // The only network adapter, through which this test reaches the API.
  "/machine/network/interfaces": [{ interface: "eth0", cidr: "10.0.2.15" }],
  "/machine/registries/mirrors": { "docker.io": { endpoints: ["ftp://hub.lab.example"] } },
  "/machine/sysctls": { "vm.swappiness": "high" },
  "/machine/time": { servers: ["ntp.lab.example:123"] },
};

/**
 * The paths that the node reports for these settings. The sysctl and the second file pass
 * validation, and fail when the node applies them.
 */
const REPORTED_PATHS = [
  "machine.certSANs[1]",
  "machine.disks[0].device",
  "machine.files[0].path",
  "machine.files[1]",
  "machine.install.image",
  "machine.kubelet.extraArgs.max-podz",
  "machine.network.interfaces[0].cidr",
  'machine.registries.mirrors["docker.io"].endpoints[0]',
  'machine.sysctls["vm.swappiness"]',
  "machine.time.servers[0]",
];

bootTest("a node with ten invalid values starts its API and lists all ten", async () => {
  const patch = Object.entries(SETTINGS).map(([path, value]) => (
    { op: "add", path, value } as const
  ));
  await using node = await startNode({ config: (yaml) => applyPatch(yaml, patch) });
  await node.ready();
  await using user = await Talosctl.administrator(node);
  // Files and sysctls are applied towards the end of the boot.
  await node.vm.until(BOOTED, BOOT_MS);
  await until(
    async () => {
      const table = await user.print(["get", "invalidsettings"]);
      const rows = table.trimEnd().split("\n").slice(1).map((line) => line.split(/ {2,}/));
      assert.deepEqual(rows.map((row) => row[3]).toSorted(), REPORTED_PATHS);
    },
    EVENT_MS,
    node.vm,
  );
  const output = await node.vm.console();
  const warnings = output.match(/configuration: .*; this value is ignored/g);
  const refused = output.match(/problem config\.(sysctl|file)Refused/g);
  assert.deepEqual([new Set(warnings).size, new Set(refused).size], [REPORTED_PATHS.length - 2, 2]);
});
