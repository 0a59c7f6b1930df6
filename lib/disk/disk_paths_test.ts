/** Covers the hardware that QEMU lacks. tests/boot/udev_test.ts compares the rest with udev. */
import assert from "node:assert/strict";
import { diskPaths } from "./disk_paths.ts";
import { fakeSysfs } from "./testing/sysfs.ts";

const PCI = "pci0000:00";
const IQN = "iqn.2021-03.example.lab:db";
const ISCSI = `ip-10.9.0.5:3260-iscsi-${IQN}`;
const SATA = `${PCI}/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0/block/sda`;

const SYS = fakeSysfs({
  [`/sys/devices/${SATA}/device/vendor`]: "ATA",
  [`/sys/devices/${PCI}/0000:00:06.0`]: "config host4 host5",
  "/sys/class/ata_port/ata1/port_no": "1",
  "/sys/class/fc_transport/target1:0:2/port_name": "0x5006016090203181",
  "/sys/class/sas_port/port-0:0:3/num_phys": "1",
  "/sys/class/sas_port/port-0:1/num_phys": "4",
  "/sys/class/sas_device/expander-0:0/sas_address": "0x500056b3",
  "/sys/class/sas_device/end_device-0:0:3/phy_identifier": "11",
  "/sys/class/sas_device/end_device-0:1/sas_address": "0x500a0984",
  "/sys/class/iscsi_session/session1/targetname": IQN,
  "/sys/class/iscsi_session/session2/targetname": "../../x",
  ...Object.fromEntries([1, 2].flatMap((session) => [
    [`/sys/class/iscsi_connection/connection${session}:0/persistent_address`, "10.9.0.5"],
    [`/sys/class/iscsi_connection/connection${session}:0/persistent_port`, "3260"],
  ])),
  [`/sys/devices/${PCI}/0000:00:0e.0/pci10000:e0/10000:e1:00.0/nvme/nvme0/nvme0n1/nsid`]: "1",
});

/** A directory below /sys/devices, and udev's names. */
const CASES: readonly (readonly [string, string[]])[] = [
  [`${PCI}/0000:00:02.0/virtio0/block/vda`, ["pci-0000:00:02.0", "virtio-pci-0000:00:02.0"]],
  [SATA, ["pci-0000:00:1f.2-ata-1.0", "pci-0000:00:1f.2-ata-1"]],
  [`${PCI}/0000:00:1c.0/0000:02:00.0/virtio1/host2/target2:0:1/2:0:1:3/block/sdb`, [
    "pci-0000:02:00.0-scsi-0:0:1:3",
  ]],
  [`${PCI}/0000:00:1d.0/usb2/2-1/2-1.4/2-1.4:1.0/host6/target6:0:0/6:0:0:0/block/sdc`, [
    "pci-0000:00:1d.0-usb-0:1.4:1.0-scsi-0:0:0:0",
  ]],
  ["platform/host3/session1/target3:0:0/3:0:0:2/block/sdd", [`${ISCSI}-lun-2`]],
  ["platform/host3/session1/target3:0:0/3:0:0:300/block/sdd", [
    `${ISCSI}-lun-0x012c000000000000`,
  ]],
  ["platform/host3/session2/target3:0:0/3:0:0:2/block/sdd", []],
  [`${PCI}/0000:00:06.0/host5/target5:0:1/5:0:1:0/block/sda`, ["pci-0000:00:06.0-scsi-1:0:1:0"]],
  [`${PCI}/0000:00:04.0/host1/rport-1:0-2/target1:0:2/1:0:2:7/block/sda`, [
    "pci-0000:00:04.0-fc-0x5006016090203181-lun-7",
  ]],
  [
    `${PCI}/0000:00:05.0/host0/port-0:0/expander-0:0/port-0:0:3/end_device-0:0:3/target0:0:3/0:0:3:0/block/sda`,
    ["pci-0000:00:05.0-sas-exp0x500056b3-phy11-lun-0"],
  ],
  [`${PCI}/0000:00:05.0/host0/port-0:1/end_device-0:1/target0:0:1/0:0:1:2/block/sda`, [
    "pci-0000:00:05.0-sas-0x500a0984-lun-2",
  ]],
  [`${PCI}/0000:00:0e.0/pci10000:e0/10000:e1:00.0/nvme/nvme0/nvme0n1`, [
    "pci-0000:00:0e.0-pci-10000:e1:00.0-nvme-1",
  ]],
  [
    "LNXSYSTM:00/ACPI0004:00/VMBUS:00/f8b3781b-1e82-4818-a1c3-63d806ec15bb/host1/target1:0:0/1:0:0:4/block/sdc",
    ["acpi-VMBUS:00-vmbus-f8b3781b1e824818a1c363d806ec15bb-lun-4"],
  ],
  [
    `platform/scb/fd500000.pcie/${PCI}/0000:01:00.0/usb2/2-2/2-2:1.0/host0/target0:0:0/0:0:0:0/block/sda`,
    ["platform-fd500000.pcie-pci-0000:01:00.0-usb-0:2:1.0-scsi-0:0:0:0"],
  ],
  ["platform/fe340000.mmc/mmc_host/mmc0/mmc0:aaaa/block/mmcblk0", ["platform-fe340000.mmc"]],
  ["platform/fe340000.mmc/mmc_host/mmc0/mmc0:aaaa/block/mmcblk0/mmcblk0boot1", [
    "platform-fe340000.mmc-boot1",
  ]],
  ["vbd-51712/block/xvda", []],
  ["virtual/block/loop0", []],
];

Deno.test("diskPaths() returns udev's names", async () => {
  for (const [path, paths] of CASES) {
    assert.deepEqual(await diskPaths(SYS, `/sys/devices/${path}`), paths, path);
  }
});
