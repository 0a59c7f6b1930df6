import { parseConfig, type ParsedConfig } from "../parse.ts";
import { formatPath, type Mode } from "../finding.ts";
import { IMAGES } from "../generate/images.ts";
import { validateConfig, type ValidationResult } from "../validate/validate.ts";

/**
 * A configuration file of the suite, parsed and validated for the platform in its `# mode:` line.
 */
export interface SuiteFile {
  readonly name: string;
  readonly text: string;
  readonly parsed: ParsedConfig;
  readonly verdict: ValidationResult;
  /** The expected findings. Empty when there is no file with them. */
  readonly expected: string;
  /** The findings, in the format of `expected`. */
  readonly report: string;
}

/** The configuration files of one folder of the suite. */
export async function suiteFiles(folder: "valid" | "invalid"): Promise<SuiteFile[]> {
  const directory = new URL(`../testdata/${folder}/`, import.meta.url);
  const files: SuiteFile[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (!name.endsWith(".yaml")) continue;
    const bytes = await Deno.readFile(new URL(name, directory));
    const text = new TextDecoder().decode(bytes);
    const options = /^# mode: (\w+)(.*)$/m.exec(text) ?? ["", "container", ""];
    const parsed = parseConfig(bytes);
    const verdict = validateConfig(parsed, {
      mode: (options[1] ?? "container") as Mode,
      strict: options[2]?.includes("strict") ?? false,
    });
    const findingsFile = new URL(name.replace(/\.yaml$/, ".txt"), directory);
    const expected = await Deno.readTextFile(findingsFile).catch(() => "");
    files.push({ name, text, parsed, verdict, expected, report: report(verdict) });
  }
  return files.sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** Formats a result like the files with expected findings: level, line, path and message. */
function report({ errors, warnings }: ValidationResult): string {
  const line = (kind: string) => (finding: ValidationResult["errors"][number]) => {
    const place = finding.line === undefined ? "-" : `${finding.line}:${finding.column}`;
    return `${kind} ${place} ${formatPath(finding.path) || "-"}\n    ${finding.message}\n`;
  };
  const text = [...errors.map(line("error")), ...warnings.map(line("warning"))].join("");
  return text.replaceAll(IMAGES.installer, "<installer>");
}
