/**
 * Input devices: the power button.
 *
 * @module
 */
import { Fd, O } from "./fd.ts";
import type { FdPoller } from "./poller.ts";

/** Byte offsets in struct input_event on 64-bit Linux, and event codes. */
export const INPUT_EVENT = {
  size: 24,
  type: 16,
  code: 18,
  value: 20,
  EV_KEY: 1,
  KEY_POWER: 116,
} as const;

/** An event. The `value` of a key is 1 when pressed, 0 when released, 2 when repeated. */
export interface InputEvent {
  type: number;
  code: number;
  value: number;
}

/**
 * Yields events until end-of-file. Throws when `signal` is aborted or a read fails. Does not close
 * `fd`.
 */
async function* inputEvents(
  fd: Fd,
  poller: FdPoller,
  signal?: AbortSignal,
): AsyncGenerator<InputEvent> {
  const buffer = new Uint8Array(64 * INPUT_EVENT.size);
  const view = new DataView(buffer.buffer);
  for (;;) {
    const count = fd.read(buffer);
    if (count === 0) return;
    if (count === undefined) await poller.readable(fd, signal);
    for (let at = 0; at + INPUT_EVENT.size <= (count ?? 0); at += INPUT_EVENT.size) {
      yield {
        type: view.getUint16(at + INPUT_EVENT.type, true),
        code: view.getUint16(at + INPUT_EVENT.code, true),
        value: view.getInt32(at + INPUT_EVENT.value, true),
      };
    }
  }
}

/**
 * Resolves with true when the power button at `fd` is pressed, with false at end-of-file.
 *
 * @throws {SyscallError} ENODEV when the device is removed
 */
export async function powerButtonPressed(
  fd: Fd,
  poller: FdPoller,
  signal?: AbortSignal,
): Promise<boolean> {
  for await (const { type, code, value } of inputEvents(fd, poller, signal)) {
    const isPower = type === INPUT_EVENT.EV_KEY && code === INPUT_EVENT.KEY_POWER;
    if (isPower && value === 1) return true;
  }
  return false;
}

/**
 * Resolves when a power button at one of `paths` is pressed. There is often more than one, since
 * many keyboards have such a key. @throws {AggregateError} when all devices have been removed.
 */
export async function anyPowerButtonPressed(
  paths: readonly string[],
  poller: FdPoller,
  signal?: AbortSignal,
): Promise<void> {
  const stop = new AbortController();
  const either = signal ? AbortSignal.any([signal, stop.signal]) : stop.signal;
  const waits = paths.map(async (path) => {
    using fd = openInput(path);
    if (await powerButtonPressed(fd, poller, either)) return;
    throw new Error(`Cannot watch power button "${path}": the device was removed`);
  });
  try {
    await Promise.any(waits);
  } finally {
    stop.abort();
    // Wait until all devices are closed.
    await Promise.allSettled(waits);
  }
}

/** Returns the paths below `dev` of all input devices with a power button. */
export function findPowerButtons(sys = "/sys/class/input", dev = "/dev/input"): string[] {
  return namesIn(sys).filter((name) => {
    if (!/^event\d+$/.test(name)) return false;
    const keys = Deno.readTextFileSync(`${sys}/${name}/device/capabilities/key`);
    return hasBit(keys, INPUT_EVENT.KEY_POWER);
  }).map((name) => `${dev}/${name}`);
}

/** Opens an input device. @throws {SyscallError} ENOENT, EACCES. */
function openInput(path: string): Fd {
  return Fd.open(path, O.RDONLY | O.NONBLOCK);
}

/**
 * Returns whether `bit` is set in a bitmap of sysfs: 64-bit words in hexadecimal, highest first.
 */
export function hasBit(bitmap: string, bit: number): boolean {
  const words = bitmap.trim().split(/\s+/).reverse();
  const word = BigInt(`0x${words[Math.floor(bit / 64)] || "0"}`);
  return ((word >> BigInt(bit % 64)) & 1n) === 1n;
}

function namesIn(dir: string): string[] {
  try {
    return [...Deno.readDirSync(dir)].map((entry) => entry.name).sort();
  } catch (error) {
    // No input driver is loaded.
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
}
