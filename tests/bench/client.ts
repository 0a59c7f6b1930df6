/**
 * Measures how long talosctl takes to print its own version, and the version of a node on loopback.
 * The baseline is Deno with an empty script, and Talos 1.12's client if it can be installed. With
 * DENORT_BIN, talosctl is a compiled program.
 *
 * ```sh
 * deno run -A tests/bench/client.ts [runs]
 * ```
 *
 * @module
 */
import { join } from "node:path";
import { DIST, ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { installClient, PROGRAM as GO_CLIENT } from "../api/talos_client.ts";
import { percentile } from "./_measure.ts";
import { print } from "./_process.ts";

const PROGRAM = join(DIST, "talosctl");

interface WallTime {
  readonly minMs: number;
  readonly p50Ms: number;
}

async function wallTime(runs: number, once: () => Promise<unknown>): Promise<WallTime> {
  // The first run unpacks files or fills caches, so it does not count.
  await once();
  const samples: number[] = [];
  for (let i = 0; i < runs; i++) {
    const start = performance.now();
    await once();
    samples.push(performance.now() - start);
  }
  const [minMs, p50Ms] = [percentile(samples, 0), percentile(samples, 0.5)].map(Math.round);
  return { minMs: minMs ?? NaN, p50Ms: p50Ms ?? NaN };
}

const runs = Number(Deno.args[0] ?? 15);
await run(Deno.execPath(), ["run", "-A", "mkimage/compile.ts", "--only", "talosctl"], {
  cwd: ROOT,
});
const home = await Deno.makeTempDir({ prefix: "bench-client-" });
const pki = await testPki();
const node = await TestNode.start(pki, (router) => testRoutes(router, {}));
try {
  const config = join(home, "talosconfig");
  await Deno.writeTextFile(config, testTalosconfig(pki, { endpoints: [node.endpoint] }));
  const empty = join(home, "empty.js");
  await Deno.writeTextFile(empty, "");
  const env = { HOME: home };
  const baseline = await wallTime(
    runs,
    () => run(Deno.execPath(), ["run", "--no-config", empty], { env }),
  );
  const goClient = await installClient() === undefined
    ? await wallTime(runs, () => run(GO_CLIENT, ["version", "--client"], { env }))
    : undefined;
  const commands = { client: ["version", "--client"], node: ["version"] };
  for (const [target, args] of Object.entries(commands)) {
    const ours = await wallTime(
      runs,
      () => run(PROGRAM, ["--talosconfig", config, ...args], { env }),
    );
    print({
      command: `talosctl ${args.join(" ")}`,
      target,
      ...ours,
      baseline: { name: "runtime, empty script", ...baseline },
      ratio: Math.round(ours.minMs / baseline.minMs * 10) / 10,
      ...target === "client" && { goClient },
    });
  }
} finally {
  await node[Symbol.asyncDispose]();
  await Deno.remove(home, { recursive: true });
}
