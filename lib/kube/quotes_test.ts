import assert from "node:assert/strict";
import { excerptOf, LOG_LINES, logLines, quotable, quoteMessage, repeatsError } from "./quotes.ts";

Deno.test("quoteMessage() prefers the last error, and otherwise joins the last lines", () => {
  assert.equal(quoteMessage("starting\nError: no subnet\nstopping\n"), "Error: no subnet");
  assert.equal(quoteMessage("bad address\nwaiting\n".repeat(9)), "bad address; waiting");
  assert.equal(quoteMessage("starting\nstopping\n"), "starting; stopping");
});

Deno.test("quotable() makes one short line without escapes, and keeps the end", () => {
  const text = quotable(`\x1b[2Ja\nb${"x".repeat(900)} the cause`);
  assert.ok(!text.includes("\x1b") && !text.includes("\n") && text.length < 410);
  assert.match(text, /the cause$/);
});

/** The output of real programs, and the error that a person would look for in each. */
const CRASHES = {
  go_deadlock: "all goroutines are asleep",
  go_flag: "flag provided but not defined: -port",
  go_json: "tls.crt: no such file",
  go_nil: "nil pointer dereference",
  java_caused_by: "ConnectException: Connection refused",
  java_deep: "the license file has expired",
  java_heap: "Java heap space",
  java_stack_overflow: "StackOverflowError",
  node_module: "Cannot find module 'express-missing'",
  node_port: "address already in use",
  node_refused: "ECONNREFUSED 127.0.0.1:5432",
  node_thrown_object: "token expired",
  python_chained: "Connection refused",
  python_json: "Expecting property name",
  python_key: "KeyError: 'DATABASE_URL'",
  python_task_group: "no reply from postgres",
  rust_assert: "schema version mismatch",
  rust_backtrace: "index out of bounds",
  rust_expect: "No such file or directory",
  rust_result: "InvalidDigit",
};

for (const [name, error] of Object.entries(CRASHES)) {
  Deno.test(`excerptOf() finds the error in ${name}, without stack frames`, async () => {
    const log = await Deno.readTextFile(new URL(`testdata/crashes/${name}.txt`, import.meta.url));
    const excerpt = excerptOf(logLines(log));
    assert.ok(excerpt.length <= 5 && excerpt.join().includes(error), excerpt.join("\n"));
    assert.doesNotMatch(excerpt.join("\n"), /^(at |File "|\d+: |goroutine |Node\.js v)/m);
  });
}

Deno.test("excerptOf() keeps an error that is followed by a less useful one", () => {
  const log = ["ERROR: the password was rejected", "ERROR: run with --verbose for details"];
  assert.deepEqual(excerptOf(["starting", ...log]), log);
});

Deno.test("excerptOf() shows each of two alternating errors once", () => {
  const log = [10, 20, 30, 40, 50].flatMap((second) => [
    `E0104 12:00:${second}.1 1 scraper.go:149] "Failed to scrape node" err="x509: no IP SANs"`,
    `I0104 12:00:${second}.7 1 server.go:191] "Failed probe" probe="metric-storage-ready"`,
  ]);
  assert.deepEqual(excerptOf(log), log.slice(-2));
  assert.ok(repeatsError(log));
  assert.ok(!repeatsError(log.slice(0, 4)));
});

Deno.test("excerptOf() takes little time for long lines of punctuation", () => {
  const log = logLines(`${".".repeat(1_600)}\n`.repeat(LOG_LINES));
  const startMs = performance.now();
  excerptOf(log);
  assert.ok(performance.now() - startMs < 1_000);
});
