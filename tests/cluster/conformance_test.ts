/**
 * Runs the Kubernetes conformance tests that are listed in `conformance.txt`. They need only the
 * images agnhost and pause, no shell in them, and one node.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, STEP_MS } from "./containers.ts";
import { buildComponents } from "../../mkimage/components/build.ts";
import { chooseComponents } from "../../mkimage/components/catalog.ts";
import { TEST_PAUSE_IMAGE } from "../../mkimage/oci/recipes.ts";
import { CACHE } from "../../mkimage/paths.ts";

/** Ginkgo's report of one test. */
interface Spec {
  readonly ContainerHierarchyTexts: readonly string[] | null;
  readonly LeafNodeText: string;
  readonly State: string;
  readonly Failure?: { readonly Message: string };
}

const FOCUS = (await Deno.readTextFile(new URL("conformance.txt", import.meta.url)))
  .trimEnd().split("\n");

let specs: readonly Spec[] = [];

containerTest("Kubernetes' test program runs against a cluster", async () => {
  const [e2e] = await buildComponents(chooseComponents(["e2e"]), CACHE, say);
  await using cluster = await ContainerCluster.create({ images: ["agnhost", TEST_PAUSE_IMAGE] });
  const { home } = cluster.user;
  const report = join(home, "report.json");
  // One run for all tests, because the program needs seconds to start.
  const { stdout, stderr } = await new Deno.Command(e2e!.programs[0]!.path, {
    args: [
      ...["--kubeconfig", cluster.kubectl.kubeconfig, "--ginkgo.no-color"],
      ...FOCUS.map((name) => `--ginkgo.focus=${RegExp.escape(name)}$`),
      `--ginkgo.timeout=${2 * STEP_MS}ms`,
      `--ginkgo.json-report=${report}`,
    ],
    cwd: home,
  }).output();
  const said = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)).join("");
  const text = await Deno.readTextFile(report).catch(() => assert.fail(said.slice(-4000)));
  specs = JSON.parse(text)[0].SpecReports;
}, { startsMachine: true });

for (const name of FOCUS) {
  containerTest(name, async () => {
    const ran = specs.filter((spec) => titleOf(spec) === name);
    assert.deepEqual(ran.map(({ State }) => State), ["passed"], ran[0]?.Failure?.Message);
  });
}

function titleOf({ ContainerHierarchyTexts, LeafNodeText }: Spec): string {
  return [...ContainerHierarchyTexts ?? [], LeafNodeText].join(" ");
}
