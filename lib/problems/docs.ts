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
    "[`talosctl why`](../recover.md#ask-the-node) and `talosctl get problems` report these codes, which",
    "are stable across releases. Serious root causes are shown in the order of this table.",
    "",
    "- **What to do:** the usual remedy. `why` prints more specific advice when it can.",
    "- **Grace:** how long a problem is marked as new, because it may still resolve on its own. `why` and",
    "  `status` skip it for `pods.notCreated` and `pods.notScheduled`.",
    "- **Rolls back:** whether a configuration change that causes this problem is rolled back.",
    "- **Minor:** the node can keep working despite the problem.",
    "- **Symptom:** the problem is a side effect, and doesn't identify the root cause.",
    "- **History:** a past event. The node reports it for a while, but never as a root cause.",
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
