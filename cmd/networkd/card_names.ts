/**
 * The names that systemd.net-naming-scheme(7) gives a network card, such as `enp1s0`. Talos has
 * used them since 1.5. link_names.ts gives them to the kernel.
 */
import { basename } from "node:path/posix";
import { listNames, readAttribute, readLink } from "$ffi/sysfs.ts";
import type { Link } from "$lib/codec/mod.ts";

const PCI_ADDRESS = /^([\da-f]{4,}):([\da-f]{2}):([\da-f]{2})\.([0-7])$/;
/** Matches the sysfs name of a USB interface: `<bus>-<ports>:<configuration>.<interface>`. */
const USB_INTERFACE = /^\d+-([\d.]+):(\d+)\.(\d+)$/;
/**
 * The offset of the header type in the PCI configuration space, and the bit in it that marks a
 * device with several functions.
 */
const HEADER = { offset: 0x0e, multifunction: 0x80 } as const;

function text(path: string): string {
  return new TextDecoder().decode(readAttribute(path)).trim();
}

/** Returns the other names of a card, and the IDs of its vendor and model. */
export function identifyCard(
  { name, mac, permanentMac = mac }: Pick<Link, "name" | "mac" | "permanentMac">,
  sys = "/sys",
): Pick<Link, "altNames" | "pciId"> {
  const directory = `${sys}/class/net/${name}`;
  const devices = readLink(directory).split("/");
  const pci = devices.filter((part) => PCI_ADDRESS.test(part));
  const usb = devices.map((part) => USB_INTERFACE.exec(part)).findLast(Boolean);
  const xen = devices.flatMap((part) => /^vif-(\d+)$/.exec(part)?.[1] ?? []);
  const portName = text(`${directory}/phys_port_name`);
  const port = text(`${directory}/dev_port`);
  const suffix = usb ? usbSuffix(usb) : portName ? `n${portName}` : Number(port) ? `d${port}` : "";
  const places = pci.length > 0 ? pciPlaces(`${sys}/bus/pci`, pci, suffix) : [];
  const names = [
    // A USB adapter gets no on-board name (`eno1`), because that index belongs to its controller.
    ...usb ? places.filter((place) => !place.startsWith("o")) : places,
    ...xen.map((number) => `X${number}`),
    ...permanentMac ? [`x${permanentMac.replaceAll(":", "")}`] : [],
  ];
  const ids = usb || pci.length === 0
    ? []
    : ["vendor", "device"].map((file) =>
      text(`${sys}/bus/pci/devices/${pci.at(-1)}/${file}`).slice(2).toUpperCase()
    );
  return {
    altNames: names.map((end) => `en${end}`),
    ...ids[0] ? { pciId: ids.join(":") } : {},
  };
}

function usbSuffix([, ports = "", configuration, number]: RegExpExecArray): string {
  return `u${ports.replaceAll(".", "u")}${configuration === "1" ? "" : `c${configuration}`}` +
    (number === "0" ? "" : `i${number}`);
}

/**
 * Returns the names of a PCI device without `en`: by its index on the board, its slot and its path.
 *
 * @param chain the addresses of the bridges above the device, and its own
 */
function pciPlaces(bus: string, chain: readonly string[], suffix: string): string[] {
  const address = chain.at(-1)!;
  const device = `${bus}/devices/${address}`;
  const parent = basename(readLink(`${device}/physfn`));
  if (parent !== "") {
    const link = listNames(`${device}/physfn`).find((name) =>
      name.startsWith("virtfn") && basename(readLink(`${device}/physfn/${name}`)) === address
    );
    const end = `${suffix}v${link?.slice("virtfn".length)}`;
    return link ? pciPlaces(bus, [...chain.slice(0, -1), parent], end) : [];
  }
  const [domain = 0, number, slot = 0, own = 0] = PCI_ADDRESS.exec(address)!.slice(1)
    .map((hex) => parseInt(hex, 16));
  // With alternative routing IDs, the bits of the slot belong to the function.
  const func = text(`${device}/ari_enabled`) === "1" ? 8 * slot + own : own;
  const header = readAttribute(`${device}/config`, HEADER.offset + 1)[HEADER.offset] ?? 0;
  const start = domain > 0 ? `P${domain}` : "";
  const end = `${func > 0 || header & HEADER.multifunction ? `f${func}` : ""}${suffix}`;
  const index = text(`${device}/acpi_index`) || text(`${device}/index`);
  const hotplug = hotplugSlot(bus, chain);
  return [
    ...index ? [`o${index}${suffix}`] : [],
    ...hotplug ? [`${start}s${hotplug}${end}`] : [],
    `${start}p${number}s${slot}${end}`,
  ];
}

/** Returns the number of the hotplug slot that holds the device or the nearest bridge above it. */
function hotplugSlot(bus: string, chain: readonly string[]): string | undefined {
  const isNumber = (name: string) => /^[1-9]\d*$/.test(name);
  const slots = new Map(
    listNames(`${bus}/slots`).filter(isNumber)
      .map((name) => [text(`${bus}/slots/${name}/address`), name]),
  );
  return [
    text(`${bus}/devices/${chain.at(-1)}/firmware_node/sun`),
    ...chain.toReversed().map((address) => slots.get(address.replace(/\.\d$/, "")) ?? ""),
  ].find(isNumber);
}
