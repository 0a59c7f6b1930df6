/**
 * Tests that apid does not leak memory or file descriptors after hundreds of thousands of valid and
 * invalid calls.
 */
// @size long
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import {
  portOf,
  type Program,
  spawnApid,
  spawnMachineService,
} from "../../cmd/apid/testing/programs.ts";
import { fuzz, HARMLESS_PATHS } from "./fuzz.ts";

/** Methods whose calls end. The stream of events stays open until the client cancels. */
const [FIRST = "", ...OTHERS] = HARMLESS_PATHS.filter((path) => !path.endsWith("/Events"));

/** Number of calls of each kind in the measured part. */
const COUNT = 100_000;
/** Calls before the measurement. Memory usage is stable after that. */
const WARM_UP = 20_000;
/**
 * Allowed difference, as the memory depends on the last garbage collection. A leak of 1 KiB per
 * call would be 100 MiB.
 */
const SLACK_MIB = 24;

interface Usage {
  readonly files: number;
  readonly anonymousMib: number;
}

async function usageOf({ pid, log }: Program): Promise<Usage> {
  try {
    const files = (await Array.fromAsync(Deno.readDir(`/proc/${pid}/fd`))).length;
    const rollup = await Deno.readTextFile(`/proc/${pid}/smaps_rollup`);
    return { files, anonymousMib: Number(/^Anonymous:\s+(\d+)/m.exec(rollup)?.[1]) / 1024 };
  } catch (cause) {
    throw new Error(`process ${pid} is gone; end of its log:\n${log.slice(-2_000)}`, { cause });
  }
}

/** Returns the resource usage after all aborted connections are closed on both sides. */
async function settled(program: Program): Promise<Usage> {
  let usage = await usageOf(program);
  let stableSeconds = 0;
  for (let tries = 0; stableSeconds < 5 && tries < 60; tries++) {
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    const next = await usageOf(program);
    stableSeconds = next.files === usage.files ? stableSeconds + 1 : 0;
    usage = next;
  }
  return usage;
}

// The test takes 15 minutes.
if (Deno.env.get("TEST_SIZE") === "long") {
  Deno.test("100,000 invalid and 100,000 valid calls leak neither file descriptors nor memory", async () => {
    await using folder = await tempDir();
    const pki = await TestPki.create();
    await using _machine = await spawnMachineService(folder.path);
    await using apid = await spawnApid(folder.path, await pki.server());
    const { ca, cert, key } = await pki.client();
    const target = { host: "127.0.0.1", port: portOf(apid), ca, crt: cert, key };
    const say = (done: number): void =>
      void (done % 10_000 || Deno.stderr.writeSync(new TextEncoder().encode(`${done} cases\n`)));
    const paths: [string, ...string[]] = [FIRST, ...OTHERS];
    const options = { target, paths, deadlineMs: 20_000, goodEach: 1, onProgress: say };
    await fuzz({ ...options, count: WARM_UP, seed: 3 });
    const programs = [apid];
    const before = await Promise.all(programs.map(settled));
    const report = await fuzz({ ...options, count: COUNT, seed: 4 });
    assert.deepEqual(report.faults, []);
    assert.deepEqual(report.good, { sent: COUNT, failed: 0 });
    for (const [at, program] of programs.entries()) {
      const was = before[at]!;
      const is = await settled(program);
      const text = JSON.stringify({ pid: program.pid, was, is });
      Deno.stderr.writeSync(new TextEncoder().encode(`${text}\n`));
      assert.ok(is.files <= was.files + 2, text);
      assert.ok(is.anonymousMib <= was.anonymousMib + SLACK_MIB, text);
    }
  });
}
