/**
 * The logs of the last boots, on STATE: `logs/<number of the boot>/<name>.log`, and the older half
 * of each in `<name>.log.1`. They are encrypted and erased with that volume.
 */
import { Code, ConnectError } from "@connectrpc/connect";
import { statfs } from "node:fs/promises";
import { join } from "node:path/posix";
import { SerialQueue, systemClock, unlessAborted, withTimeLimit } from "$lib/clock/mod.ts";
import type { Controller } from "$lib/cosi/mod.ts";
import { exists, ignoreAbsent, readIfPresent } from "$lib/files/mod.ts";
import { bootLogId, KERNEL_LOG } from "$lib/role/paths.ts";
import { LogBuffer, type LogStore } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { entriesIn } from "../process/files.ts";
import { bootTimeMs, type KmsgReader, type KmsgSource, readMessage } from "../process/kmsg.ts";

/** With these limits all logs need at most 20 MiB. Usually they need less than 3. */
export const BOOT_LOG_LIMITS = { earlierBoots: 4, logs: 16, fileBytes: 128 * 1024 } as const;
/** Nothing is written if STATE has less free space. The configuration needs it. */
const RESERVED_BYTES = 16 * 2 ** 20;
/** Time between two writes. A power failure loses the lines of this time. */
const PAUSE_MS = 2_000;
/** How long a boot or a shutdown waits for the disk. */
const DISK_MS = 10_000;
/** Kernel messages for each write, so that a flood of them cannot keep this process busy. */
const MAX_MESSAGES = 2_000;
/** Maximum number of calls that wait for the disk, which may never respond. */
const MAX_READS = 64;
/** Matches the logs to save. The audit log is excluded, because its own files cover all boots. */
const SAVED_NAME = /^(?!audit$)[\w-]+$/;
const NEWLINE = 10;

export interface BootLogsDeps {
  readonly volume: StateVolume;
  readonly logs: Pick<LogStore, "buffers" | "appended">;
  /** Undefined in a container. */
  readonly kmsg?: KmsgSource | undefined;
  /** Removes from whole lines what must not be saved. Default: nothing. */
  readonly hide?: (bytes: Uint8Array) => Promise<Uint8Array>;
  /** Default: the free space of the volume. */
  readonly freeBytes?: () => Promise<number>;
  readonly log: (line: string) => void;
}

/**
 * Copies the logs in memory to STATE, and reads those of earlier boots. Writers of a log never wait
 * for this. Only one file operation runs at a time, so a dead disk occupies one thread.
 */
export class BootLogs {
  /** Whether the kernel of the last boot has crashed. */
  hasCrashed = false;
  readonly #root: string;
  readonly #kernel = new LogBuffer({ maximumBytes: 2 * BOOT_LOG_LIMITS.fileBytes });
  /** How much of each log is saved. */
  readonly #positions = new Map<string, number>();
  readonly #logFault = logChanges((line) => this.deps.log(line));
  /** Logs of earlier boots that clients are reading. Many slow clients share one copy. */
  readonly #loaded = new Map<string, WeakRef<LogBuffer>>();
  #reads = 0;
  readonly #queue = new SerialQueue();
  #reader: KmsgReader | undefined;
  /** Whether the last write has read the kernel log. If not, it has unread messages anyway. */
  #isReading = false;
  /** The number of this boot, once it has a directory. */
  #number: number | undefined;
  /** The last messages of the kernel of the last boot, until they are saved. */
  #crash: readonly string[] = [];
  #isClosed = false;

  constructor(readonly deps: BootLogsDeps) {
    this.#root = deps.volume.file("logs").path;
  }

  /** Saves all new lines. Logs errors; the next call tries again. */
  save(): Promise<void> {
    return this.#queue.run(async () => {
      try {
        this.#isReading = false;
        await this.#save();
        this.#logFault("");
      } catch (error) {
        this.#logFault(`Cannot save the logs for the next boot: ${messageOf(error)}`);
      }
    });
  }

  /** Adds what the kernel recorded when the last boot crashed. Without STATE it stays in memory. */
  async addCrash(lines: readonly string[]): Promise<void> {
    this.hasCrashed = true;
    this.#crash = lines;
    this.#loaded.clear();
    await this.#saveInTime();
  }

  /** Saves the last lines and stops, so that STATE can be unmounted or erased. */
  async close(): Promise<void> {
    if (!this.#isClosed) await this.#saveInTime();
    this.#isClosed = true;
    // A write may have been queued meanwhile.
    await withTimeLimit(this.#queue.idle(), DISK_MS, "").catch(() => {});
  }

  /** Resolves when a service has logged a line, or when `signal` is aborted. */
  serviceLogged(signal: AbortSignal): Promise<void> {
    return this.deps.logs.appended(signal);
  }

  /** Resolves when the kernel has new messages. Undefined while they cannot be saved. */
  kernelLogged(signal: AbortSignal): Promise<void> | undefined {
    return this.#isReading ? this.#reader?.ready(signal).catch(() => {}) : undefined;
  }

  /**
   * Returns a log of an earlier boot. -1 is the last one that saved logs.
   *
   * @throws {ConnectError} NotFound, with the boots or logs that exist
   */
  async read(id: string, boot: number, signal: AbortSignal): Promise<LogBuffer> {
    if (this.#reads >= MAX_READS) {
      const cause = "too many requests are waiting for the disk";
      throw new ConnectError(`Cannot read the log: ${cause}; try again`, Code.Unavailable);
    }
    this.#reads++;
    const loaded = this.#queue.run(() => this.#load(id, boot)).finally(() => this.#reads--);
    return await unlessAborted(loaded, signal);
  }

  async #load(id: string, boot: number): Promise<LogBuffer> {
    const key = bootLogId(id, boot);
    const shared = this.#loaded.get(key)?.deref();
    if (shared) return shared;
    const log = new LogBuffer();
    const lines = await this.#lines(id, boot);
    if (lines.length > 0) log.append(lines.join("\n"));
    this.#loaded.set(key, new WeakRef(log));
    return log;
  }

  async #saveInTime(): Promise<void> {
    await withTimeLimit(this.save(), DISK_MS, "Cannot save the logs: the disk timed out after")
      .catch((error) => this.deps.log(messageOf(error)));
  }

  get #isOpen(): boolean {
    return !this.#isClosed && this.deps.volume.available;
  }

  async #save(): Promise<void> {
    if (!this.#isOpen || (this.#number === undefined && !await this.#hasConfig())) return;
    if (await this.#freeBytes() < RESERVED_BYTES) throw new Error("STATE is almost full");
    const number = this.#number ??= await this.#begin();
    await this.#saveCrash(number - 1);
    await this.#readKernel();
    const services = [...this.deps.logs.buffers].filter(([id]) => SAVED_NAME.test(id));
    const all = [[KERNEL_LOG, this.#kernel] as const, ...services];
    for (const [id, buffer] of all.slice(0, BOOT_LOG_LIMITS.logs)) {
      const start = this.#positions.get(id) ?? 0;
      const end = buffer.writtenBytes;
      if (start === end || !this.#isOpen) continue;
      await this.#append(number, id, buffer.since(start, 2 * BOOT_LOG_LIMITS.fileBytes));
      this.#positions.set(id, end);
    }
  }

  /**
   * Returns whether STATE has a configuration. Until then, the volume may still get encrypted, and
   * logs that were written before would stay readable on the disk.
   */
  #hasConfig(): Promise<boolean> {
    return exists(this.deps.volume.file("config.yaml").path);
  }

  async #freeBytes(): Promise<number> {
    if (this.deps.freeBytes) return await this.deps.freeBytes();
    const { bavail, bsize } = await statfs(this.deps.volume.directory);
    return bavail * bsize;
  }

  /** Removes the oldest boots, and creates the directory of this one. Returns its number. */
  async #begin(): Promise<number> {
    const boots = await this.#earlierBoots();
    for (const old of boots.slice(0, -BOOT_LOG_LIMITS.earlierBoots)) {
      await Deno.remove(join(this.#root, `${old}`), { recursive: true });
    }
    this.#loaded.clear();
    const number = (boots.at(-1) ?? 0) + 1;
    await Deno.mkdir(join(this.#root, `${number}`), { recursive: true, mode: 0o700 });
    return number;
  }

  /** Returns the numbers of the earlier boots, the oldest first. */
  async #earlierBoots(): Promise<number[]> {
    const entries = this.#isOpen ? await entriesIn(this.#root) : [];
    return entries.filter(({ name }) => /^(0|[1-9]\d{0,14})$/.test(name))
      .map(({ name }) => Number(name)).filter((number) => number !== this.#number)
      .sort((a, b) => a - b);
  }

  async #saveCrash(number: number): Promise<void> {
    if (this.#crash.length === 0) return;
    await Deno.mkdir(join(this.#root, `${number}`), { recursive: true, mode: 0o700 });
    const lines = unsavedLines(await this.#readFiles(number, KERNEL_LOG), this.#crash);
    const text = lines.map((line) => `${line}\n`).join("");
    await this.#append(number, KERNEL_LOG, new TextEncoder().encode(text));
    this.#crash = [];
  }

  async #readKernel(): Promise<void> {
    const reader = this.#reader ??= await this.deps.kmsg?.open();
    if (!reader) return;
    const bootMs = bootTimeMs(await Deno.readTextFile("/proc/uptime"));
    for (let count = 0; count < MAX_MESSAGES; count++) {
      const text = await readMessage(reader, bootMs);
      if (text === undefined) break;
      this.#kernel.append(text.slice(0, -1));
    }
    this.#isReading = true;
  }

  async #append(number: number, id: string, lines: Uint8Array): Promise<void> {
    const path = join(this.#root, `${number}`, `${id}.log`);
    let rest = await this.deps.hide?.(lines) ?? lines;
    while (rest.length > 0) {
      const written = await appendLines(path, rest);
      rest = rest.subarray(written);
      if (rest.length > 0) await Deno.rename(path, `${path}.1`);
    }
  }

  async #lines(id: string, boot: number): Promise<readonly string[]> {
    const boots = await this.#earlierBoots();
    const number = boots.at(boot);
    const crash = id === KERNEL_LOG && boot === -1 ? this.#crash : [];
    const refusal = (cause: string) =>
      new ConnectError(`Cannot read the log "${id}" from boot ${boot}: ${cause}`, Code.NotFound);
    if (number === undefined) {
      if (crash.length > 0) return crash;
      if (!this.#isOpen) throw refusal("logs are saved on STATE, which is not mounted");
      const oldest = `the oldest boot with saved logs is -${boots.length}`;
      throw refusal(boots.length > 0 ? oldest : "no logs were saved from previous boots");
    }
    const files = await entriesIn(join(this.#root, `${number}`));
    const ids = new Set(files.map(({ name }) => name.replace(/\.log(\.1)?$/, "")));
    if (!ids.has(id) && crash.length === 0) {
      throw refusal(`available logs: ${[...ids].sort().join(", ") || "none"}`);
    }
    const saved = await this.#readFiles(number, id);
    return [...saved, ...unsavedLines(saved, crash)];
  }

  async #readFiles(number: number, id: string): Promise<string[]> {
    const path = join(this.#root, `${number}`, `${id}.log`);
    const texts = [await readIfPresent(`${path}.1`), await readIfPresent(path)];
    // A power failure can leave an incomplete line, or zeros.
    return texts.map((text = "") => text.replaceAll("\0", "").replace(/\n$/, ""))
      .flatMap((text) => text === "" ? [] : text.split("\n"));
  }
}

/** Appends as many whole lines as fit into the file, durably. Returns their size. */
async function appendLines(path: string, lines: Uint8Array): Promise<number> {
  const size = (await Deno.stat(path).catch(ignoreAbsent))?.size ?? 0;
  const room = Math.max(0, BOOT_LOG_LIMITS.fileBytes - size);
  const whole = lines.subarray(0, room).lastIndexOf(NEWLINE) + 1;
  const end = whole === 0 && size === 0 ? Math.min(room, lines.length) : whole;
  using file = await Deno.open(path, { append: true, create: true, mode: 0o600 });
  for (let done = 0; done < end;) done += await file.write(lines.subarray(done, end));
  await file.sync();
  return end;
}

/** Returns the lines of a crash record after the last saved one. Their times differ slightly. */
function unsavedLines(saved: readonly string[], crash: readonly string[]): readonly string[] {
  const message = (line: string) => line.slice(line.indexOf("]: "));
  const last = saved.at(-1);
  return crash.slice(last ? crash.findIndex((line) => message(line) === message(last)) + 1 : 0);
}

/** Saves new lines at once, but pauses after each write. Without new lines it does nothing. */
export function bootLogsController(bootLogs: BootLogs, pauseMs = PAUSE_MS): Controller {
  return {
    name: "runtime.BootLogsController",
    inputs: [],
    outputs: [],
    async run(rt) {
      const waiting = new Set<string>();
      const wakeAfter = (source: "serviceLogged" | "kernelLogged") => {
        const logged = waiting.has(source) ? undefined : bootLogs[source](rt.signal);
        if (!logged) return;
        waiting.add(source);
        void logged.then(() => waiting.delete(source)).then(() => rt.wake());
      };
      for await (const _ of rt.passes()) {
        wakeAfter("serviceLogged");
        await bootLogs.save();
        wakeAfter("kernelLogged");
        await systemClock.sleep(pauseMs, rt.signal);
      }
    },
  };
}
