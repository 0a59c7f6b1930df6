/** The table in /sys/firmware/dmi/tables/DMI. The offsets are those of DMTF's DSP0134. */
import { Buffer } from "node:buffer";

const SYSTEM = { manufacturer: 4, productName: 5, version: 6, serialnumber: 7, skuNumber: 25 };
const CPU = {
  socket: 4,
  manufacturer: 7,
  productName: 16,
  serialNumber: 32,
  assetTag: 33,
  partNumber: 34,
};
const MEMORY = {
  deviceLocator: 16,
  bankLocator: 17,
  manufacturer: 23,
  serialNumber: 24,
  assetTag: 25,
  productName: 26,
};

type Part<Texts> = Record<keyof Texts, string>;

/** The machine, and its occupied sockets and slots. The keys are those of Talos 1.x. */
export interface Smbios {
  system?: Part<typeof SYSTEM>;
  readonly processors: Part<typeof CPU>[];
  readonly memory: Part<typeof MEMORY>[];
}

/** Fields that an old firmware lacks are 0 or empty. Stops at a damaged structure. */
export function parseSmbios(bytes: Uint8Array): Smbios {
  const found: Smbios = { processors: [], memory: [] };
  for (let rest = Buffer.from(bytes); rest.length > 4;) {
    const [type, length = 0] = rest;
    const end = rest.indexOf("\0\0", length);
    if (length < 4 || end < 0 || type === 127) break;
    const strings = rest.toString("latin1", length, end).split("\0");
    const int = (at: number, size = 1) => at + size > length ? 0 : rest.readUIntLE(at, size);
    const texts = <T extends object>(offsets: T) =>
      Object.fromEntries(
        Object.entries(offsets).map(([key, at]) => [key, strings[int(at) - 1]?.trim() ?? ""]),
      ) as Part<T>;
    if (type === 1) found.system = texts(SYSTEM);
    if (type === 4 && int(24) & 0x40) {
      // Counts above 254 are in a second, wider field.
      const [coreCount, coreEnabled, threadCount] = [0, 1, 2].map((n) =>
        int(42 + 2 * n, 2) || int(35 + n)
      );
      const speeds = { maxSpeedMhz: int(20, 2), bootSpeedMhz: int(22, 2), status: int(24) };
      const counts = { coreCount, coreEnabled, threadCount };
      found.processors.push({ ...texts(CPU), ...speeds, ...counts });
    }
    if (type === 17 && int(12, 2) !== 0) {
      const numbers = { sizeMiB: memorySize(int(12, 2), int(28, 4)), speed: int(21, 2) };
      found.memory.push({ ...texts(MEMORY), ...numbers });
    }
    rest = rest.subarray(end + 2);
  }
  return found;
}

/** Returns MiB, or 0 if unknown. The highest bit of `size` selects KiB. */
function memorySize(size: number, extended: number): number {
  if (size === 0xffff) return 0;
  return size === 0x7fff ? extended : size & 0x8000 ? (size & 0x7fff) >> 10 : size;
}
