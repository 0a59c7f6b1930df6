/** The IDs by which the kernel matches devices with drivers. */

/** Returns the modalias of each device. */
export function modaliases(buses = "/sys/bus"): string[] {
  const found: string[] = [];
  for (const bus of Deno.readDirSync(buses)) {
    const devices = `${buses}/${bus.name}/devices`;
    for (const device of Deno.readDirSync(devices)) {
      try {
        // Most devices have no modalias file, and each error costs time.
        const event = Deno.readTextFileSync(`${devices}/${device.name}/uevent`);
        const modalias = /^MODALIAS=(.+)$/m.exec(event)?.[1];
        if (modalias !== undefined) found.push(modalias);
      } catch {
        // The device was removed meanwhile.
      }
    }
  }
  return found;
}
