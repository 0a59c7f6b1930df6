import assert from "node:assert/strict";
import { compileTemplate } from "./jsonpath.ts";

const VALUE = { labels: { "a.io/b-c": "x" }, items: [{ id: "a.b", n: 1 }, { id: "}", n: 2 }] };

Deno.test("compileTemplate() reads the syntax of kubectl", () => {
  for (
    const [template, results] of Object.entries({
      "{.labels.a\\.io/b-c}": ["x"],
      "n={..n}{.missing}": ["n=", 1, 2],
      '{.items[?(@.id=="a.b")].n}{.items[?(@.id=="}")].n}': [1, 2],
      '{range .items[*]}{.n}{"\\t"}{end}{$.items[-1].n}': [1, "\t", 2, "\t", 2],
      "{@}": [VALUE],
    })
  ) assert.deepEqual(compileTemplate(template)(VALUE), results, template);
});

Deno.test("compileTemplate() refuses an invalid template", () => {
  for (const template of ["", "{.a", "{end}", "{.a[}"]) {
    assert.throws(() => compileTemplate(template), /Cannot parse the --output template/, template);
  }
});
