/**
 * Kills, reboots, disconnects and resets the nodes of a cluster of containers at random.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { messageOf } from "$lib/text/mod.ts";
import { say } from "../support/served_images.ts";
import { buildImageIfStale } from "../support/built_image.ts";
import { createCluster, runFaults, startWriters } from "./run.ts";
import { answerHelp } from "../../mkimage/task_help.ts";

answerHelp();
const { values } = parseArgs({
  args: Deno.args.filter((argument) => argument !== "--"),
  options: {
    minutes: { type: "string", default: "60" },
    seed: { type: "string", default: `${Math.floor(Math.random() * 1e9)}` },
    workers: { type: "string", default: "0" },
  },
});

function numberOf(name: keyof typeof values): number {
  if (/^\d{1,9}$/.test(values[name])) return Number(values[name]);
  throw new RangeError(`Cannot use --${name} "${values[name]}": it is a number of 1 to 9 digits`);
}

async function main(): Promise<void> {
  const options = { minutes: numberOf("minutes"), seed: numberOf("seed") };
  const workers = numberOf("workers");
  if (await buildImageIfStale(say, { fast: true }) !== "ready") {
    throw new Error("Cannot build the image");
  }
  await using cluster = await createCluster(workers);
  await using writers = await startWriters(cluster);
  await runFaults(cluster, writers, options);
}

await main().catch((error) => {
  say(messageOf(error));
  Deno.exitCode = 1;
});
Deno.exit();
