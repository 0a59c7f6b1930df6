import assert from "node:assert/strict";
import plugin from "./style.ts";

/** Returns the names of the rules that report something in `source`, once for each report. */
function brokenRules(source: string): string[] {
  return Deno.lint.runPlugin(plugin, "example.ts", source)
    .map(({ id }) => id.replace("style/", ""));
}

/** Returns a line of words that begins with `start` and has exactly `width` columns. */
function line(start: string, width: number): string {
  return `${start.padEnd(width - 1, "word ")}.`;
}

const REPORTED: readonly (readonly [rule: string, what: string, source: string])[] = [
  ["comment-width", "a line comment of 101 columns", line("// ", 101)],
  ["comment-width", "a doc comment on one line", `${line("/** ", 98)} */\nlet a;`],
  ["comment-width", "a line inside a doc comment", `/**\n * Short.\n${line(" * ", 101)}\n */`],
  ["comment-width", "a comment after code", line("let a; // ", 101)],
  ["comment-width", "a comment after wide characters", `let a = "€€€€";\n${line("// ", 101)}`],
  ["one-declaration", "two constants", "const [a, b] = [1, 2];"],
  ["one-declaration", "two variables", "let [a, b] = [1, 2];"],
  ["one-declaration", "a list with a type", "const [a, b] = [1, 2] as const;"],
  ["no-literal-spread", "the spread of an object literal", "const c = { ...{ a, b }, d };"],
];
for (const [rule, what, source] of REPORTED) {
  Deno.test(`the rule ${rule} reports ${what}`, () => {
    assert.deepEqual(brokenRules(source), [rule]);
  });
}

const ALLOWED: readonly (readonly [what: string, source: string])[] = [
  ["a comment of 100 columns", line("// ", 100)],
  ["a long URL in a comment", `// https://example.com/${"a".repeat(100)}`],
  ["a long example in a comment", `/**\n${line(" *     ", 120)}\n */`],
  ["a long row of a table", `/**\n${line(" * | ", 120)}\n */`],
  ["a long directive", `${line("// @ts-expect-error ", 120)}\nlet a;`],
  ["a string that looks like a comment", `let a = \`\n${line("// ", 120)}\n\`;`],
  ["destructuring a result", "const [a, b] = await Promise.all([c, d]);"],
  ["taking the first element of a set", "const [first] = [...set];"],
  ["swapping two variables", "[a, b] = [b, a];"],
  ["a conditional spread", "const c = { ...a ? { a } : {}, ...b && { b } };"],
];
for (const [what, source] of ALLOWED) {
  Deno.test(`the style rules allow ${what}`, () => {
    assert.deepEqual(brokenRules(source), []);
  });
}
