import assert from "node:assert/strict";
import { declaredSizes } from "./sizes.ts";

const LONG = 'const LONG = { unless, size: "long" } as const;\n';
const call = (name: string, needs = "") => `${name}("a", async () => {\n  b();\n}${needs});\n`;

for (
  const [name, source, sizes] of [
    ["no size", call("bootTest"), ["all"]],
    ["a size", call("bootTest", ', { size: "long" }'), ["long"]],
    ["a constant", LONG + call("bootTest", ", LONG") + call("bootTest", ", { ...LONG }"), ["long"]],
    ["a constant in another", `${LONG}const B = { ...LONG, b };\n${call("bootTest", ", B")}`, [
      "long",
    ]],
    ["an argument on each line", `${LONG}bootTest(\n  "a",\n  b,\n  LONG,\n);\n`, ["long"]],
    ["one line", `${LONG}bootTest("a", b);\n${call("bootTest", ", LONG")}`, ["all", "long"]],
    ["the default of clusterTest()", call("clusterTest"), ["long"]],
    ["the size every", call("clusterTest", ', { size: "every" }'), ["all"]],
  ] as const
) {
  Deno.test(`declaredSizes() reads tests with ${name}`, () => {
    assert.deepEqual([...declaredSizes(source)].sort(), sizes);
  });
}
