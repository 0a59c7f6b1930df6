import assert from "node:assert/strict";
import { basename, dirname } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { identifyCard } from "./card_names.ts";

const MAC = "enx525400123456";
const MULTIFUNCTION = `${"\0".repeat(14)}\x80`;

/** Files below /sys. A value that starts with `->` is a link. */
type Files = Record<string, string>;
const pci = (address: string, files: Files): Files =>
  Object.fromEntries(
    Object.entries(files).map(([name, value]) => [`bus/pci/devices/${address}/${name}`, value]),
  );

const CASES: [path: string, files: Files, names: string][] = [
  ["0000:00:03.0/virtio0", { "bus/pci/slots/3/address": "0000:00:03\n" }, "ens3 enp0s3"],
  ["0000:00:12.0/virtio2", pci("0000:00:12.0", { "firmware_node/sun": "18\n" }), "ens18 enp0s18"],
  ["0000:00:1c.0/0000:01:00.0", { "bus/pci/slots/0/address": "0000:01:00\n" }, "enp1s0"],
  ["0000:00:1f.6", pci("0000:00:1f.6", { acpi_index: "1\n" }), "eno1 enp0s31f6"],
  [
    "0000:00:02.0/0000:3b:00.0",
    {
      ...pci("0000:3b:00.0", { config: MULTIFUNCTION }),
      "bus/pci/slots/2/address": "0000:00:02\n",
      "class/net/eth0/phys_port_name": "p0\n",
    },
    "ens2f0np0 enp59s0f0np0",
  ],
  ["0002:05:00.0", { "class/net/eth0/dev_port": "1\n" }, "enP2p5s0d1"],
  [
    "0000:03:10.2",
    {
      ...pci("0000:03:00.1", { virtfn0: "->../0000:03:10.0", virtfn1: "->../0000:03:10.2" }),
      ...pci("0000:03:10.2", { physfn: "->../0000:03:00.1" }),
    },
    "enp3s0f1v1",
  ],
  ["0000:00:14.0/usb2/2-1/2-1.4/2-1.4:2.0", pci("0000:00:14.0", { index: "5" }), "enp0s20u1u4c2"],
  ["vif-0", {}, "enX0"],
];

async function identify(path: string, files: Files) {
  await using sys = await tempDir();
  const card = `devices/${path}/net/eth0`;
  await Deno.mkdir(`${sys.path}/${card}`, { recursive: true });
  for (const [name, value] of Object.entries({ "class/net/eth0": `->../../${card}`, ...files })) {
    const file = `${sys.path}/${name}`;
    await Deno.mkdir(dirname(file), { recursive: true });
    if (value.startsWith("->")) await Deno.symlink(value.slice(2), file);
    else await Deno.writeFile(file, Uint8Array.from(value, (char) => char.charCodeAt(0)));
  }
  return identifyCard({ name: basename(card), mac: "52:54:00:12:34:56" }, sys.path);
}

const linux = { ignore: Deno.build.os !== "linux" };

Deno.test("identifyCard() names cards by their index, slot, path and address", linux, async () => {
  for (const [path, files, names] of CASES) {
    assert.equal((await identify(path, files)).altNames?.join(" "), `${names} ${MAC}`);
  }
});

Deno.test(
  "identifyCard() returns the PCI ID of a card, but not of its USB port",
  linux,
  async () => {
    const files = pci("0000:00:03.0", { vendor: "0x1af4\n", device: "0x1000\n" });
    assert.equal((await identify("0000:00:03.0/virtio0", files)).pciId, "1AF4:1000");
    assert.equal((await identify("0000:00:03.0/usb1/1-1/1-1:1.0", files)).pciId, undefined);
  },
);
