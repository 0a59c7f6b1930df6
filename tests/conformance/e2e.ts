/** Runs `e2e.test`, the test program of Kubernetes. */
import { join } from "node:path";
import { readIfPresent, tempDir } from "$lib/files/mod.ts";
import { buildComponents } from "../../mkimage/components/build.ts";
import { chooseComponents } from "../../mkimage/components/catalog.ts";
import { CACHE } from "../../mkimage/paths.ts";
import type { Kubectl } from "../support/kubectl.ts";
import { say } from "../support/served_images.ts";
import type { Attempt } from "./results.ts";

/** Ginkgo's report of one test. */
interface Spec {
  readonly ContainerHierarchyTexts: readonly string[] | null;
  readonly LeafNodeType: string;
  readonly LeafNodeText: string;
  readonly State: string;
  /** In nanoseconds. */
  readonly RunTime: number;
  readonly Failure?: { readonly Message: string };
}

/** The limit for one process, which only ends tests that hang. */
const LIMIT = "20m";

function titleOf({ ContainerHierarchyTexts, LeafNodeText }: Spec): string {
  return [...ContainerHierarchyTexts ?? [], LeafNodeText].join(" ");
}

export class TestProgram {
  private constructor(readonly path: string) {}

  /** Compiles the program, unless it is in the cache. */
  static async build(): Promise<TestProgram> {
    const [e2e] = await buildComponents(chooseComponents(["e2e"]), CACHE, say);
    return new TestProgram(e2e!.programs[0]!.path);
  }

  /** Returns the titles of all conformance tests. */
  async list(): Promise<string[]> {
    const { specs } = await this.#start(["--ginkgo.dry-run", "--ginkgo.focus=\\[Conformance\\]"]);
    return specs.filter(({ State }) => State === "passed").map(titleOf).toSorted();
  }

  /**
   * Runs tests one after the other. A test that skips itself has failed.
   *
   * @param log the file to which the output is appended if a test fails
   */
  async run(titles: readonly string[], kubectl: Kubectl, log?: string): Promise<Attempt[]> {
    const { specs, output } = await this.#start([
      `--kubeconfig=${kubectl.kubeconfig}`,
      `--kubectl-path=${kubectl.program}`,
      ...titles.map((title) => `--ginkgo.focus=${RegExp.escape(title)}$`),
    ]);
    const attempts = titles.map((title): Attempt => {
      const spec = specs.find((one) => titleOf(one) === title);
      const seconds = Math.round((spec?.RunTime ?? 0) / 1e9);
      if (spec?.State === "passed") return { title, seconds };
      return { title, seconds, failure: spec?.Failure?.Message ?? `it has not run\n${output}` };
    });
    if (log && attempts.some(({ failure }) => failure !== undefined)) {
      await Deno.writeTextFile(log, output, { append: true });
    }
    return attempts;
  }

  async #start(flags: readonly string[]): Promise<{ specs: Spec[]; output: string }> {
    await using work = await tempDir("e2e-");
    const report = join(work.path, "report.json");
    const { stdout, stderr } = await new Deno.Command(this.path, {
      args: [
        "--ginkgo.no-color",
        "--ginkgo.silence-skips",
        `--ginkgo.timeout=${LIMIT}`,
        `--ginkgo.json-report=${report}`,
        ...flags,
      ],
      cwd: work.path,
      // kubectl would write its cache to the user's home.
      env: { HOME: work.path },
      stdin: "null",
    }).output();
    const output = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)).join("");
    const text = await readIfPresent(report);
    if (!text) throw new Error(`Cannot run ${this.path}: ${output.slice(-4000)}`);
    const specs: Spec[] = JSON.parse(text)[0].SpecReports;
    return { specs: specs.filter(({ LeafNodeType }) => LeafNodeType === "It"), output };
  }
}
