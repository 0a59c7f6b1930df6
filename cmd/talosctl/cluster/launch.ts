import { join } from "node:path";
import type { ArchName } from "$lib/arch/mod.ts";
import { removeTree, statIfPresent } from "$lib/files/mod.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import { type HostPorts, type HostSettings, readHostSettings, readPid } from "./host_process.ts";
import { copyDisk, makeDisk, userDiskBytes, userDiskFile } from "./disks.ts";
import { canListen } from "./network.ts";
import { getProcessRef, type LimitedOutput, type ProcessRef, runWithLimit } from "./process.ts";
import { machineFile, NODE_FILES, qemuArguments, qemuFault, type QemuSpec } from "./qemu.ts";
import { qemuProgram } from "./hardware.ts";
import { type Uplink, uplinkArguments } from "./switch.ts";

/** The running host process of a cluster and its ports. */
export interface HostProcess extends HostPorts {
  readonly process: ProcessRef;
}

/** Size of the STATE disk: a little more than the minimum of XFS. */
const STATE_BYTES = 320 * 2 ** 20;
/** File with the settings of the host process, in the cluster's directory. */
const HOST_SETTINGS = "host.json";
/** Time for QEMU to daemonize on a busy host, and to print its version. */
const START_MS = 120_000;
const VERSION_MS = 3_000;
/** Time for the host process to listen. */
const LISTEN_MS = 15_000;

/** Starts the host process of a cluster. It keeps running after talosctl exits. */
export async function launchHostProcess(
  host: Host,
  directory: string,
  settings: HostSettings,
): Promise<HostProcess> {
  const [program = "", ...args] = host.self;
  const child = new Deno.Command(program, {
    // The paths are secret: other users could read them in the arguments, but not on stdin.
    args: [...args, "config-launch", "--directory", directory],
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
    detached: true,
  }).spawn();
  const writer = child.stdin.getWriter();
  await writer.write(new TextEncoder().encode(`${JSON.stringify(settings)}\n`));
  await writer.close();
  const ports = portsOf(await firstLine(child.stdout, LISTEN_MS));
  if (ports === undefined) {
    throw new Error("Cannot serve the machine configuration: the server did not start");
  }
  const process = await getProcessRef("config-server", child.pid);
  child.unref();
  const saved: HostSettings = { ...settings, ports };
  await writeWhole(join(directory, HOST_SETTINGS), JSON.stringify(saved), SECRET);
  return { process, ...ports };
}

/** Restarts the host process on the same ports. Returns undefined if the cluster had none. */
export async function relaunchHostProcess(
  host: Host,
  directory: string,
): Promise<ProcessRef | undefined> {
  const path = join(directory, HOST_SETTINGS);
  if (!await statIfPresent(path)) return undefined;
  const settings = readHostSettings(await readText(path));
  for (const port of Object.values(settings.ports ?? {})) {
    if (canListen("127.0.0.1", port)) continue;
    throw new Error(
      `Cannot start the cluster: port ${port} on 127.0.0.1 is in use; ` +
        "stop the process that is using it",
    );
  }
  return (await launchHostProcess(host, directory, settings)).process;
}

function portsOf(line: string): HostPorts | undefined {
  try {
    return JSON.parse(line) as HostPorts;
  } catch {
    return undefined;
  }
}

/** Returns the text up to the first line break, or what arrives within `ms`. */
export async function firstLine(stream: ReadableStream<Uint8Array>, ms: number): Promise<string> {
  const reader = stream.getReader();
  const timer = setTimeout(() => void reader.cancel().catch(() => {}), ms);
  let text = "";
  while (!text.includes("\n")) {
    const { done, value } = await reader.read();
    if (done) break;
    text += new TextDecoder().decode(value);
  }
  clearTimeout(timer);
  await reader.cancel().catch(() => {});
  return text.trim();
}

/**
 * Starts the process that connects the switch to the host, in the background.
 *
 * @throws {Error} if QEMU fails; the message says what to do
 */
export async function launchUplink(arch: ArchName, uplink: Uplink): Promise<ProcessRef> {
  return await startInBackground(uplink.directory, {
    role: "switch",
    what: "the network",
    program: qemuProgram(arch),
    args: uplinkArguments(uplink),
  });
}

/**
 * Saves the settings of a machine, so that `cluster start` can start it if `create` is interrupted.
 */
export async function planMachine(spec: QemuSpec): Promise<void> {
  // The kernel command line has the secret URL of the configuration.
  await writeWhole(join(spec.directory, NODE_FILES.plan), JSON.stringify(spec), SECRET);
  await removeTree(join(spec.directory, NODE_FILES.command));
}

/** Returns the settings of a machine that was planned, but never started; otherwise undefined. */
export async function plannedMachine(directory: string): Promise<QemuSpec | undefined> {
  const plan = join(directory, NODE_FILES.plan);
  if (await statIfPresent(join(directory, NODE_FILES.command))) return undefined;
  return await statIfPresent(plan) ? JSON.parse(await readText(plan)) : undefined;
}

/**
 * Starts a node in the background.
 *
 * @throws {Error} if QEMU fails; the message says what to do
 */
export async function launchQemu(spec: QemuSpec): Promise<ProcessRef> {
  const { boot, directory, firmware, node } = spec;
  const file = (name: keyof typeof NODE_FILES): string => join(directory, NODE_FILES[name]);
  // The machine counts as never started until its disks are complete, so that an interrupted start
  // is repeated.
  await planMachine(spec);
  await writeWhole(file("machine"), machineFile(spec), SECRET);
  const disk = { path: file("disk"), bytes: node.diskBytes };
  const image = boot.kind === "disk" ? boot.image : spec.diskTemplate;
  if (image !== undefined) await copyDisk(image, disk);
  else await makeDisk(disk.path, disk.bytes);
  if (spec.stateDisk) await makeDisk(file("state"), STATE_BYTES);
  for (const [index, userDisk] of spec.userDisks.entries()) {
    await makeDisk(join(directory, userDiskFile(index)), userDiskBytes(userDisk));
  }
  if (firmware) {
    await writeWhole(file("variables"), await Deno.readFile(firmware.variables), SECRET);
  }
  // Create the file first, so that other users cannot read the console.
  await writeWhole(file("console"), "", SECRET);
  return await startInBackground(directory, {
    role: "qemu",
    what: node.name,
    program: qemuProgram(spec.arch),
    args: qemuArguments(spec),
  });
}

interface Command {
  readonly role: ProcessRef["role"];
  readonly what: string;
  readonly program: string;
  readonly args: readonly string[];
}

/** Restarts the QEMU whose files are in `directory`, with additional arguments. */
export async function relaunch(
  directory: string,
  more: readonly string[] = [],
): Promise<ProcessRef> {
  const text = await readText(join(directory, NODE_FILES.command));
  return await run(directory, JSON.parse(text), more);
}

/** Starts a QEMU and saves its command line for `relaunch`. */
async function startInBackground(directory: string, command: Command): Promise<ProcessRef> {
  const path = join(directory, NODE_FILES.command);
  await writeWhole(path, JSON.stringify(command), SECRET);
  return await run(directory, command);
}

/** Runs a QEMU that daemonizes, and returns the reference to its background process. */
async function run(
  directory: string,
  { role, what, program, args }: Command,
  more: readonly string[] = [],
): Promise<ProcessRef> {
  const { success, stderr, timedOut } = await runQemu(program, [...args, ...more], START_MS);
  if (!success) {
    const fault = timedOut ? `${program} did not respond in time` : qemuFault(stderr);
    throw new Error(`Cannot start ${what}: ${fault}`);
  }
  const pid = await readPid(join(directory, NODE_FILES.pid));
  if (pid === undefined) {
    throw new Error(`Cannot start ${what}: ${program} did not write a PID file`);
  }
  return await getProcessRef(role, pid);
}

async function runQemu(program: string, args: string[], ms: number): Promise<LimitedOutput> {
  try {
    return await runWithLimit(program, args, ms);
  } catch (error) {
    throw missingProgram(program, error);
  }
}

/** @throws {Error} if QEMU is missing; the message says how to install it */
export async function requireQemu(program: string): Promise<void> {
  await runQemu(program, ["--version"], VERSION_MS);
}

function missingProgram(program: string, error: unknown): unknown {
  if (!(error instanceof Deno.errors.NotFound)) return error;
  return new Error(
    `Cannot find ${program}: install QEMU (Debian: apt-get install qemu-system-x86, ` +
      "macOS: brew install qemu)",
  );
}
