/**
 * Saves a running QEMU machine and starts copies of it, which takes seconds instead of minutes for
 * a boot.
 *
 * To save, call `saveMachine`, then `monitorCommand(monitor, "cont")` to let the machine continue.
 * To restore, start QEMU with the saved disks and the original arguments plus
 * `incoming(directory)`, call `waitUntilLoaded`, and send `cont`. Paths and host ports may differ;
 * devices, their order, memory and CPU must not. The clock continues from the time of the save.
 *
 * A saved machine is valid for one image, one configuration and one version of QEMU. All copies
 * have the same keys, so never start two that can reach each other.
 *
 * @module
 */
import { createConnection, type Socket } from "node:net";
import { join } from "node:path";
import { pollUntil } from "$lib/clock/mod.ts";
import { exists, removeTree } from "$lib/files/mod.ts";
import { convertDisk } from "./disks.ts";

const STATE = "memory.zst";
const ANSWER_MS = 10_000;
/** Time to write or read the memory. It takes seconds, or minutes on a busy host. */
const TRANSFER_MS = 300_000;
const POLL_MS = 100;

/**
 * Sends a command to the QEMU monitor at a socket (QEMU Machine Protocol) and returns the result.
 */
export async function monitorCommand(
  monitor: string,
  execute: string,
  args: Record<string, unknown> = {},
): Promise<unknown> {
  const socket = createConnection(monitor);
  try {
    await answer(socket, "QMP");
    let returned: unknown;
    for (const [name, given] of [["qmp_capabilities", {}], [execute, args]] as const) {
      socket.write(`${JSON.stringify({ execute: name, arguments: given })}\n`);
      returned = await answer(socket, "return");
    }
    return returned;
  } finally {
    socket.destroy();
  }
}

/**
 * Returns the reason and the remedy if QEMU has paused a machine because the host's disk is full;
 * otherwise undefined. `start` is the command that continues the cluster.
 */
export async function pauseReason(
  monitor: string,
  start: string,
): Promise<string | undefined> {
  const result = await monitorCommand(monitor, "query-status").catch(() => undefined);
  const { status } = (result ?? {}) as { readonly status?: string };
  // By default, QEMU reports all errors of disks to the machine, except a lack of space.
  if (status !== "io-error") return undefined;
  return `the host's disk is full; free some space, then run "${start}"`;
}

/** Waits for the message with this field and returns the field. Ignores events. */
function answer(socket: Socket, field: "QMP" | "return"): Promise<unknown> {
  const { promise, resolve, reject } = Promise.withResolvers<unknown>();
  let rest = "";
  const onData = (data: { toString(): string }) => {
    const lines = (rest + data.toString()).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const message = JSON.parse(line);
      if (message.error) reject(new Error(`Cannot control QEMU: ${message.error.desc}`));
      if (field in message) resolve(message[field]);
    }
  };
  const onClose = () => reject(new Error("Cannot control QEMU: the connection was closed"));
  const timer = setTimeout(
    () => reject(new Error(`Cannot control QEMU: no response within ${ANSWER_MS / 1000} s`)),
    ANSWER_MS,
  );
  socket.on("data", onData);
  socket.once("close", onClose);
  socket.once("error", reject);
  return promise.finally(() => {
    clearTimeout(timer);
    socket.off("data", onData);
    socket.off("close", onClose);
    socket.off("error", reject);
  });
}

/**
 * Pauses the machine and saves its memory and raw disks. `directory` is created when the copy is
 * complete.
 */
export async function saveMachine(
  { monitor, disks, directory }: {
    readonly monitor: string;
    readonly disks: readonly string[];
    readonly directory: string;
  },
): Promise<void> {
  const partial = `${directory}.partial`;
  await removeTree(partial);
  try {
    // The memory contains keys.
    await Deno.mkdir(partial, { recursive: true, mode: 0o700 });
    await saveMemory(monitor, partial);
    for (const [index, disk] of disks.entries()) await convertDisk(disk, diskOf(partial, index));
    await removeTree(directory);
    await Deno.rename(partial, directory);
  } catch (error) {
    // The partial copy may have filled the disk, and then the machine could not continue.
    await removeTree(partial).catch(() => {});
    throw error;
  }
}

async function saveMemory(monitor: string, directory: string): Promise<void> {
  await monitorCommand(monitor, "stop");
  await monitorCommand(monitor, "migrate-set-parameters", { "max-bandwidth": 10_000_000_000 });
  const state = join(directory, STATE);
  const incomplete = join(directory, `${STATE}.incomplete`);
  await monitorCommand(monitor, "migrate", {
    uri: `exec:zstd -q -1 -T0 > ${quoted(incomplete)} && mv ${quoted(incomplete)} ${quoted(state)}`,
  });
  await poll(async () => {
    const { status, "error-desc": why } = await monitorCommand(monitor, "query-migrate") as {
      readonly status?: string;
      readonly "error-desc"?: string;
    };
    if (status === "failed" || status === "cancelled") {
      throw new Error(`Cannot save the VM: ${why ?? status}; the disk may be full`);
    }
    return status === "completed";
  }, "Cannot save the VM");
  // QEMU does not report whether the compressed file was written completely.
  if (!await pollUntil(() => exists(state), { pauseMs: POLL_MS, limitMs: ANSWER_MS })) {
    throw new Error(
      "Cannot save the VM: zstd failed; check that it is installed and that the disk is not full",
    );
  }
}

/** Returns the arguments that make QEMU continue a saved machine. */
export function incoming(directory: string): string[] {
  const state = quoted(join(directory, STATE));
  // QEMU daemonizes only if zstd does not share its stderr. It would wait forever on empty input,
  // hence the echo.
  return ["-incoming", `exec:zstd -q -dc ${state} 2>/dev/null || echo damaged`];
}

/**
 * Waits until QEMU has loaded a saved machine, which is then paused.
 *
 * @throws {Error} if QEMU exits because the saved machine does not match its arguments
 */
export async function waitUntilLoaded(
  monitor: string,
  isRunning: () => Promise<boolean> = () => Promise.resolve(true),
): Promise<void> {
  await poll(async () => {
    if (!await isRunning()) throw new Error("Cannot restore the VM: QEMU rejected the saved state");
    if (!await exists(monitor)) return false;
    const { status } = await monitorCommand(monitor, "query-status") as { readonly status: string };
    return status !== "inmigrate";
  }, "Cannot restore the VM");
}

export function diskOf(directory: string, index: number): string {
  return join(directory, `disk-${index}.raw`);
}

async function poll(done: () => Promise<boolean>, failure: string): Promise<void> {
  if (await pollUntil(done, { pauseMs: POLL_MS, limitMs: TRANSFER_MS })) return;
  throw new Error(`${failure}: timed out after ${TRANSFER_MS / 60_000} minutes`);
}

/** Quotes a word for the shell. */
function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
