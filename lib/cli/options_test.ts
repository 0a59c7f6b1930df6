import assert from "node:assert/strict";
import { parseOptions, withDefaults } from "./options.ts";

Deno.test("parseOptions() refuses a repeated flag unless it is a list or a boolean", () => {
  const options = {
    output: { type: "string", short: "o" },
    extension: { type: "string", multiple: true },
    fast: { type: "boolean" },
  } as const;
  const args = ["--output=a", "--extension=b", "--extension=c", "--fast", "--fast"];
  const { values } = parseOptions({ args, options });
  assert.deepEqual({ ...values }, { output: "a", extension: ["b", "c"], fast: true });
  assert.throws(() => parseOptions({ args: [...args, "-o", "d"], options }), {
    message: "flag --output can only be given once",
  });
});

Deno.test("withDefaults() adds only the flags that are not given", () => {
  const defaults = { name: "a", disk: "1", memory: "2" };
  assert.deepEqual(
    withDefaults(defaults, ["--disk=3", "--memory", "4"]),
    ["--name", "a", "--disk=3", "--memory", "4"],
  );
});
