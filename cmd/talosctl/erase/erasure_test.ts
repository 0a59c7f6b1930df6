import assert from "node:assert/strict";
import { destroys, type Erasure, type NodeStorage } from "./erasure.ts";

const encryption = { keys: [{ slot: 0, tpm: {}, lockToState: true }] };
const STORAGE = {
  machine: {
    disks: [{ device: "/dev/sdc", partitions: [{ mountpoint: "/var/lib/extra/" }] }],
    volumes: {
      user: { near: {}, far: {}, locked: { encryption }, plain: { volumeType: "directory" } },
      raw: { block: {} },
    },
  },
  systemDisk: "/dev/sda",
  devices: Object.entries({
    "u-near": "sda5",
    "r-block": "sda6",
    "u-far": "sdb1",
    "u-locked": "sdb2",
  })
    .map(([partition_label, name]) => (
      { partition_label, dev_path: `/dev/${name}`, parent_dev_path: `/dev/${name.slice(0, -1)}` }
    )),
} as unknown as NodeStorage;

const ERASURES: Record<string, Erasure> = {
  disk: { systemDisk: true },
  var: { labels: ["EPHEMERAL"] },
  state: { labels: ["STATE"] },
  sdb: { devices: ["/dev/sdb"] },
};

/** The erasures that destroy each path. */
const CASES = {
  "/var/db": "disk var",
  "/opt/local-path-provisioner/a": "disk var",
  "/var/mnt/near/db": "disk",
  "/var/mnt/far": "sdb",
  "/var/mnt/farther": "disk var",
  "/var/mnt/plain/db": "disk var",
  "/var/mnt/locked/db": "disk state sdb",
  "/var/lib/extra/db": "",
  "/dev/disk/by-partlabel/r-block": "disk",
  "/dev/mapper/luks2-r-block": "disk",
  "/dev/sdb1": "sdb",
  "/dev/sdd": "",
};

Deno.test("destroys() follows a path to the partition that holds it", () => {
  for (const [path, expected] of Object.entries(CASES)) {
    const found = Object.entries(ERASURES).filter(([, one]) => destroys(one, path, STORAGE));
    assert.equal(found.map(([name]) => name).join(" "), expected, path);
  }
});

Deno.test("destroys() assumes that a partition that wasn't reported is on the system disk", () => {
  assert.ok(destroys({ systemDisk: true }, "/var/mnt/far", { ...STORAGE, devices: [] }));
});
