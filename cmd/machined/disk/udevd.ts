/** The udevd service, which loads drivers for new devices and maintains links in /dev. */
import { dirname, join, relative } from "node:path/posix";
import { NetlinkSocket } from "$ffi/netlink.ts";
import type { FdPoller } from "$ffi/poller.ts";
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { decodeUevent, type Uevent } from "$lib/codec/mod.ts";
import { type DeviceFacts, deviceLinks } from "$lib/disk/mod.ts";
import { inProcess, type Service } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { entriesIn } from "../process/files.ts";
import type { KernelModules } from "../init/modules.ts";

/** A netlink socket with device events of the kernel. Implemented by `$ffi/netlink.ts`. */
export interface UeventSocket extends Disposable {
  /** Returns the next datagram. @throws the reason of `signal`, or an error if events were lost */
  receive(signal: AbortSignal): Promise<Uint8Array>;
}

/** The multicast group of kernel events. */
const KERNEL_EVENTS = 1;
/** Large, because the kernel reports all devices at once during the boot. */
const BUFFER_BYTES = 1 << 20;

/** Receives the events of the kernel about devices. */
export function openUevents(poller: FdPoller): UeventSocket {
  const options = { groups: KERNEL_EVENTS, receiveBufferBytes: BUFFER_BYTES };
  const socket = new NetlinkSocket("KOBJECT_UEVENT", options);
  return {
    receive: (signal) => socket.receive(poller, signal),
    [Symbol.dispose]: () => socket.close(),
  };
}

/** Pause after an error, so that a permanent error does not cause a busy loop. */
const FAULT_PAUSE_MS = 1_000;

/**
 * Loads the drivers of devices that are attached to a running machine, and maintains the links in
 * /dev/disk/by-* and /dev/serial/by-*. The kernel creates the device nodes (devtmpfs). The service
 * runs inside machined to save memory and space in the image. It is healthy when all events have
 * been processed.
 */
export function udevdService({ open, links, modules, log, onChange }: {
  /** Called for each event, and without a subsystem when events may have been missed. */
  readonly onChange?: (subsystem?: string) => void;
  readonly open: () => UeventSocket;
  readonly links: DeviceLinks;
  readonly modules: Pick<KernelModules, "loadDriver" | "loadDrivers">;
  readonly log: (line: string) => void;
}): Service {
  return {
    id: "udevd",
    run: inProcess(async (signal) => {
      using socket = open();
      // Also finds devices that were attached before the socket was open, or while events were
      // lost.
      const scan = async () => {
        links.wake();
        onChange?.();
        await modules.loadDrivers(signal).catch((error: unknown) => {
          if (!signal.aborted) log(messageOf(error));
        });
      };
      await scan();
      while (!signal.aborted) {
        try {
          const event = eventIn(await socket.receive(signal));
          if (event?.action === "add" && event.modalias !== undefined) {
            await modules.loadDriver(event.modalias, signal);
          }
          if (event && LINKED.includes(event.subsystem)) links.wake();
          if (event) onChange?.(event.subsystem);
        } catch (error) {
          if (signal.aborted) break;
          log(messageOf(error));
          await scan();
          await systemClock.sleep(FAULT_PAUSE_MS);
        }
      }
      await links.idle();
    }),
    health: {
      initialDelayMs: 100,
      startPeriodMs: 100,
      periodMs: 60_000,
      timeoutMs: 55_000,
      async check(signal) {
        await pollUntil(() => links.isSettled, { pauseMs: 50, signal });
      },
    },
  };
}

/** Subsystems whose devices have links in /dev. */
const LINKED = ["block", "tty"];

/** Returns the event in a datagram, or undefined if it has another format. */
function eventIn(bytes: Uint8Array): Uevent | undefined {
  try {
    return decodeUevent(bytes);
  } catch {
    return undefined;
  }
}

export interface DeviceLinksDeps {
  readonly dev: string;
  readonly facts: () => Promise<readonly DeviceFacts[]>;
  /** Is called with the devices of each scan, when their links exist. */
  readonly record?: (devices: readonly DeviceFacts[]) => Promise<void>;
  readonly log: (line: string) => void;
}

/** Events arrive in bursts, so wait this long before a scan. */
const COALESCE_MS = 100;

/** Updates the links of disks and serial ports after events. */
export class DeviceLinks {
  #seen = 0;
  #done = 0;
  #running: Promise<void> | undefined;

  constructor(readonly deps: DeviceLinksDeps) {}

  /** Schedules a scan of all devices. */
  wake(): void {
    this.#seen++;
    this.#running ??= this.#run().finally(() => this.#running = undefined);
  }

  /** Whether all events have been processed. */
  get isSettled(): boolean {
    return this.#done > 0 && this.#done === this.#seen;
  }

  /** Resolves when no scan is running. */
  async idle(): Promise<void> {
    await this.#running;
  }

  /** Scans the devices until there are no more new events. */
  async #run(): Promise<void> {
    while (this.#done < this.#seen) {
      await systemClock.sleep(COALESCE_MS);
      const seen = this.#seen;
      try {
        const devices = await this.deps.facts();
        await updateLinks(this.deps.dev, wantedLinks(devices));
        await this.deps.record?.(devices).catch((error) =>
          this.deps.log(`Cannot update /run/udev/data: ${messageOf(error)}`)
        );
      } catch (error) {
        this.deps.log(`Cannot update the links in /dev: ${messageOf(error)}`);
      }
      this.#done = seen;
    }
  }
}

/** The managed directories. Other programs can create more in /dev/disk. */
const DIRECTORIES = [
  "by-id",
  "by-path",
  "by-uuid",
  "by-label",
  "by-partuuid",
  "by-partlabel",
  "by-diskseq",
].map((name) => `disk/${name}`).concat("serial/by-id", "serial/by-path");

/**
 * Returns the device of each link. If several devices claim a link, the oldest disk gets it, so
 * that a pod's volume cannot take over another disk's link.
 */
export function wantedLinks(devices: readonly DeviceFacts[]): ReadonlyMap<string, string> {
  const links = new Map<string, string>();
  const byAge = devices.toSorted((a, b) => Number(a.sequence ?? 0) - Number(b.sequence ?? 0));
  for (const facts of byAge) {
    for (const link of deviceLinks(facts)) if (!links.has(link)) links.set(link, facts.name);
  }
  return links;
}

/**
 * Returns the device of a link in /dev/disk, also when there are no links because the service does
 * not run. Returns other paths unchanged.
 */
export async function devicePath(path: string, facts: DeviceLinksDeps["facts"]): Promise<string> {
  const link = /^\/dev\/(disk\/.+)$/.exec(path)?.[1];
  const name = link && wantedLinks(await facts()).get(link);
  return name ? `/dev/${name}` : path;
}

/**
 * Creates, replaces and removes links in `dev` to match `wanted`. Returns the number of changes.
 */
export async function updateLinks(
  dev: string,
  wanted: ReadonlyMap<string, string>,
): Promise<number> {
  let changes = 0;
  for (const [link, name] of wanted) {
    const path = join(dev, link);
    const target = relative(dirname(path), join(dev, name));
    if (await Deno.readLink(path).catch(() => undefined) === target) continue;
    await Deno.mkdir(dirname(path), { recursive: true });
    // Replace the old link atomically.
    const temporary = `${path}.new`;
    await Deno.remove(temporary).catch(() => {});
    await Deno.symlink(target, temporary);
    await Deno.rename(temporary, path);
    changes++;
  }
  for (const directory of DIRECTORIES) {
    for (const { name, isSymlink } of await entriesIn(join(dev, directory))) {
      if (!isSymlink || wanted.has(join(directory, name))) continue;
      await Deno.remove(join(dev, directory, name));
      changes++;
    }
  }
  return changes;
}
