/** Reboots a node many times. */
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { BOOTED, startDiskNode } from "../support/disk_node.ts";
import { BOOT_MS, CLUSTER_SERVICES, type Node, textOf, until } from "../support/node.ts";
import { ConsoleTail, errorsIn } from "./console.ts";

const DISK_BYTES = 3 * 2 ** 30;
const CALL = { timeoutMs: 60_000 };

export interface RebootOptions {
  readonly reboots: number;
  readonly say: (line: string) => void;
}

/** Result of a run. */
export interface RebootResult {
  /** Seconds from each request to the end of the boot sequence. */
  readonly seconds: readonly number[];
  /** Problems, with the number of the reboot. */
  readonly faults: readonly string[];
}

/**
 * Installs a node to a disk and reboots it through its API. After each boot the node must have the
 * same identity and configuration, healthy services and no errors on its console. Problems are
 * printed and counted. Only a machine that does not boot ends the run.
 */
export async function rebootRepeatedly(
  { reboots, say }: RebootOptions,
): Promise<RebootResult> {
  await using directory = await tempDir("endurance-");
  const seconds: number[] = [];
  const faults: string[] = [];
  await using machine = await startDiskNode(directory.path, {
    sizeBytes: DISK_BYTES,
    kernelArguments: [],
  });
  const { node, user } = machine;
  const tail = new ConsoleTail(node.vm);
  const first = await readState(node);
  for (let number = 1; number <= reboots; number++) {
    const fault = (what: string) => {
      faults.push(`reboot ${number}: ${what}`);
      say(faults.at(-1)!);
    };
    await tail.next();
    const began = performance.now();
    await user.print(["reboot", "--wait=false"]);
    await until(
      async () => assert.match(await tail.read(), BOOTED),
      BOOT_MS,
      node.vm,
    );
    seconds.push((performance.now() - began) / 1_000);
    await until(() => healthy(node), BOOT_MS, node.vm);
    try {
      const now = await readState(node);
      assert.notEqual(now.bootId, first.bootId);
      assert.deepEqual({ ...now, bootId: first.bootId }, first);
    } catch (error) {
      fault(messageOf(error));
    }
    for (const line of errorsIn(await tail.read())) fault(line);
    say(`${number} of ${reboots}: ${seconds.at(-1)!.toFixed(1)} s`);
  }
  return { seconds, faults };
}

/** Returns the identity and the configuration of the node, and its boot ID. */
async function readState(
  node: Node,
): Promise<Record<"bootId" | "name" | "config" | "volumes", string>> {
  const read = (path: string) => textOf(node.machine.read({ path }, CALL));
  return {
    bootId: await read("/proc/sys/kernel/random/boot_id"),
    name: await read("/proc/sys/kernel/hostname"),
    config: await read("/system/state/config.yaml"),
    volumes: (await read("/proc/mounts")).split("\n").filter((line) => line.startsWith("/dev/vda"))
      .join("\n"),
  };
}

/** Checks that all services are healthy, except those that need a registry. */
async function healthy(node: Node): Promise<void> {
  const { messages } = await node.machine.serviceList({}, CALL);
  const unhealthy = messages.flatMap(({ services }) => services)
    .filter(({ id }) => !CLUSTER_SERVICES.includes(id))
    .filter(({ state, health }) => state !== "Running" || !(health?.unknown || health?.healthy));
  assert.deepEqual(unhealthy.map(({ id, state }) => `${id} ${state}`), []);
}
