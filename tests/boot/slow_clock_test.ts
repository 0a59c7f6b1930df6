/** Tests the slow clocks that other tests give their machines. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { slowClockEnvironment, slowdown } from "../support/slow_clock.ts";

Deno.test("slowdown() leaves the clocks alone if the host has two CPUs for each control plane", () => {
  assert.deepEqual([slowdown(1, 2), slowdown(3, 6), slowdown(3, 64)], [1, 1, 1]);
  assert.deepEqual([slowdown(3, 2), slowdown(3, 4)], [3, 2]);
});

bootTest(
  "slowClockEnvironment() slows down the clock of QEMU, and of no other program",
  async () => {
    await using directory = await tempDir("slow-clock-");
    const began = Date.now();
    const env = await slowClockEnvironment(directory.path, 1_000_000);
    const compiled = Date.now();
    // The library recognizes QEMU by its name.
    const renamed = join(directory.path, "qemu-system-date");
    await Deno.symlink("/bin/date", renamed);
    const timeOf = async (program: string) => Number(await run(program, ["+%s%3N"], { env }));
    await new Promise((resolve) => setTimeout(resolve, 100));
    const slow = await timeOf(renamed);
    assert.ok(slow >= began && slow <= compiled, `${slow} is not in ${began}..${compiled}`);
    assert.ok(await timeOf("/bin/date") > compiled);
  },
);
