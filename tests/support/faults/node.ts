/**
 * The node binary of a fault image: the normal one, plus commands on the second serial port that
 * cause faults. Each line has a number and a command. The response is one line that starts with
 * `= ` and the number.
 *
 * @module
 */
import { MS, remount } from "$ffi/mount.ts";
import { type Controller, type ControllerRuntime, weak } from "$lib/cosi/mod.ts";
import { MachineConfig } from "$lib/resources/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import { main as machined } from "../../../cmd/machined/main.ts";
import type { Machine } from "../../../cmd/machined/machine.ts";

/** Serial port for the test's commands. */
const LINE = "/dev/ttyS1";
/** Path of the program that forks and sends signals. The build adds it to the bundle. */
const FORKER = "/run/forker";
/** Directory with the files that fill a filesystem. */
const FILLING = "filling";
/**
 * Limit for `fill`: a filesystem without free blocks runs out of inodes before it has this many
 * files.
 */
const MAX_FILES = 100_000;

/** A service whose process fails on command. */
class FaultyService {
  #fail: ((error: Error) => void) | undefined;
  runs = 0;

  register(machine: Machine): void {
    machine.services.load({
      id: "faulty",
      run: (signal, report) => {
        this.runs++;
        report.running("Faulty service runs");
        const { promise, resolve, reject } = Promise.withResolvers<void>();
        signal.addEventListener("abort", () => resolve());
        this.#fail = reject;
        return promise;
      },
    });
  }

  fail(): void {
    this.#fail?.(new Error("the service was told to fail"));
  }
}

/** A controller that fails a given number of reconciliations. */
class FaultyController implements Controller {
  readonly name = "test.FaultyController";
  readonly inputs = [weak(MachineConfig)];
  readonly outputs = [];
  #wake = (): void => {};
  #throws = 0;
  passes = 0;

  async run(rt: ControllerRuntime): Promise<void> {
    this.#wake = () => rt.wake();
    for await (const _ of rt.passes()) {
      if (this.#throws-- > 0) throw new Error("the controller was told to fail");
      this.passes++;
    }
  }

  /** Makes the next `count` reconciliations fail. */
  fail(count: number): void {
    this.#throws = count;
    this.#wake();
  }
}

type Command = (argument: string) => Promise<unknown> | unknown;

/** The additional parts of this image. */
interface Faults {
  readonly service: FaultyService;
  readonly controller: FaultyController;
}

function commands(machine: Machine, faults: Faults): Record<string, Command> {
  return {
    orphans: async (count) => {
      await forker("orphans", count);
      await new Promise((resolve) => setTimeout(resolve, 1000));
      return `zombies ${processStates().filter((state) => state === "Z").length}`;
    },
    signal: async (number) => {
      await forker("signal", number);
      return "sent";
    },
    kill: (role) => {
      const pid = pidOf(role);
      Deno.kill(pid, "SIGKILL");
      return `killed ${pid}`;
    },
    service: () => {
      faults.service.fail();
      return "failed";
    },
    runs: () => faults.service.runs,
    controller: (count) => {
      faults.controller.fail(Number(count));
      return faults.controller.passes;
    },
    passes: () => faults.controller.passes,
    throw: () => {
      setTimeout(() => {
        throw new Error("thrown in a timer on purpose");
      });
      return "thrown";
    },
    reject: () => {
      Promise.reject(new Error("rejected on purpose"));
      return "rejected";
    },
    fill: async (directory) => {
      await fill(`${directory}/${FILLING}`);
      return "full";
    },
    free: async (directory) => {
      await Deno.remove(`${directory}/${FILLING}`, { recursive: true });
      return "free";
    },
    writeRuntime: () => {
      remount(NODE_FILES.runtime, MS.BIND);
      Deno.openSync(NODE_FILES.runtime, { write: true }).close();
      return "opened for writing";
    },
    descriptors: (role) => [...Deno.readDirSync(`/proc/${pidOf(role)}/fd`)].length,
    bootId: () => Deno.readTextFileSync("/proc/sys/kernel/random/boot_id").trim(),
    // Blocks PID 1, so that only the kernel or the watchdog can reset the machine.
    oom: () => {
      machine.log("exhausting the heap on purpose");
      const hoard: unknown[] = [];
      for (;;) hoard.push(new Array(100_000).fill(Math.random()));
    },
    panic: () => {
      machine.log("crashing the kernel on purpose");
      Deno.writeTextFileSync("/proc/sysrq-trigger", "c");
    },
    hang: () => {
      machine.log("blocking the loop on purpose");
      for (;;);
    },
  };
}

/** Uses all free blocks and inodes of a filesystem. The files are in `directory`. */
async function fill(directory: string): Promise<void> {
  await Deno.mkdir(directory);
  using file = await Deno.create(`${directory}/blocks`);
  for (let bytes = 1 << 20; bytes >= 1; bytes = Math.floor(bytes / 2)) {
    const chunk = new Uint8Array(bytes);
    await untilFull(async () => void await file.write(chunk));
    // With delayed allocation, the error may only occur on writeback.
    await file.sync();
  }
  let files = 0;
  await untilFull(async () => {
    if (++files > MAX_FILES) {
      throw new Error(`${directory} holds ${MAX_FILES} files and takes more`);
    }
    (await Deno.create(`${directory}/${files}`)).close();
  });
}

async function untilFull(take: () => Promise<void>): Promise<void> {
  try {
    for (;;) await take();
  } catch (error) {
    if (!(error instanceof Error && "code" in error && error.code === "ENOSPC")) throw error;
  }
}

function pidOf(role: string): number {
  const [pid] = pidsOf(new RegExp(`node\\.js (.* )?${role}( |$)`));
  if (pid === undefined) throw new Error(`no process of ${role}`);
  return pid;
}

/** Returns the processes whose command line matches `pattern`. */
function pidsOf(pattern: RegExp): number[] {
  const pids: number[] = [];
  for (const { name } of Deno.readDirSync("/proc")) {
    if (!/^\d+$/.test(name)) continue;
    try {
      const text = Deno.readTextFileSync(`/proc/${name}/cmdline`).replaceAll("\0", " ").trim();
      if (pattern.test(text)) pids.push(Number(name));
    } catch {
      // The process has exited meanwhile.
    }
  }
  return pids;
}

function processStates(): string[] {
  return [...Deno.readDirSync("/proc")].filter(({ name }) => /^\d+$/.test(name)).map(({ name }) => {
    try {
      return /\) (\S)/.exec(Deno.readTextFileSync(`/proc/${name}/stat`))?.[1] ?? "";
    } catch {
      return "";
    }
  });
}

async function forker(...args: string[]): Promise<void> {
  const child = new Deno.Command(FORKER, { args, stdin: "null", stderr: "null" }).spawn();
  // Exclude this child from PID 1's reaper, because the code below waits for it.
  ownPids?.add(child.pid);
  try {
    await child.status;
  } finally {
    ownPids?.delete(child.pid);
  }
}

let ownPids: Set<number> | undefined;

async function unpackForker(): Promise<void> {
  const base64 = (globalThis as { FORKER?: string }).FORKER ?? "";
  const bytes = Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
  await Deno.writeFile(FORKER, bytes, { mode: 0o700 });
}

/** Executes commands until the machine stops. */
async function serve(machine: Machine, faults: Faults): Promise<void> {
  await unpackForker();
  const known = commands(machine, faults);
  const line = await Deno.open(LINE, { read: true, write: true });
  const say = (text: string) => line.write(new TextEncoder().encode(`= ${text}\n`));
  let rest = "";
  const buffer = new Uint8Array(4096);
  for (;;) {
    const size = await line.read(buffer);
    if (size === null) return;
    rest += new TextDecoder().decode(buffer.subarray(0, size));
    const lines = rest.split("\n");
    rest = lines.pop() ?? "";
    for (const text of lines) {
      const [number = "", name = "", argument = ""] = text.trim().split(" ");
      if (!/^\d+$/.test(number)) continue;
      try {
        await say(`${number} ${await known[name]?.(argument)}`);
      } catch (error) {
        await say(`${number} error ${error instanceof Error ? error.message : error}`);
      }
    }
  }
}

function extend(machine: Machine, own: Set<number>): void {
  ownPids = own;
  const faults = { service: new FaultyService(), controller: new FaultyController() };
  faults.service.register(machine);
  machine.runtime.controllers.register(faults.controller);
  serve(machine, faults).catch((error) => machine.log(`fault line: ${error}`));
}

const inWorker = "WorkerGlobalScope" in globalThis;
if (!inWorker && Deno.args[0] === "machined" && Deno.args[1] !== "--warm") {
  await machined([], extend);
} else await import("../../../cmd/node/main.ts");
