import assert from "node:assert/strict";
import {
  editDistance,
  formatDuration,
  hideSecrets,
  limitedList,
  limitedLog,
  limitItems,
  logChanges,
  parseDuration,
  printable,
  printableLines,
  quoted,
} from "./mod.ts";

Deno.test("editDistance() counts insertions, deletions and replacements", () => {
  assert.equal(editDistance("kitten", "sitting"), 3);
  assert.equal(editDistance("", "abc"), 3);
  assert.equal(editDistance("Same", "same"), 0);
});

Deno.test("printable() replaces each control character, printableLines() keeps lines and tabs", () => {
  const text = "a\x1b[2Jb\u009b\x07\x7f\u202e é 😀\tc\r\nd\re\n";
  assert.equal(printable(text), "a�[2Jb���� é 😀�c��d�e�");
  assert.equal(printableLines(text), "a�[2Jb���� é 😀\tc\r\nd�e\n");
});

Deno.test("quoted() joins the lines of an error, and replaces other control characters", () => {
  assert.equal(quoted("2 errors:\n\t* a\r\n\t* b\r\x1b"), "“2 errors: * a * b\ufffd\ufffd”");
});

const MESSAGES: readonly [message: string, want: string][] = [
  ['Cannot get "https://me:pw@a.test/x?token=1": 404', 'Cannot get "https://a.test/x": 404'],
  ['Cannot get "https://me:p\\"w /1@a.test/x": 404', 'Cannot get "https://a.test/x": 404'],
  ["no response (https://a.test/?a=1): retrying", "no response (https://a.test/): retrying"],
  ["proxy http://me:p/w@a.test:80 is used", "proxy http://a.test:80 is used"],
  ["https://a.test:80/b@1.yaml, https://me@b.test", "https://a.test:80/b@1.yaml, https://b.test"],
  ['image "me:pw@a.test/b:v1@sha256:0a" is', 'image "a.test/b:v1@sha256:0a" is'],
  ["image a.test:5000/b:v1@sha256:0a is", "image a.test:5000/b:v1@sha256:0a is"],
  ["12:30 [fd00::1]:80 root@a.test /dev/a:b@c", "12:30 [fd00::1]:80 root@a.test /dev/a:b@c"],
  ["fetch https://me:p w'@a.test/x failed", "fetch https://a.test/x failed"],
  ["fetch https://me:12/w@a.test/x failed", "fetch https://a.test/x failed"],
  ["fetch https://me:p?w@a.test/x?a=1 failed", "fetch https://a.test/x failed"],
  ["get https://a.test/import/abcdefgh12345678.yaml", "get https://a.test/import/******.yaml"],
  [
    "bad flag '--db-password=a&b' in “--token=c”",
    "bad flag '--db-password=******' in “--token=******”",
  ],
  ["sent Bearer abcdefgh12345678, abcdef.0123456789abcdef.", "sent Bearer ******, ******."],
  ["Basic authentication failed", "Basic authentication failed"],
];
for (const [message, want] of MESSAGES) {
  Deno.test(`hideSecrets() shows ${message} without secrets`, () => {
    assert.equal(hideSecrets(message), want);
  });
}

Deno.test("hideSecrets() does not throw for messages of several megabytes", () => {
  assert.match(hideSecrets(`"${"a".repeat(20_000_000)}`), /^"a/);
});

Deno.test("hideSecrets() takes linear time for repetitive text", () => {
  const start = performance.now();
  for (const part of ['\\"', "://a:b", '"a:', "token", "a=", "://", "://a/", ";s=a://", "eyJ-"]) {
    hideSecrets(`${part.repeat(50_000)} @`);
  }
  assert.ok(performance.now() - start < 2_000);
});

Deno.test("logChanges() omits a repeated line unless another or an empty line came in between", () => {
  const lines: string[] = [];
  const log = logChanges((line) => lines.push(line));
  for (const line of ["a", "a", "b", "a", "", "", "a"]) log(line);
  assert.deepEqual(lines, ["a", "b", "a", "a"]);
});

Deno.test("limitedLog() omits lines above its limit, and reports their number in the next minute", () => {
  const lines: string[] = [];
  let now = 0;
  const log = limitedLog((line) => lines.push(line), () => now);
  for (let i = 0; i < 550; i++) log(`line ${i}`);
  assert.deepEqual([lines.length, lines.at(-1)], [500, "line 499"]);
  now = 60_000;
  log("next");
  assert.deepEqual(lines.slice(500), ["50 similar lines were omitted", "next"]);
});

const DURATIONS: [string, number, string][] = [
  ["1h", 3_600_000, "1h0m0s"],
  ["90s", 90_000, "1m30s"],
  ["1.5s", 1_500, "1.5s"],
  ["250ms", 250, "250ms"],
  ["1h0.5s", 3_600_500, "1h0m0.5s"],
  ["-2m", -120_000, "-2m0s"],
  ["0", 0, "0s"],
  [".5s", 500, "500ms"],
  ["3us", 0.003, "3µs"],
];
for (const [text, ms, written] of DURATIONS) {
  Deno.test(`parseDuration() reads ${text}, formatDuration() writes ${written}`, () => {
    assert.equal(parseDuration(text), ms);
    assert.equal(formatDuration(ms), written);
  });
}
for (const text of ["", "1", "h", "1 h", "1d", "1h-1m", "--1s", "1.s.2", "999999999h"]) {
  Deno.test(`parseDuration() rejects "${text}"`, () => {
    assert.equal(parseDuration(text), undefined);
  });
}

Deno.test("limitItems() and limitedList() count the items that they leave out, if any", () => {
  assert.deepEqual(limitItems(["a", "b"], 2), ["a", "b"]);
  assert.deepEqual(limitItems(["a", "b", "c"], 2), ["a", "b", "1 more"]);
  assert.equal(limitedList(["a", "b"], 2), "a, b");
  assert.equal(limitedList(["a", "b", "c"], 2), "a, b and 1 more");
});
