/** Makes the changes of live_fields.ts on a node, and takes them back. */
import assert from "node:assert/strict";
import { encodeConfig, type MachineConfig, planChange } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { until } from "../support/node.ts";
import { say } from "../support/served_images.ts";
import type { Probe, Row } from "./live_fields.ts";

/** Returns `base` with values at paths such as `machine.time.servers`. */
export function withValues(base: MachineConfig, ...sets: Row["set"][]): MachineConfig {
  const config = structuredClone(base);
  for (const [path, value] of sets.flatMap(Object.entries)) {
    const keys = path.split(".");
    const last = keys.pop()!;
    // deno-lint-ignore no-explicit-any
    keys.reduce((object: any, key: string) => object[key] ??= {}, config)[last] = value;
  }
  return config;
}

/** Returns the programs that the schema says a change can restart. */
export function restartsOf(before: MachineConfig, after: MachineConfig): string[] {
  return planChange(before, after)
    .flatMap(({ effect }) => effect.when === "now" ? effect.restarts ?? [] : []);
}

/** Waits until each row shows its mark, or until none does. */
async function untilSeen(node: Probe, rows: readonly Row[], isSet: boolean, limitMs: number) {
  let left = rows;
  await until(
    async () => {
      const faults = new Map<Row, string>();
      for (const row of left) {
        const { set, see, mark } = row;
        const wanted = `${Object.keys(set)}: ${mark} should be ${isSet ? "present" : "absent"}`;
        try {
          const text = await see(node);
          const hasMark = typeof mark === "string" ? text.includes(mark) : mark.test(text);
          if (hasMark !== isSet) {
            faults.set(row, `${wanted} in ${JSON.stringify(text.slice(0, 300))}`);
          }
        } catch (error) {
          faults.set(row, `${wanted}: ${messageOf(error)}`);
        }
      }
      left = [...faults.keys()];
      assert.ok(faults.size === 0, [...faults.values()].join("\n"));
    },
    limitMs,
    undefined,
    1_000,
  );
}

/**
 * Applies the rows that restart nothing, then all, and then the first configuration again. Checks
 * the effects, that only the announced services have stopped, and that the node has not rebooted.
 */
export async function changeAndUndo(
  node: Probe,
  { base, rows, apply, limitMs }: {
    readonly base: MachineConfig;
    readonly rows: readonly Row[];
    readonly apply: (text: string) => Promise<unknown>;
    readonly limitMs: number;
  },
): Promise<void> {
  const quiet = rows.filter(({ set }) => restartsOf(base, withValues(base, set)).length === 0);
  const others = rows.filter((row) => !quiet.includes(row));
  const boots = async () => (await node.console()).split("machined is starting").length;
  const bootsBefore = await boots();
  let running = base;
  const faults: string[] = [];
  const step = async (set: readonly Row[], seen: readonly Row[]) => {
    const next = withValues(base, ...set.map((row) => row.set));
    const start = (await node.console()).length;
    await apply(encodeConfig(next));
    // The later steps still run, so that one run shows all fields that fail.
    await untilSeen(node, seen, set.length > 0, limitMs).catch((error) =>
      faults.push(messageOf(error))
    );
    const announced = restartsOf(running, next);
    const stopped = (await node.console()).slice(start).matchAll(/service\[(\w+)\]\(Stopping\)/g);
    assert.deepEqual([...stopped].map(([, id]) => id!).filter((id) => !announced.includes(id)), []);
    running = next;
  };
  try {
    await untilSeen(node, rows, false, limitMs);
    if (quiet.length > 0) await step(quiet, quiet);
    await step(rows, others);
    // A node refuses a configuration that has no secret in common with the running one.
    const token = rows.filter(({ set }) => "machine.token" in set);
    if (token.length > 0) await step(token, token);
    await step([], rows);
    assert.equal(faults.length, 0, faults.join("\n"));
    assert.equal(await boots(), bootsBefore);
  } catch (error) {
    say((await node.console()).split("\n").slice(-150).concat(faults).join("\n"));
    throw error;
  }
}
