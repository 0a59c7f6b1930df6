import { ROLES } from "$lib/role/mod.ts";
import { type Node, textOf } from "../support/node.ts";
import { type Memory, memoryOf } from "./_process.ts";

/** Returns the memory of each process by role. PID 1 is machined. */
export async function memoryByRole(
  { machine }: Pick<Node, "machine">,
): Promise<Record<string, Memory>> {
  const { messages } = await machine.processes({});
  const found: Record<string, Memory> = {};
  for (const { command, pid } of messages[0]?.processes ?? []) {
    const role = ROLES.find((name) => name === command);
    if (role === undefined) continue;
    found[role] = memoryOf(await textOf(machine.read({ path: `/proc/${pid}/smaps_rollup` })));
  }
  return found;
}
