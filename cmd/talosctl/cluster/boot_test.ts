import assert from "node:assert/strict";
import { type BootFlags, chooseBoot } from "./boot.ts";

const FLAGS: BootFlags = {
  arch: "amd64",
  vmlinuzPath: "vmlinuz",
  initrdPath: "initramfs",
  isoPath: "",
  diskImagePath: "",
  pxe: "",
  withUefi: undefined,
  withBootloader: undefined,
  skipInjectingConfig: false,
  withApplyConfig: false,
};

for (
  const [name, flags, source, uefi, bootloader] of [
    ["a kernel with a BIOS", {}, "kernel", false, false],
    ["a kernel with UEFI, when asked", { withUefi: true }, "kernel", true, false],
    [
      "a kernel with UEFI to encrypt on arm64",
      { arch: "arm64", encrypts: true },
      "kernel",
      true,
      false,
    ],
    ["a CD on arm64", { arch: "arm64", isoPath: "x" }, "iso", true, true],
    ["a CD that installs", { isoPath: "x" }, "iso", true, true],
    ["a CD that runs from memory", { isoPath: "x", withBootloader: false }, "iso", true, false],
    ["a disk image", { diskImagePath: "x" }, "disk", true, true],
    ["iPXE that installs", { pxe: "x" }, "pxe", true, true],
    ["iPXE with a BIOS", { pxe: "x", withUefi: false }, "pxe", false, true],
    ["a CD with a BIOS", { isoPath: "x", withUefi: false }, "iso", false, true],
    ["a disk image with a BIOS", { diskImagePath: "x", withUefi: false }, "disk", false, true],
  ] as const
) {
  Deno.test(`chooseBoot() boots machines from ${name}`, () => {
    const boot = chooseBoot({ ...FLAGS, ...flags });
    assert.deepEqual([boot.source.kind, boot.uefi, boot.bootloader], [source, uefi, bootloader]);
  });
}

for (
  const [flags, message] of [
    [
      { isoPath: "x", pxe: "y" },
      "VMs need a single boot source: set only one of --iso-path and --pxe",
    ],
    [
      { arch: "arm64", isoPath: "x", withUefi: false },
      "--iso-path needs UEFI on arm64: remove --with-uefi=false",
    ],
    [
      { arch: "arm64", encrypts: true, withUefi: false },
      "encryption needs UEFI on arm64: remove --with-uefi=false",
    ],
    [
      { arch: "arm64", pxe: "x" },
      "--pxe needs QEMU's built-in iPXE ROM, which is not available for arm64: " +
      "use --iso-path instead",
    ],
    [
      { withBootloader: true },
      "--with-bootloader needs an image to boot from: set --iso-path, --disk-image-path or --pxe",
    ],
    [
      { diskImagePath: "x", withBootloader: false },
      "--disk-image-path always boots through the image's boot loader: " +
      "remove --with-bootloader=false",
    ],
  ] as const
) {
  Deno.test(`chooseBoot() refuses ${JSON.stringify(flags)}`, () => {
    assert.throws(() => chooseBoot({ ...FLAGS, ...flags }), { name: "UsageError", message });
  });
}

for (
  const [name, flags, configDelivery] of [
    ["delivers the configuration by URL for a direct kernel boot", {}, "url"],
    ["delivers the configuration by API for iPXE", { pxe: "x" }, "api"],
    [
      "delivers no configuration with --skip-injecting-config",
      { skipInjectingConfig: true },
      "manual",
    ],
    ["delivers no configuration for a CD with --skip-injecting-config", {
      isoPath: "x",
      skipInjectingConfig: true,
    }, "manual"],
    ["delivers the configuration by API with --with-apply-config", {
      skipInjectingConfig: true,
      withApplyConfig: true,
    }, "api"],
  ] as const
) {
  Deno.test(`chooseBoot() ${name}`, () => {
    assert.equal(chooseBoot({ ...FLAGS, ...flags }).configDelivery, configDelivery);
  });
}
