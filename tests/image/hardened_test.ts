/** Keeps the drivers of the flavor `hardened` in step with the modules of the default flavor. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { type ModuleIndex, nameOfFile } from "$lib/kmod/mod.ts";
import { BUILTIN_FILE } from "../../mkimage/kernel/build.ts";
import { allowedModules, EARLY_MODULES, EARLY_WATCHDOGS } from "../../mkimage/modules.ts";
import { DIST } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { noImage } from "./built.ts";

/** Modules that the hardened kernel lacks, by reason. */
const EXCEPTIONS: Readonly<Record<string, string>> = {
  "large drivers for few machines, which each node would have in its memory":
    `cxgb4 cxgb4vf dwmac_generic dwmac_intel fnic hinic ionic lpfc pm80xx qede qla2xxx qlcnic sfc
    sfc_siena snic ufshcd_pci`,
  "old or rare controllers and cards":
    `3w_9xxx 3w_sas atl1e e100 forcedeth hptiop jme lan743x lan78xx megaraid ne2k_pci
    rtsx_pci_sdmmc sata_nv sata_sil sata_via scsi_dh_hp_sw skge sky2 smsc75xx smsc95xx tehuti tulip
    via_rhine`,
  "PHYs of embedded boards; the kernel has a generic driver":
    `amd at803x bcm87xx cicada cortina davicom dp83640 dp83822 dp83848 dp83867 dp83tc811 dp83td510
    et1011c icplus lxt microchip microchip_t1 mscc national qsemi rockchip sfp ste10Xp teranetics
    uPD60620 vitesse`,
  "for servers with arm64; Debian also builds them for amd64": "gpio_keys xhci_plat_hcd",
  "a large interface for unprivileged programs": "kvm_amd kvm_intel",
  "loaded only on request; built in, each node would expose them":
    "joydev thunderbolt_net uhid uinput",
  "optional sensors, CPU frequency governors and storage drivers":
    `adiantum bcache chacha_generic cpufreq_conservative cpufreq_powersave cpufreq_userspace drivetemp
    fam15h_power i5500_temp i5k_amb it87 k8temp nct6683 nct6775 nhpoly1305 nvme_loop nvmet_tcp
    ublk_drv uio_pci_generic`,
  "built in, they would take /dev/watchdog from the chipset": "ipmi_watchdog softdog",
  "only in extensions, which the hardened flavor leaves out":
    "amdgpu binfmt_misc i915 mei_gsc mei_gsc_proxy mei_pxp mlx5_ib nvme_rdma xe",
};

/** Modules that only the hardened kernel has, by reason. */
const ONLY_HARDENED: Readonly<Record<string, string>> = {
  "defaults of the kernel for PCs, which no add-on needs":
    `8250_exar 8250_lpss acpi_mdio cdc_subset configs dw_dmac_core fwnode_mdio ghes_edac
    intel_cstate intel_uncore msdos net1080 netconsole p8022 psnap rapl serport via_rng zaurus`,
  "features of hypervisors that a node does not use":
    `9pnet_fd hv_sock hyperv_keyboard ptp_vmw sev_guest tsm virtio_input vsock_loopback xen_evtchn
    xen_gntalloc xen_gntdev xen_privcmd xenfs`,
  "helpers that parse the packets of old protocols":
    "nf_conntrack_ftp nf_conntrack_irc nf_conntrack_sip nf_nat_ftp nf_nat_irc nf_nat_sip",
  "rare rules, tunnels and diagnostics":
    `ah6 authencesn cls_cgroup fou6 ip6t_ipv6header nft_dup_netdev sctp_diag ts_fsm vsock_diag
    xt_TRACE`,
  "Open vSwitch uses the links of vxlan, geneve and ip_gre instead":
    "vport_geneve vport_gre vport_vxlan",
  "storage that common add-ons do not use by default":
    "blake2b_generic btrfs erofs xxhash_generic zram",
  "an NFS server, block layouts and Kerberos need programs on the host":
    "auth_rpcgss blocklayoutdriver nfsd rpcsec_gss_krb5",
  "libraries that Debian's modules do not need": "libcurve25519",
};

const reason = await noImage();

const test = (name: string, fn: () => Promise<void>) =>
  Deno.test({ name: reason ? `${name} (${reason})` : name, ignore: reason !== undefined, fn });

function namesIn(...texts: string[]): Set<string> {
  return new Set(texts.join(" ").trim().split(/\s+/));
}

/** Reads a file in the image's directory of modules. */
async function readOfModules(name: string): Promise<string> {
  const { kernel } = JSON.parse(await Deno.readTextFile(join(DIST, "manifest.json")));
  const path = `usr/lib/modules/${kernel}/${name}`;
  return await run("unsquashfs", ["-cat", join(DIST, "rootfs.sqsh"), path]);
}

test("the hardened kernel has the image's modules, with exceptions", async () => {
  const { modules }: ModuleIndex = JSON.parse(await readOfModules("index.json"));
  const builtin = namesIn(await Deno.readTextFile(BUILTIN_FILE));
  const exceptions = namesIn(...Object.values(EXCEPTIONS));
  const libraries = new Set(Object.values(modules).flatMap(({ depends }) => depends))
    .difference(new Set(allowedModules()));
  const missing = new Set(Object.keys(modules)).difference(libraries).difference(builtin);
  assert.deepEqual(
    [...missing.difference(exceptions)],
    [],
    "add them to mkimage/kernel/amd64.config and run deno task kernel, or to EXCEPTIONS",
  );
  assert.deepEqual([...exceptions.intersection(builtin)], [], "these are no exceptions");
});

test("the image has the modules of the hardened kernel, with exceptions", async () => {
  const { modules }: ModuleIndex = JSON.parse(await readOfModules("index.json"));
  const builtin = (await readOfModules("modules.builtin")).trim().split("\n").map(nameOfFile);
  const present = namesIn(
    ...Object.keys(modules),
    ...builtin,
    ...EARLY_MODULES,
    ...EARLY_WATCHDOGS,
  );
  const missing = namesIn(await Deno.readTextFile(BUILTIN_FILE)).difference(present);
  assert.deepEqual(
    [...missing.difference(namesIn(...Object.values(ONLY_HARDENED)))],
    [],
    "add them to mkimage/modules.ts, or to ONLY_HARDENED",
  );
});
