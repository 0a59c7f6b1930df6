import assert from "node:assert/strict";
import { progressText, Steps } from "./steps.ts";

const REFUSED = "waiting for the API: Connection refused (os error 111)";

function recorded(verbose = false) {
  const seen = { screen: "", log: [] as string[] };
  const write = (text: string) => void (seen.screen += text);
  return { seen, steps: new Steps({ write, log: (line) => seen.log.push(line), verbose }) };
}

Deno.test("Steps shows one line for a step, and writes its details to the log", async () => {
  const { seen, steps } = recorded();
  await steps.run("Starting", "about 1 minute", async () => steps.detail(REFUSED));
  assert.match(seen.screen, /^Starting \(about 1 minute\) +done after \d+s\n$/);
  assert.ok(seen.log.includes(REFUSED));
});

Deno.test("Steps shows the details when it is verbose", async () => {
  const { seen, steps } = recorded(true);
  await steps.run("Starting", "seconds", async () => steps.detail(REFUSED));
  assert.ok(seen.screen.includes(REFUSED));
});

Deno.test("Steps shows the last details of a step that fails", async () => {
  const { seen, steps } = recorded();
  await assert.rejects(steps.run("Starting", "seconds", async () => {
    for (let i = 0; i < 100; i++) steps.detail(`line ${i}`);
    throw new Error("stopped");
  }));
  assert.match(seen.screen, /failed after \d+s\n {2}line 80\n[^]*line 99\n$/);
});

Deno.test("Steps shows the result and the duration of work that ran in the background", async () => {
  const { seen, steps } = recorded();
  await steps.run(
    "Pulling",
    "seconds",
    async () => {},
    () => ({ hasFailed: true, durationMs: 42_000 }),
  );
  assert.equal(seen.screen, "Pulling (seconds) failed after 42s\n");
});

Deno.test("Steps shows a warning of a step that succeeds", async () => {
  const { seen, steps } = recorded();
  await steps.run("Starting", "seconds", async () => steps.detail("warning: two CPUs"));
  assert.match(seen.screen, /^warning: two CPUs$/m);
});

Deno.test("progressText() leaves out times and the errors of attempts that are repeated", () => {
  assert.equal(progressText(REFUSED), "waiting for the API");
  assert.equal(progressText("  12.5 s    runc v1.4.3: building"), "runc v1.4.3: building");
});

const PROGRESS = "1200 of 3100 packages, 35 %, 5m30s left";

/** Runs a step that reports `PROGRESS`, until the screen shows it. Returns the screen. */
async function shown(columns: number | undefined): Promise<string> {
  let screen = "";
  const { promise, resolve } = Promise.withResolvers<void>();
  const write = (text: string) => {
    screen += text;
    if (text.includes("1200")) resolve();
  };
  const steps = new Steps({ write, columns, verbose: false, reportMs: 10 });
  await steps.run("Compiling Kubernetes 1.37.3", "once, about 9 minutes", () => {
    steps.detail(PROGRESS);
    return promise;
  });
  return screen;
}

Deno.test("Steps writes the progress with its time on lines of their own without a terminal", async () => {
  assert.match(
    await shown(undefined),
    new RegExp(`^Compiling .*\\)\n  \\d+s  ${PROGRESS}\nCompiling [^(]*: done after \\d+s\n$`),
  );
});

Deno.test("Steps shows all of the progress in a terminal of 80 columns", async () => {
  assert.ok((await shown(80)).includes(PROGRESS));
});
