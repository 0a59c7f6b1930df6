import assert from "node:assert/strict";
import plugin from "./problem_codes.ts";

function countFindings(source: string, file = "cmd/talosctl/example.ts"): number {
  return Deno.lint.runPlugin(plugin, file, source).length;
}

Deno.test("no-code-spelling refuses a prefix or a pattern for codes", () => {
  for (
    const source of [
      'code.startsWith("etcd.")',
      "problem.code.startsWith(`${id}.`)",
      'id.startsWith("config.")',
      "OF_KUBELET.test(problem.code)",
      String.raw`const pattern = /^(network|dhcp)\./`,
    ]
  ) assert.equal(countFindings(source), 1, source);
});

Deno.test("no-code-spelling accepts whole codes, other prefixes, and lib/problems", () => {
  assert.equal(countFindings('code === "etcd.split" || name.startsWith("net.")'), 0);
  assert.equal(countFindings('code.split(".")', "lib/problems/areas.ts"), 0);
});
