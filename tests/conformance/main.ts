/**
 * Runs the conformance suite of Kubernetes on a control plane and two workers in containers.
 *
 * @module
 */
import { join } from "node:path";
import { parseArgs } from "node:util";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { readIfPresent, removeIfPresent, tempDir, writeAtomically } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { hostFault } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { DIST } from "../../mkimage/paths.ts";
import { buildImageIfStale } from "../support/built_image.ts";
import { say } from "../support/served_images.ts";
import { createCluster } from "./cluster.ts";
import { TestProgram } from "./e2e.ts";
import { testImages } from "./images.ts";
import {
  formatCounts,
  formatJunit,
  formatSummary,
  planBatches,
  type Results,
  testsIn,
} from "./results.ts";
import { answerHelp } from "../../mkimage/task_help.ts";

function readFlags() {
  const { values } = parseArgs({
    args: Deno.args.filter((argument) => argument !== "--"),
    options: {
      focus: { type: "string", default: "" },
      continue: { type: "boolean", default: false },
      jobs: { type: "string", default: "8" },
      list: { type: "boolean", default: false },
      output: { type: "string", default: join(DIST, "conformance") },
    },
  });
  if (!/^[1-9]\d?$/.test(values.jobs)) {
    throw new RangeError(`Cannot use --jobs "${values.jobs}": it is a number from 1 to 99`);
  }
  return { ...values, focus: new RegExp(values.focus), jobs: Number(values.jobs) };
}

function print(text: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${text}\n`));
}

/** A run of some tests, which saves its results after each batch. */
class Run {
  results: Results = { kubernetes: KUBERNETES_VERSION, standIns: [], attempts: [] };
  #saved = Promise.resolve();

  constructor(readonly titles: readonly string[], readonly directory: string) {}

  get log(): string {
    return join(this.directory, "failures.log");
  }

  get pending(): string[] {
    return testsIn("pending", this.titles, this.results);
  }

  /** @throws {Error} unless the directory has the results of this version of Kubernetes */
  async load(): Promise<void> {
    const text = await readIfPresent(join(this.directory, "results.json"));
    const results: Results | undefined = text && JSON.parse(text);
    if (results?.kubernetes !== KUBERNETES_VERSION) {
      const cause = `"${this.directory}" has no results for Kubernetes ${KUBERNETES_VERSION}`;
      throw new Error(`Cannot continue: ${cause}; run without --continue`);
    }
    this.results = results;
  }

  add({ standIns = [], attempts = [] }: Partial<Results>): Promise<void> {
    this.results = {
      ...this.results,
      standIns: [...new Set([...this.results.standIns, ...standIns])],
      attempts: [...this.results.attempts, ...attempts],
    };
    this.#saved = this.#saved.then(() => this.#save());
    return this.#saved;
  }

  async #save(): Promise<void> {
    const { directory, titles, results } = this;
    await Deno.mkdir(directory, { recursive: true });
    await writeAtomically(join(directory, "results.json"), JSON.stringify(results, null, 2));
    await writeAtomically(join(directory, "junit.xml"), formatJunit(titles, results));
  }
}

async function runPending(run: Run, program: TestProgram, jobs: number): Promise<void> {
  const fault = hostFault({ kubernetes: true });
  if (fault) throw new Error(`Cannot start nodes in containers: ${fault}`);
  if (await buildImageIfStale(say, { fast: true }) !== "ready") {
    throw new Error("Cannot build the image");
  }
  await using stack = new AsyncDisposableStack();
  const { images, standIns } = await testImages(stack.use(await tempDir("conformance-")).path);
  const { kubectl } = await createCluster(stack, images);
  await run.add({ standIns });
  const work = async (queue: Iterable<string[]>) => {
    for (const batch of queue) {
      const attempts = await program.run(batch, kubectl, run.log);
      await run.add({ attempts });
      for (const { title, failure } of attempts) {
        if (failure !== undefined) say(`FAILED ${title}: ${failure.split("\n")[0]}`);
      }
      say(
        `${Math.round(performance.now() / 60_000)} min: ${formatCounts(run.titles, run.results)}`,
      );
    }
  };
  while (run.pending.length > 0) {
    const { parallel, serial } = planBatches(run.pending, jobs);
    const queue = parallel.values();
    await Promise.all(Array.from({ length: jobs }, () => work(queue)));
    await work(serial);
  }
}

async function main(): Promise<void> {
  const flags = readFlags();
  const program = await TestProgram.build();
  const titles = (await program.list()).filter((title) => flags.focus.test(title));
  if (titles.length === 0) {
    throw new Error(`Cannot use --focus ${flags.focus}: no test matches; --list shows the titles`);
  }
  if (flags.list) return print(titles.join("\n"));
  const run = new Run(titles, flags.output);
  await (flags.continue ? run.load() : removeIfPresent(run.log));
  if (run.pending.length > 0) await runPending(run, program, flags.jobs);
  print(formatSummary(titles, run.results));
  if (testsIn("failed", titles, run.results).length > 0) {
    throw new Error(`The output of the failed tests is in ${run.log}`);
  }
}

answerHelp();
await main().catch((error) => {
  say(messageOf(error));
  Deno.exitCode = 1;
});
Deno.exit();
