import assert from "node:assert/strict";
import { join } from "node:path";
import { parseManifest } from "$lib/image/mod.ts";
import { AliasMatcher } from "$lib/kmod/mod.ts";
import { moduleSources } from "$lib/kmod/module_sources.ts";
import { DIST } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { noImage } from "./built.ts";

/** The PCI ID of a device for each driver. */
const DEVICES = {
  mpi3mr: "1000:00A5",
  megaraid_sas: "1000:10E2",
  vmd: "8086:28C0",
  pm80xx: "11F8:8001",
  qla2xxx: "1077:2281",
  lpfc: "10DF:F400",
  fnic: "1137:0045",
  ufshcd_pci: "8086:54FF",
  bnx2: "14E4:1639",
  bnx2x: "14E4:168E",
  bnxt_en: "14E4:1760",
  qede: "1077:8070",
  idpf: "8086:1452",
  ionic: "1DD8:1002",
  mana: "1414:00BA",
  dwmac_intel: "8086:4B32",
  r8169: "10EC:8126",
  ice: "8086:12D2",
  tulip: "1011:0009",
  BusLogic: "104B:1040",
};
const FIRMWARE = ["bnx2/bnx2-mips-09-6.2.1b.fw", "intel/ice/ddp/ice.pkg", "rtl_nic/rtl8125b-2.fw"];

const reason = await noImage();

Deno.test({
  name: "rootfs.sqsh has drivers and firmware for servers, small PCs and hypervisors" +
    (reason ? ` (${reason})` : ""),
  ignore: reason !== undefined,
  async fn() {
    const read = (path: string) => run("unsquashfs", ["-cat", join(DIST, "rootfs.sqsh"), path]);
    const { kernel } = parseManifest(await Deno.readTextFile(join(DIST, "manifest.json")));
    const index = JSON.parse(await read(`usr/lib/modules/${kernel}/index.json`));
    for (
      const name of ["uinput", "uhid", "joydev", "thunderbolt_net", "thunderbolt"]
    ) {
      assert.deepEqual(index.modules[name]?.aliases, [], `${name} is loaded only on request`);
    }
    const unlisted = Object.keys(index.modules).filter((name) => {
      const { isInDefaultImage, extensions, images } = moduleSources(name);
      return !isInDefaultImage && extensions.length + images.length === 0;
    });
    assert.deepEqual(unlisted, [], 'run "deno run -A mkimage/main.ts modules"');
    const matcher = new AliasMatcher(index);
    for (const [driver, id] of Object.entries(DEVICES)) {
      const alias = `pci:v0000${id.replace(":", "d0000")}sv00000000sd00000000bc00sc00i00`;
      assert.ok(matcher.match(alias).includes(driver), `${driver} for ${id}`);
    }
    for (const file of FIRMWARE) assert.notEqual(await read(`usr/lib/firmware/${file}`), "", file);
  },
});
