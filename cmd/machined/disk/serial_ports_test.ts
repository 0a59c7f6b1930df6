import assert from "node:assert/strict";
import { dirname } from "node:path/posix";
import { tempDir } from "$lib/files/mod.ts";
import { serialFacts } from "./serial_ports.ts";
import { wantedLinks } from "./udevd.ts";

const USB = "devices/pci0000:00/0000:00:14.0/usb1";

Deno.test("serialFacts() names the serial ports of USB devices like udev", async () => {
  await using sys = await tempDir();
  const write = async (path: string, text: string) => {
    await Deno.mkdir(dirname(`${sys.path}/${path}`), { recursive: true });
    await Deno.writeTextFile(`${sys.path}/${path}`, `${text}\n`);
  };
  const addPort = async (path: string, name: string) => {
    await Deno.mkdir(`${sys.path}/${path}`, { recursive: true });
    await Deno.mkdir(`${sys.path}/class/tty`, { recursive: true });
    await Deno.symlink(`../../${path}`, `${sys.path}/class/tty/${name}`);
  };
  await write(`${USB}/1-2/manufacturer`, "dresden elektronik");
  await write(`${USB}/1-2/product`, "ConBee II");
  await write(`${USB}/1-2/serial`, "DE2199");
  await write(`${USB}/1-2/1-2:1.0/bInterfaceNumber`, "00");
  await addPort(`${USB}/1-2/1-2:1.0/tty/ttyACM0`, "ttyACM0");
  await write(`${USB}/1-3/1-3.1/idVendor`, "1a86");
  await write(`${USB}/1-3/1-3.1/product`, "USB Serial");
  await write(`${USB}/1-3/1-3.1/1-3.1:1.0/bInterfaceNumber`, "00");
  await write(`${USB}/1-3/1-3.1/1-3.1:1.0/ttyUSB0/port_number`, "0");
  await addPort(`${USB}/1-3/1-3.1/1-3.1:1.0/ttyUSB0/tty/ttyUSB0`, "ttyUSB0");
  await addPort("devices/pnp0/00:03/tty/ttyS0", "ttyS0");
  assert.deepEqual([...wantedLinks(await serialFacts(sys.path))].sort(), [
    ["serial/by-id/usb-1a86_USB_Serial-if00-port0", "ttyUSB0"],
    ["serial/by-id/usb-dresden_elektronik_ConBee_II_DE2199-if00", "ttyACM0"],
    ["serial/by-path/pci-0000:00:14.0-usb-0:2:1.0", "ttyACM0"],
    ["serial/by-path/pci-0000:00:14.0-usb-0:3.1:1.0-port0", "ttyUSB0"],
  ]);
});
