import assert from "node:assert/strict";
import { ACCEPTED, compareConfig, RECOMMENDATIONS, securityTable } from "./kspp.ts";

const SAMPLE = [
  { option: "A", want: "y" },
  { option: "B", want: "n", runtime: "b=0" },
  { option: "C", want: "n" },
];

Deno.test("compareConfig() distinguishes met, set at run time and not met", () => {
  const config = "CONFIG_A=y\n# CONFIG_X is not set\nCONFIG_B=m\nCONFIG_C=y\n";
  const results = compareConfig(config, SAMPLE).map(({ result }) => result);
  assert.deepEqual(results, ["met", "at run time", "not met"]);
});

Deno.test("compareConfig() treats a missing option as n", () => {
  const results = compareConfig("", SAMPLE).map(({ result }) => result);
  assert.deepEqual(results, ["not met", "met", "met"]);
});

Deno.test("compareConfig() counts the restriction of a missing feature as met", () => {
  const signed = [{ option: "SIGNED", want: "y", restricts: "MODULES" }];
  assert.equal(compareConfig("# CONFIG_MODULES is not set\n", signed)[0]?.result, "met");
  assert.equal(compareConfig("CONFIG_MODULES=y\n", signed)[0]?.result, "not met");
});

Deno.test("securityTable() starts with the counts and the unmet recommendations", () => {
  const lines = securityTable("6.1", compareConfig("CONFIG_C=y\n", SAMPLE)).split("\n");
  assert.equal(lines[0], "Kernel 6.1: 1 met, 0 set at run time, 2 not met.");
  assert.equal(lines[4], "| CONFIG_A | y | n | not met |  |");
  assert.equal(lines.at(-1), "| CONFIG_B | n | n | met | b=0 |");
});

Deno.test("RECOMMENDATIONS has no duplicates and contains all of ACCEPTED", () => {
  const options = RECOMMENDATIONS.map(({ option }) => option);
  assert.equal(new Set(options).size, options.length);
  for (const option of ACCEPTED) assert.ok(options.includes(option), option);
});
