/** The results of a run of the conformance suite: what is left to do, its summary, and JUnit. */

/** One run of one test. */
export interface Attempt {
  readonly title: string;
  readonly seconds: number;
  /** Why it has failed. Absent if it has passed. */
  readonly failure?: string;
}

/** The content of `results.json`, which `--continue` reads. */
export interface Results {
  readonly kubernetes: string;
  /** The images that no registry had, and that were replaced. */
  readonly standIns: readonly string[];
  readonly attempts: readonly Attempt[];
}

/** A busy host can fail a test by itself, so each failure is repeated once. */
const MAX_ATTEMPTS = 2;

/** These tests read `memory.max` and `cpu.max`, which the pods of a container node do not have. */
export function needsCgroups(title: string): boolean {
  return title.includes("Pod InPlace Resize Container ");
}

const SKIP_REASON = "needs cgroup controllers, which nodes in containers lack";

type State = "passed" | "failed" | "skipped" | "pending";

function attemptsOf({ attempts }: Results, title: string): Attempt[] {
  return attempts.filter((attempt) => attempt.title === title);
}

function stateOf(results: Results, title: string): State {
  if (needsCgroups(title)) return "skipped";
  const attempts = attemptsOf(results, title);
  if (attempts.some(({ failure }) => failure === undefined)) return "passed";
  return attempts.length >= MAX_ATTEMPTS ? "failed" : "pending";
}

/** Returns those of `titles` that are in this state. A test that has failed once is pending. */
export function testsIn(state: State, titles: readonly string[], results: Results): string[] {
  return titles.filter((title) => stateOf(results, title) === state);
}

/** Returns the counts, such as `3 passed, 0 failed, 1 skipped, 2 to run`. */
export function formatCounts(titles: readonly string[], results: Results): string {
  const count = (state: State) => testsIn(state, titles, results).length;
  const ended = `${count("passed")} passed, ${count("failed")} failed, ${count("skipped")} skipped`;
  return count("pending") > 0 ? `${ended}, ${count("pending")} to run` : ended;
}

export function formatSummary(titles: readonly string[], results: Results): string {
  const section = (heading: string, lines: readonly string[]) =>
    lines.length > 0 ? [`${heading}:`, ...lines.map((line) => `  ${line}`)] : [];
  const repeated = testsIn("passed", titles, results)
    .filter((title) => attemptsOf(results, title).length > 1);
  const failed = testsIn("failed", titles, results).flatMap((title) => {
    const [reason] = attemptsOf(results, title).at(-1)?.failure?.split("\n") ?? [];
    return [title, `  ${reason}`];
  });
  return [
    ...section("Stand-ins for images that no registry had", results.standIns),
    ...results.standIns.length === 0 ? ["All images were the published ones."] : [],
    ...section(`Skipped, because each ${SKIP_REASON}`, testsIn("skipped", titles, results)),
    ...section("Passed only when repeated", repeated),
    ...section("Failed twice", failed),
    `Kubernetes ${results.kubernetes}: ${formatCounts(titles, results)}`,
  ].join("\n");
}

function escapeXml(text: string): string {
  return text.replace(/[^\P{Cc}\n\t]/gu, "").replace(/[<>&"]/g, (one) => `&#${one.charCodeAt(0)};`);
}

function formatCase(results: Results, title: string): string {
  const { seconds = 0, failure = "" } = attemptsOf(results, title).at(-1) ?? {};
  const content = {
    passed: "",
    failed: `<failure>${escapeXml(failure)}</failure>`,
    skipped: `<skipped message="${SKIP_REASON}"/>`,
    pending: '<skipped message="the run was interrupted"/>',
  }[stateOf(results, title)];
  return `  <testcase name="${escapeXml(title)}" time="${seconds}">${content}</testcase>`;
}

export function formatJunit(titles: readonly string[], results: Results): string {
  const failures = testsIn("failed", titles, results).length;
  const name = `Kubernetes ${results.kubernetes} conformance`;
  return [
    '<?xml version="1.0" encoding="UTF-8"?>',
    `<testsuite name="${name}" tests="${titles.length}" failures="${failures}">`,
    ...titles.map((title) => formatCase(results, title)),
    "</testsuite>\n",
  ].join("\n");
}

/** The test program needs seconds to start, so each process runs several tests. */
const BATCH_SIZE = 8;

/**
 * Distributes tests round-robin over at least `minBatches` batches, because those with similar
 * titles take a similar time, and some take minutes.
 */
function distribute(titles: readonly string[], minBatches: number): string[][] {
  const count = Math.max(Math.ceil(titles.length / BATCH_SIZE), minBatches);
  return [...Map.groupBy(titles, (_, at) => at % count).values()];
}

/** Splits tests into batches for `jobs` processes, and batches that have to run alone. */
export function planBatches(
  titles: readonly string[],
  jobs: number,
): { readonly parallel: string[][]; readonly serial: string[][] } {
  const { serial = [], slow = [], other = [] } = Object.groupBy(titles, (title) => {
    if (title.includes("[Serial]")) return "serial";
    return title.includes("[Slow]") ? "slow" : "other";
  });
  // Slow tests wait for minutes, so they start first, each in its own process.
  const parallel = [...slow.map((title) => [title]), ...distribute(other, jobs)];
  return { parallel, serial: distribute(serial, 1) };
}
