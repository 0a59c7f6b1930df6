import assert from "node:assert/strict";
import { AliasMatcher, driverOrder, loadOrder, type ModuleIndex, moduleName } from "./mod.ts";

const INDEX: ModuleIndex = {
  modules: {
    virtio: { file: "virtio.ko", depends: [], aliases: [] },
    virtio_pci: {
      file: "virtio_pci.ko",
      depends: ["virtio", "virtio-ring"],
      aliases: ["pci:v00001AF4d*sv*sd*bc*sc*i*"],
    },
    virtio_ring: { file: "virtio_ring.ko", depends: ["virtio"], aliases: [] },
    e1000: { file: "e1000.ko", depends: [], aliases: ["pci:v00008086d0000100[EF]sv*sd*bc*sc*i*"] },
    broken: { file: "broken.ko", depends: ["nowhere"], aliases: [] },
  },
  always: [],
};

Deno.test("loadOrder() returns each module once, after its dependencies", () => {
  assert.deepEqual(loadOrder(INDEX, ["virtio-pci", "virtio_ring"]), [
    "virtio",
    "virtio_ring",
    "virtio_pci",
  ]);
});

Deno.test("loadOrder() names a missing module and the one that requires it", () => {
  assert.throws(() => loadOrder(INDEX, ["broken"]), /module "broken": the image has no "nowhere"/);
});

Deno.test("driverOrder() puts network drivers first, in the order in which a kernel starts built-in drivers", () => {
  const files = {
    ahci: "ata/ahci.ko",
    r8169: "net/ethernet/realtek/r8169.ko",
    i40e: "net/ethernet/intel/i40e/i40e.ko",
    realtek: "net/phy/realtek.ko",
    vmxnet3: "net/vmxnet3/vmxnet3.ko",
    igb: "net/ethernet/intel/igb/igb.ko",
    bnxt_en: "net/ethernet/broadcom/bnxt/bnxt_en.ko",
    tg3: "net/ethernet/broadcom/tg3.ko",
  };
  const modules = Object.fromEntries(
    Object.entries(files).map(([name, file]) => [
      name,
      { file: `kernel/drivers/${file}`, depends: [], aliases: [] },
    ]),
  );
  assert.deepEqual(driverOrder({ modules, always: [] }, Object.keys(files)), [
    ...["tg3", "bnxt_en", "igb", "i40e", "r8169", "vmxnet3"],
    ...["ahci", "realtek"],
  ]);
});

Deno.test("AliasMatcher finds the driver of a device", () => {
  const matcher = new AliasMatcher(INDEX);
  const device = "pci:v00008086d0000100Esv00001AF4sd00001100bc02sc00i00";
  assert.deepEqual(matcher.match(device), ["e1000"]);
  assert.deepEqual(matcher.match(device.replace("100E", "100D")), []);
  assert.deepEqual(matcher.match("acpi:PNP0C0C:"), []);
});

Deno.test("AliasMatcher supports the wildcards *, ? and [] of fnmatch(3)", () => {
  const fits = (alias: string, device: string) => {
    const one = { file: "x.ko", depends: [], aliases: [alias] };
    return new AliasMatcher({ modules: { x: one }, always: [] }).match(device).length === 1;
  };
  for (
    const [alias, device, want] of [
      ["platform:rtc", "platform:rtc", true],
      ["platform:rtc", "platform:rtc2", false],
      ["usb:v*p00A1*", "usb:v1234p00A1d01", true],
      ["usb:v*p00A1*", "usb:v1234p00A", false],
      ["cpu:*feature:*0099*", "cpu:type:x86,feature:,0001,0099", true],
      // The last part must not match characters of an earlier one.
      ["pci:*ab*ba", "pci:aba", false],
      ["pci:*ab*ba", "pci:abba", true],
      ["acpi*:PNP0?0C:*", "acpi:PNP0C0C:", true],
      ["acpi*:PNP0?0D:*", "acpi:PNP0C0C:", false],
      ["pci:v00001AF4d0000100[0-9]sv*", "pci:v00001AF4d00001005sv1", true],
    ] as const
  ) assert.equal(fits(alias, device), want, `${alias} on ${device}`);
});

Deno.test("moduleName() replaces - with _", () => {
  assert.equal(moduleName("dm-mod"), "dm_mod");
});
