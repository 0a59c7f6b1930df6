import assert from "node:assert/strict";
import { formatJunit, formatSummary, planBatches, type Results, testsIn } from "./results.ts";

const RESIZE = "Pod InPlace Resize Container resizes";
const TITLES = ["good", "flaky", "bad <1>", "failed once", "new", RESIZE];
const RESULTS: Results = {
  kubernetes: "1.37.3",
  standIns: ["busybox"],
  attempts: [
    { title: "good", seconds: 1 },
    { title: "flaky", seconds: 9, failure: "timeout" },
    { title: "bad <1>", seconds: 2, failure: "first" },
    { title: "failed once", seconds: 2, failure: "timeout" },
    { title: "flaky", seconds: 3 },
    { title: "bad <1>", seconds: 4, failure: "a & b\x1b\ndetails" },
  ],
};

Deno.test("testsIn() leaves a test pending until it has passed, or failed twice", () => {
  assert.deepEqual(testsIn("pending", TITLES, RESULTS), ["failed once", "new"]);
});

Deno.test("formatSummary() names stand-ins, and skipped, repeated and failed tests", () => {
  const text = formatSummary(TITLES, RESULTS);
  assert.match(text, /^Stand-ins .*:\n {2}busybox\nSkipped, .*:\n {2}Pod InPlace/);
  assert.match(text, /repeated:\n {2}flaky\nFailed twice:\n {2}bad <1>\n {4}a & b/);
  assert.match(text, /\nKubernetes 1\.37\.3: 2 passed, 1 failed, 1 skipped, 2 to run$/);
});

Deno.test("formatJunit() escapes the last failure, and shows no pending test as passed", () => {
  const text = formatJunit(TITLES, RESULTS);
  assert.match(text, /tests="6" failures="1"/);
  assert.ok(text.includes('name="bad &#60;1&#62;" time="4"><failure>a &#38; b\ndetails<'), text);
  assert.match(text, /name="failed once" time="2"><skipped /);
});

Deno.test("planBatches() starts slow tests first, and keeps serial ones apart", () => {
  const others = [..."abcdefghi"];
  assert.deepEqual(planBatches([...others, "x [Slow]", "y [Slow] [Serial]"], 1), {
    parallel: [["x [Slow]"], [..."acegi"], [..."bdfh"]],
    serial: [["y [Slow] [Serial]"]],
  });
});

Deno.test("planBatches() gives a few tests to different processes", () => {
  assert.deepEqual(planBatches([..."abc"], 8).parallel, [["a"], ["b"], ["c"]]);
});
