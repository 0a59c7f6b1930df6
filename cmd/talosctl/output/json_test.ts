import assert from "node:assert/strict";
import { parse } from "yaml";
import { encoding, keyOf, recordObject, rowObject, safeOutput } from "./printer.ts";

for (
  const [name, key] of [
    ["NODE", "node"],
    ["LAST CHANGE", "lastChange"],
    ["SIZE(GB)", "sizeGb"],
    ["NTP-SERVER-TIME", "ntpServerTime"],
  ] as const
) Deno.test(`keyOf() converts ${name} to ${key}`, () => assert.equal(keyOf(name), key));

Deno.test("rowObject() includes every column, even without a value", () => {
  assert.deepEqual(rowObject(["NODE", "PERCENT USED"], ["a"]), {
    node: "a",
    percentUsed: "",
  });
});

Deno.test("recordObject() appends rows without a key to the list of the previous key", () => {
  const rows = [["ID", "apid"], ["EVENTS", "two"], ["", "one"], ["", "none"]];
  assert.deepEqual(recordObject(rows), { id: "apid", events: ["two", "one", "none"] });
});

Deno.test("encoding() returns JSON and YAML encoders whose output parses to the same object", async () => {
  const value = { id: "010", mac: "52:54:00:12:34:56", events: ["a: b", "yes"] };
  assert.deepEqual(JSON.parse((await encoding("json"))?.(value) ?? ""), value);
  const yaml = (await encoding("yaml"))?.(value) ?? "";
  assert.match(yaml, /^---\n/);
  for (const version of ["1.1", "1.2"] as const) {
    assert.deepEqual(parse(yaml, { version }), value);
  }
  assert.equal(await encoding("table"), undefined);
});

Deno.test("safeOutput() replaces control characters on terminals only", () => {
  const written: (string | Uint8Array)[] = [];
  const write = (data: string | Uint8Array) => void written.push(data);
  const bytes = new TextEncoder().encode("é\x1b[2J\n");
  const screen = safeOutput({ out: write, err: write }, { out: true, err: true });
  screen.out("a\x1bb\n");
  screen.out(bytes.subarray(0, 1));
  screen.out(bytes.subarray(1));
  screen.err("\u009b1m");
  assert.deepEqual(written.splice(0), ["a�b\n", "", "é�[2J\n", "�1m"]);
  const pipe = safeOutput({ out: write, err: write }, { out: false, err: false });
  pipe.out(bytes);
  pipe.err("\x1b");
  assert.deepEqual(written, [bytes, "\x1b"]);
});
