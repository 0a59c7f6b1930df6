/**
 * Keeps the command output in the documentation current. An example is a `console` block that
 * follows the comment `<!-- example: NAME -->`. The test that runs the command passes its output to
 * `assertDocumented()`. With UPDATE_EXAMPLES=1, that function rewrites outdated blocks instead.
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { ROOT } from "../../mkimage/paths.ts";

/** Stands for lines that an example leaves out. */
const OMITTED = "...";

/** Progress lines that only appear if a step takes long enough. */
const TIMING_DEPENDENT = /\bwaiting\b| \[(\d+[hms])+\]$/;

/** Values that change between runs: keys, the suffixes of pod names, and numbers with units. */
const VARIABLE = /[\w+/]{43}=|(?:-[bcdfghj-np-tv-z2-9]{5,10})+\b|\b[0-9a-f]{7,}\b|(\d+[hms]?)+/g;

/** Also drops the dashes before a value, because a hexadecimal ID can look like a pod suffix. */
function normalize(line: string): string {
  return line.replaceAll(VARIABLE, "#").replaceAll(/[-#]*#/g, "#").replaceAll(/\s+/g, " ").trim();
}

/** Returns the first line of `example` that `actual` doesn't have at that point, if any. */
export function findOutdatedLine(example: string, actual: string): string | undefined {
  const remaining = actual.split("\n").map(normalize);
  for (const line of example.split("\n")) {
    if (["", OMITTED].includes(line.trim())) continue;
    const index = remaining.indexOf(normalize(line));
    if (index < 0) return line;
    remaining.splice(0, index + 1);
  }
  return undefined;
}

/** Replaces the lines that the next run might not print. */
export function omitProgress(output: string): string {
  return output.split("\n")
    .map((line) => TIMING_DEPENDENT.test(line) ? OMITTED : line.trimEnd())
    .filter((line, index, lines) => line !== OMITTED || lines[index - 1] !== OMITTED)
    .join("\n");
}

/** Returns the Markdown files in a directory. Both paths are relative to the repository. */
export function pagesIn(directory: string): string[] {
  const names = [...Deno.readDirSync(join(ROOT, directory))].map(({ name }) => name);
  return names.filter((name) => name.endsWith(".md")).sort().map((name) => join(directory, name));
}

/**
 * Checks each example with this name against a command and its output. An example may omit lines.
 *
 * @param command as the user would type it
 * @throws {assert.AssertionError} if an example is outdated, or if no page has one
 */
export function assertDocumented(name: string, command: string, output: string): void {
  const actual = `$ ${command}\n${output.trimEnd()}`;
  const block = new RegExp(`(?<=<!-- example: ${name} -->\\s+\`\`\`console\n)[^]*?(?=\n\`\`\`)`);
  let isShown = false;
  for (const page of ["README.md", ...pagesIn("docs")]) {
    const text = Deno.readTextFileSync(join(ROOT, page));
    const example = block.exec(text)?.[0];
    if (example === undefined) continue;
    isShown = true;
    const outdated = findOutdatedLine(example, actual);
    if (outdated === undefined) continue;
    assert.ok(
      Deno.env.get("UPDATE_EXAMPLES"),
      `${page} shows a line that the command no longer prints:\n${outdated}\n\n${actual}\n\n` +
        "To update the page, run this test with UPDATE_EXAMPLES=1.",
    );
    Deno.writeTextFileSync(join(ROOT, page), text.replace(block, () => omitProgress(actual)));
  }
  assert.ok(isShown, `no page has the example "${name}"`);
}

/** Returns the content of a file that the tutorial has the reader create with a here-document. */
export function tutorialFile(path: string): string {
  const page = Deno.readTextFileSync(join(ROOT, "docs", "tutorial.md"));
  const [, rest] = page.split(`cat > ${path} <<'EOF'\n`);
  assert.ok(rest !== undefined, `the tutorial does not create ${path}`);
  return rest.slice(0, rest.indexOf("EOF\n"));
}

/** Returns the lines of the shell block after `<!-- procedure: NAME -->` on a page in docs. */
export function documentedCommands(page: string, name: string): string[] {
  const text = Deno.readTextFileSync(join(ROOT, "docs", page));
  const block = new RegExp(`<!-- procedure: ${name} -->\\s+\`\`\`sh\n([^]*?)\n\`\`\``).exec(text);
  assert.ok(block?.[1], `${page} has no procedure ${name}`);
  return block[1].split("\n");
}
