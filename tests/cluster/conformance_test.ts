/** Runs the conformance tests of `conformance.txt` on two nodes behind a load balancer. */
// @size all
import assert from "node:assert/strict";
import { TEST_PAUSE_IMAGE } from "../../mkimage/oci/recipes.ts";
import { TestProgram } from "../conformance/e2e.ts";
import type { Attempt } from "../conformance/results.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

/** These tests need only the images agnhost and pause, and no shell in them. */
const TITLES = (await Deno.readTextFile(new URL("conformance.txt", import.meta.url)))
  .trimEnd().split("\n");

let attempts: readonly Attempt[] = [];

containerTest("Kubernetes' test program runs against a cluster", async () => {
  const program = await TestProgram.build();
  const images = ["agnhost", TEST_PAUSE_IMAGE];
  await using cluster = await ContainerCluster.create({ workers: 1, images });
  attempts = await program.run(TITLES, cluster.kubectl);
}, { startsMachine: true });

for (const title of TITLES) {
  containerTest(title, async () => {
    const attempt = attempts.find((one) => one.title === title);
    assert.ok(attempt);
    assert.equal(attempt.failure, undefined);
  });
}
