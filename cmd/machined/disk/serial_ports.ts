/** The serial ports of USB devices, such as radios for home automation. */
import { dirname } from "node:path/posix";
import { type DeviceFacts, idName } from "$lib/disk/mod.ts";
import { fact } from "./block_devices.ts";

/** Names of serial ports that belong to USB devices. */
const USB_PORT = /^tty(ACM|USB)\d+$/;
/** Matches the directory of a USB interface, and its address without the number of the bus. */
const INTERFACE = /^(.*\/\d+-([\d.]+:\d+\.\d+))\//;
/** Matches the PCI address of a USB controller. */
const CONTROLLER = /\/([0-9a-f]{4,}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-9a-f])\/usb\d+\//;
/**
 * Maximum length of each property in the name of a link. File names have at most 255 characters.
 */
const TEXT_LENGTH = 63;

/** Returns the properties of all USB serial ports. Their links have the same names as with udev. */
export async function serialFacts(sys: string): Promise<DeviceFacts[]> {
  const facts: DeviceFacts[] = [];
  for await (const { name } of Deno.readDir(`${sys}/class/tty`)) {
    if (!USB_PORT.test(name)) continue;
    // The path is missing if the device has just been removed.
    const path = await Deno.realPath(`${sys}/class/tty/${name}`).catch(() => "");
    const [, directory, address] = INTERFACE.exec(path) ?? [];
    if (directory === undefined) continue;
    const device = dirname(directory);
    const texts = [
      await fact(`${device}/manufacturer`) || await fact(`${device}/idVendor`),
      await fact(`${device}/product`) || await fact(`${device}/idProduct`),
      await fact(`${device}/serial`),
    ].map((text) => idName(text.slice(0, TEXT_LENGTH))).filter((text) => text !== "");
    const number = await fact(`${directory}/bInterfaceNumber`);
    // Modems (ttyACM) have no port number.
    const port = await fact(`${directory}/${name}/port_number`);
    const suffix = port === "" ? "" : `-port${port}`;
    const controller = CONTROLLER.exec(path)?.[1];
    facts.push({
      name,
      ids: [`usb-${texts.join("_")}-if${number}${suffix}`],
      paths: controller === undefined ? [] : [`pci-${controller}-usb-0:${address}${suffix}`],
    });
  }
  return facts;
}
