import assert from "node:assert/strict";
import { startedAt } from "$lib/process/mod.ts";
import { benchmarkNames, labelled, missingImage, runLimited } from "./_benchmarks.ts";

Deno.test("benchmarkNames() returns runnable files in order", () => {
  const files = ["state.ts", "_measure.ts", "api.ts", "main.ts", "api_test.ts", "grpcgo"];
  assert.deepEqual(benchmarkNames(files), ["api", "state"]);
});

Deno.test("missingImage() names the benchmarks that need an image, and how to build it", async () => {
  const fault = await missingImage(["api", "boot", "disk"], "/none");
  assert.equal(
    fault,
    'Cannot run boot, disk: there is no image; build it with "deno task image"',
  );
  assert.equal(await missingImage(["api"], "/none"), undefined);
});

Deno.test("labelled() adds the name to a JSON object and ignores other lines", () => {
  assert.equal(labelled("api", '{"calls":5}'), '{"bench":"api","calls":5}');
  for (const line of ["", "warming up", "5", "null", "[1]"]) {
    assert.equal(labelled("api", line), undefined);
  }
});

Deno.test("runLimited() returns why a program failed, and forwards its output", async () => {
  const run = async (code: string) => {
    const lines: string[] = [];
    const args = ["eval", code];
    const fault = await runLimited({ args, limitMs: 60_000, onLine: (line) => lines.push(line) });
    return [fault, lines];
  };
  assert.deepEqual(await run("console.log('a\\nb')"), [undefined, ["a", "b"]]);
  assert.deepEqual(await run("Deno.exit(3)"), ["failed with exit code 3", []]);
});

Deno.test("runLimited() ends a program after the time limit, with the processes it started", async () => {
  const code =
    `const { pid } = new Deno.Command("sleep", { args: ["1000"] }).spawn(); console.log(pid)`;
  let pid = 0;
  const fault = await runLimited({
    args: ["eval", code],
    limitMs: 12_000,
    onLine: (line) => pid = Number(line),
  });
  assert.equal(fault, "was stopped after its limit of 0.2 minutes");
  assert.ok(pid > 0);
  assert.equal(await startedAt(pid), undefined);
});
