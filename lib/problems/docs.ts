/** Generates the table of problem codes. Run this file to write it. */
import { PROBLEM_TYPES, type ProblemType, tableRemedy } from "./problem.ts";
import { phraseText } from "./wording.ts";

/** Returns the generated files by their path in the repository. */
export function problemDocs(): Record<string, string> {
  const rows = Object.entries(PROBLEM_TYPES).map(([code, type]) => [
    `\`${code}\``,
    type.summary + kindLabel(type),
    phraseText(tableRemedy(code, "NAME")).replace(/"([^"]+)"/g, "`$1`"),
    `${type.graceMs / 1_000} s`,
    type.failsTrial ? "yes" : type.isProbed ? "[probe](probes.md)" : "no",
  ]);
  const header = ["Code", "Meaning", "What to do", "Grace", "Rolls back"];
  const text = [
    "# Problem codes",
    "",
    "<!-- Generated from lib/problems by `deno run -A lib/problems/docs.ts`. -->",
    "",
    "[`talosctl why`](../recover.md#ask-the-node) and `talosctl get problems` show these codes. They do",
    "not change between releases. Of two serious causes, the one that comes first here is shown first.",
    "",
    "- **What to do:** the usual remedy. `why` prints a better one if the node knows more.",
    "- **Grace:** a problem counts as new until it has lasted so long, because it can end by itself.",
    "- **Rolls back:** a change of the configuration is rolled back if it causes this problem.",
    "- **Minor:** the node can work in spite of it. **Symptom:** alone, it does not tell the cause.",
    "- **History:** it is over. The node reports it for a while, but it is not a cause.",
    "",
    "<!-- deno-fmt-ignore -->",
    ...[header, header.map(() => "---"), ...rows].map((cells) => `| ${cells.join(" | ")} |`),
    "",
  ].join("\n");
  return { "docs/reference/problems.md": text };
}

function kindLabel({ isHistory, isMinor, isSymptom }: ProblemType): string {
  if (isHistory) return " (history)";
  if (isMinor) return " (minor)";
  return isSymptom ? " (symptom)" : "";
}

if (import.meta.main) {
  for (const [path, text] of Object.entries(problemDocs())) {
    await Deno.writeTextFile(new URL(`../../${path}`, import.meta.url), text);
  }
}
