import assert from "node:assert/strict";
import { EventRing, ServiceManager } from "$lib/service/mod.ts";
import { DeviceLinks, udevdService } from "./udevd.ts";

const event = (subsystem: string, more = "") =>
  new TextEncoder().encode(
    `add@/devices/x\0ACTION=add\0DEVPATH=/devices/x\0SUBSYSTEM=${subsystem}\0${more}`,
  );

Deno.test("udevdService() scans the disks and loads drivers at the start and after events", async () => {
  const dev = await Deno.makeTempDir();
  let looks = 0;
  const links = new DeviceLinks({
    dev,
    log: assert.fail,
    facts: () => Promise.resolve([{ name: "vda", ids: [`look-${++looks}`], paths: [] }]),
  });
  const drivers: string[] = [];
  const modules = {
    loadDrivers: () => Promise.resolve(void drivers.push("all")),
    loadDriver: (modalias: string) => Promise.resolve(void drivers.push(modalias)),
  };
  const { readable, writable } = new TransformStream<Uint8Array>();
  const reader = readable.getReader();
  let isOpen = false;
  const open = () => {
    isOpen = true;
    return {
      receive: async (signal: AbortSignal) => {
        const aborted = new Promise<never>((_, reject) =>
          signal.addEventListener("abort", () => reject(signal.reason), { once: true })
        );
        const { value } = await Promise.race([reader.read(), aborted]);
        return value ?? new Uint8Array();
      },
      [Symbol.dispose]: () => void (isOpen = false),
    };
  };
  const manager = new ServiceManager({ events: new EventRing() });
  let changes = 0;
  manager.load(udevdService({ open, links, modules, log: assert.fail, onChange: () => changes++ }));
  manager.start();
  await manager.waitUp(["udevd"], { timeoutMs: 20_000 });
  assert.equal(await Deno.readLink(`${dev}/disk/by-id/look-1`), "../../vda");
  const writer = writable.getWriter();
  await writer.write(event("net"));
  await writer.write(event("usb", "MODALIAS=usb:v1CF1p0030\0"));
  await writer.write(event("block"));
  while (looks < 2) await new Promise((resume) => setTimeout(resume, 10));
  await links.idle();
  assert.equal(await Deno.readLink(`${dev}/disk/by-id/look-2`), "../../vda");
  await manager.stop();
  assert.deepEqual([looks, changes, isOpen], [2, 4, false]);
  assert.deepEqual(drivers, ["all", "usb:v1CF1p0030"]);
  await Deno.remove(dev, { recursive: true });
});
