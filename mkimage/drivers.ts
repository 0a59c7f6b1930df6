/**
 * Selects the drivers of disk controllers and network cards, and their firmware. The image has all
 * that Debian has in `DIRECTORIES`, with the exceptions below. docs/hardware.md lists these, too.
 */
import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { loadOrder, type ModuleIndex } from "$lib/kmod/mod.ts";
import type { Inputs } from "./archives.ts";
import type { Tree } from "./files.ts";
import { builtinFirmware, indexModules, type KernelModules, readModules } from "./module_set.ts";
import { allowedModules, ALWAYS_MODULES } from "./modules.ts";
import { FIRMWARE_PACKAGES } from "./packages.ts";

/** Directories below kernel/drivers. */
const DIRECTORIES = [
  ...["ata", "message/fusion", "net/ethernet", "net/phy", "nvme/host", "pci/controller", "scsi"],
  "ufs",
];

/** Drivers from other directories, which are mostly for phones and laptops. */
const SINGLE_DRIVERS = [
  ...["asix", "aqc111", "lan78xx", "r8153_ecm", "smsc75xx", "smsc95xx", "rtsx_pci_sdmmc"],
];

/**
 * Loaded only by `machine.kernel.modules`, as are their dependencies. The driver of Thunderbolt
 * would disconnect the devices that the firmware has set up.
 */
const ON_REQUEST = ["uinput", "uhid", "joydev", "thunderbolt_net"];

/** Modules that are left out, by reason. A name stands for a module or for a directory. */
const EXCEPTIONS: Readonly<Record<string, readonly string[]>> = {
  "network cards from before 2010 that no hypervisor emulates": [
    ...["3com", "adaptec", "agere", "alteon", "dlink", "fujitsu", "micrel", "natsemi", "neterion"],
    ...["packetengines", "rdc", "silan", "sis", "smsc", "sun", "ti", "xircom", "amd8111e", "atl1"],
    ...["atl2", "axnet_cs", "b44", "cxgb", "cxgb3", "de2104x", "dmfe", "nmclan_cs", "pcnet_cs"],
    ...["qla3xxx", "sfc_falcon", "uli526x", "via_velocity", "winbond_840", "xircom_cb"],
  ],
  "rare cards that need large firmware": ["brocade", "cavium", "myricom", "netronome", "netxen"],
  "parallel ATA and SCSI, and other controllers from before 2010": [
    ...["3w_xxxx", "a100u2w", "acard_ahci", "advansys", "aic7xxx", "aic94xx", "am53c974"],
    ...["atp870u", "bfa", "dc395x", "dmx3191d", "esas2r", "esp_scsi", "initio", "ipr", "ips"],
    ...["megaraid_mbox", "megaraid_mm", "mptctl", "mptfc", "mptlan", "myrb", "myrs", "pata_*"],
    ...["pcmcia", "pdc_adma", "pmcraid", "qla1280", "qlogicfas408", "sata_promise", "sata_qstor"],
    ...["sata_sis", "sata_svw", "sata_sx4", "sata_uli", "sata_vsc", "stex", "wd719x"],
  ],
  "iSCSI, FCoE and RDMA in the hardware of network cards": [
    ...["be2iscsi", "bnx2fc", "bnx2i", "cnic", "csiostor", "cxgbi", "fcoe", "iscsi_boot_sysfs"],
    ...["libcxgb", "nvme_rdma", "qedf", "qedi", "qla4xxx", "scsi_transport_srp"],
  ],
  "parts of boards and phones for which there is no image": [
    ...["ahci_ceva", "ahci_mvebu", "ahci_qoriq", "ahci_tegra", "dwmac_imx", "dwmac_ipq806x"],
    ...["dwmac_mediatek", "dwmac_meson", "dwmac_meson8b", "dwmac_qcom_ethqos", "dwmac_rk"],
    ...["dwmac_sun8i", "dwmac_sunxi", "freescale", "mediatek", "mscc_ocelot_switch_lib"],
    ...["octeontx2", "pci_meson", "ufs_exynos", "ufs_qcom"],
  ],
  "tapes, targets and tools": ["ch", "scsi_debug", "st", "tcm_qla2xxx"],
};

/** Returns the drivers of a kernel that the image has in addition to `allowedModules()`. */
export function derivedDrivers({ files }: Pick<KernelModules, "files">): string[] {
  const exceptions = new Set(Object.values(EXCEPTIONS).flat());
  const derived = [...files].filter(([name, file]) =>
    DIRECTORIES.some((directory) => file.startsWith(`kernel/drivers/${directory}/`)) &&
    ![name, name.replace(/_.*/, "_*"), ...file.split("/")].some((part) => exceptions.has(part))
  );
  return [...derived.map(([name]) => name), ...SINGLE_DRIVERS];
}

/** Returns the modules of the root filesystem. Derived drivers are late: see `isLate()`. */
export async function imageModules(kernel: KernelModules): Promise<ModuleIndex> {
  const first = await indexModules(kernel, allowedModules(), ALWAYS_MODULES);
  const { modules } = await indexModules(kernel, derivedDrivers(kernel), []);
  const late = Object.entries(modules).filter(([name]) => !first.modules[name])
    .map(([name, entry]) => [name, { ...entry, late: true }]);
  const requested = Object.entries((await indexModules(kernel, ON_REQUEST, [])).modules)
    .filter(([name]) => !first.modules[name] && !modules[name])
    .map(([name, entry]) => [name, { ...entry, aliases: [] }]);
  return {
    ...first,
    modules: { ...first.modules, ...Object.fromEntries([...late, ...requested]) },
  };
}

/** Firmware that modules name and that is left out. */
const UNUSED_FIRMWARE = [
  // These cards and machines have it in their flash memory.
  /^(cxgb4\/|isci\/|ql2\d+_fw\.bin$|phanfw\.bin$|renesas_usb_fw\.mem$)/,
  // Only used if the newer version is missing.
  /^bnx2x\/.*-7\.13\.15\.0\.fw$/,
  // Updates for encrypted virtual machines.
  /^amd\/amd_sev_/,
];

/** Returns the directories of the packages with firmware. */
export function firmwareOf(inputs: Inputs): string[] {
  return FIRMWARE_PACKAGES.map((name) => inputs.get(name).directory);
}

/**
 * Copies the firmware that the modules name from the unpacked packages in `directories`. For a
 * kernel without modules, these are its built-in drivers.
 *
 * @throws {Error} if none of them has a file
 */
export async function layOutFirmware(
  tree: Tree,
  { kernel, modules }: { readonly kernel: KernelModules; readonly modules: ModuleIndex },
  directories: readonly string[],
): Promise<void> {
  const drivers = kernel.files.size === 0
    ? await builtinFirmware(kernel)
    : await readModules(kernel, Object.keys(modules.modules));
  for (const [name, { firmware }] of drivers) {
    for (const file of firmware.filter((one) => !UNUSED_FIRMWARE.some((rule) => rule.test(one)))) {
      const source = directories.map((directory) => join(directory, "lib/firmware", file))
        .find((path) => existsSync(path));
      if (source === undefined) {
        throw new Error(
          `Cannot find the firmware ${file} for ${name}: no package provides it; add one to ` +
            "FIRMWARE_PACKAGES, or an exception to mkimage/drivers.ts",
        );
      }
      await tree.copy(source, `/usr/lib/firmware/${file}`);
    }
  }
}

/** From this size, Debian's compressed module is smaller than the module in the root filesystem. */
const LARGE_BYTES = 100_000;

/** Modules that most boots load besides `always`. xz would take too long to unpack them. */
const COMMON_MODULES = [
  ...["aesni_intel", "bridge", "dm_crypt", "isofs", "kvm_amd", "kvm_intel", "nf_tables", "vfat"],
  "vxlan",
];

/** Returns the index with Debian's compressed file for each large module that few nodes load. */
export function withCompressedFiles({ directory }: KernelModules, index: ModuleIndex): ModuleIndex {
  const common = loadOrder(index, [
    ...index.always,
    ...COMMON_MODULES.filter((one) => index.modules[one]),
  ]);
  const entries = Object.entries(index.modules).map(([name, entry]) => {
    const path = join(directory, entry.file);
    const isLarge = statSync(path).size >= LARGE_BYTES && existsSync(`${path}.xz`);
    return [
      name,
      isLarge && !common.includes(name) ? { ...entry, file: `${entry.file}.xz` } : entry,
    ];
  });
  return { ...index, modules: Object.fromEntries(entries) };
}
