import assert from "node:assert/strict";
import { safeOutput } from "./printer.ts";
import { wrapped } from "./wrap.ts";

const REASON = "w1: the change was rolled back: a test pod cannot reach the pod network\n";
const WRAPPED = "w1: the change was rolled back: a test\n    pod cannot reach the pod network\n";

Deno.test("wrapped() breaks long lines at spaces and keeps the mark of a quotation", () => {
  assert.equal(wrapped(REASON, 40), WRAPPED);
  const lines = wrapped(`  > ${REASON.trim()}`, 40).split("\n");
  assert.ok(lines.length > 1 && lines.every((line) => line.startsWith("  > ")));
});

Deno.test("wrapped() never breaks a command", () => {
  const command = "talosctl --folder '/my cluster' -n 10.0.0.5 config-history restore 3";
  const copy = "dd if=/dev/disk/by-partlabel/EPHEMERAL of=copy.img";
  for (
    const [text, kept] of [
      [`  ${command}`, command],
      [`review the nodes and the install disk, then run: ${command}`, command],
      [`the change has failed on this node; run "${command}" to undo it`, command],
      [`back up the device from a rescue system with "${copy}" first`, copy],
      [
        "to see what is wrong, run 'talosctl -n 10.0.0.5 logs kubelet'",
        "talosctl -n 10.0.0.5 logs",
      ],
    ] as const
  ) assert.ok(wrapped(text, 40).includes(kept), wrapped(text, 40));
});

Deno.test("wrapped() leaves a diff and a long YAML value unchanged", () => {
  const yaml = `    ca: ${"A".repeat(80)}`;
  assert.equal(wrapped(yaml, 40), yaml);
  const diff = `@@ -1 +1 @@\n+    text: ${REASON}`;
  assert.equal(wrapped(diff, 40), diff);
});

Deno.test("safeOutput() wraps stderr only on a terminal, and never stdout", () => {
  const printed = (isTerminal: boolean) => {
    const texts: unknown[] = [];
    const add = (text: unknown) => void texts.push(text);
    const terminal = { out: isTerminal, err: isTerminal, columns: () => 40 };
    const output = safeOutput({ out: add, err: add }, terminal);
    output.out(REASON);
    output.err(REASON);
    return texts;
  };
  assert.deepEqual(printed(true), [REASON, WRAPPED]);
  assert.deepEqual(printed(false), [REASON, REASON]);
});
