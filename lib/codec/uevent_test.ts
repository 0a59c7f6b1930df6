import assert from "node:assert/strict";
import { countRejected, mutants } from "./testing.ts";
import { decodeUevent } from "./mod.ts";

/** The event that Linux 6.18 sent when a loop device got a file. */
const EVENT = new TextEncoder().encode([
  "change@/devices/virtual/block/loop0",
  "ACTION=change",
  "DEVPATH=/devices/virtual/block/loop0",
  "SUBSYSTEM=block",
  "MAJOR=7",
  "MINOR=0",
  "DEVNAME=loop0",
  "DEVTYPE=disk",
  "DISKSEQ=12",
  "SEQNUM=4711",
  "",
].join("\0"));

Deno.test("decodeUevent() reads action, device and subsystem", () => {
  assert.deepEqual(decodeUevent(EVENT), {
    action: "change",
    devpath: "/devices/virtual/block/loop0",
    subsystem: "block",
  });
});

Deno.test("decodeUevent() reads the modalias of a device that needs a driver", () => {
  const text = "add@/devices/x\0ACTION=add\0DEVPATH=/devices/x\0MODALIAS=usb:v10C4pEA60d0100\0";
  assert.equal(decodeUevent(new TextEncoder().encode(text)).modalias, "usb:v10C4pEA60d0100");
});

Deno.test("decodeUevent() rejects messages from udev, and throws only decoder errors for damaged events", () => {
  assert.throws(() => decodeUevent(new TextEncoder().encode("libudev\0\xfe\xed")), SyntaxError);
  assert.ok(countRejected(decodeUevent, mutants([EVENT], 3_000, 13)) > 0);
});
