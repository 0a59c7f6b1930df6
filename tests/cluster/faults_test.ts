/** Five minutes of `deno task faults`. */
import assert from "node:assert/strict";
import { createCluster, runFaults, startWriters } from "../faults/run.ts";
import { containerTest, eventually } from "./containers.ts";

containerTest("a cluster keeps its writes and recovers during five minutes of faults", async () => {
  await using cluster = await createCluster();
  await using writers = await startWriters(cluster);
  await runFaults(cluster, writers, { minutes: 5, seed: 6 });
  // The check notices a loss.
  const { name } = writers.acknowledged[0]!;
  await eventually(() => cluster.kubectl.print(["delete", "--ignore-not-found", "cm", name]));
  await assert.rejects(writers.checkStored(), new RegExp(`: 1 of \\d+ .* lost, first ${name} `));
});
