import assert from "node:assert/strict";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { NOOP_SAVED_CONFIG, testConfig } from "../testing.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { advanceInWorker, readInWorker } from "./worker.ts";
import { ConfigError, ConfigStore } from "./store.ts";

const PROGRAM = new URL("../../node/main.ts", import.meta.url).href;

/** Returns a configuration with a comment of this size. */
async function large(bytes: number): Promise<string> {
  return `${(await testConfig()).text}# ${"x".repeat(bytes)}\n`;
}

Deno.test("readInWorker() does not block the event loop while it parses a large configuration", async () => {
  const source = await large(2_000_000);
  let turns = 0;
  const timer = setInterval(() => turns++, 5);
  const { text, config, errors } = await readInWorker({ source, mode: "metal" }, PROGRAM);
  clearInterval(timer);
  assert.deepEqual(errors, []);
  assert.equal(text, source);
  assert.equal(config?.cluster.clusterName, "test");
  assert.ok(turns > 3, `${turns} turns`);
});

Deno.test("readInWorker() fails if parsing takes too much time", async () => {
  const source = "]".repeat(3 << 20);
  const { errors } = await readInWorker({ source, mode: "metal" }, PROGRAM, 1);
  assert.deepEqual(errors.map(({ message }) => message), [
    "Cannot read config: parsing timed out after 0.001 s",
  ]);
});

Deno.test("ConfigStore uses a worker only for large configurations, and refuses too large ones", async () => {
  const sizes: number[] = [];
  const store = new ConfigStore({
    readInWorker: (request) => {
      sizes.push(request.source.length);
      return readInWorker(request, PROGRAM);
    },
  });
  const encoder = new TextEncoder();
  const small = encoder.encode(await large(100_000));
  const big = encoder.encode(await large(1_000_000));
  assert.equal((await store.readInBackground(small, () => {})).text.length, small.length);
  assert.equal((await store.readInBackground(big, () => {})).text.length, big.length);
  const huge = new Uint8Array(MAX_CONFIG_BYTES + 1);
  await assert.rejects(store.readInBackground(huge, () => {}), (error: Error) => {
    assert.ok(error instanceof ConfigError);
    assert.match(error.message, /larger than 4 MiB/);
    return true;
  });
  assert.deepEqual(sizes, [big.length]);
});

Deno.test("ConfigChanges adds an immediate change to a large configuration for the next boot", async () => {
  const text = await large(1_000_000);
  const config = new ConfigStore();
  config.accept(text, () => {});
  let merges = 0;
  const changes = new ConfigChanges({
    config,
    savedConfig: NOOP_SAVED_CONFIG,
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    advanceInWorker(request) {
      merges++;
      return advanceInWorker(request, PROGRAM);
    },
    power: { request: () => {} },
    log: () => {},
    clock: systemClock,
  });
  const encoder = new TextEncoder();
  const onReboot = text.replace("network: {}", "network: {hostname: x}");
  await changes.apply(encoder.encode(onReboot), "onReboot");
  assert.equal(merges, 0);
  const now = text.replace("clusterName: test", "clusterName: other");
  await changes.apply(encoder.encode(now), "immediate");
  assert.equal(merges, 1);
  assert.equal(config.running.value?.text, now);
  const both = onReboot.replace("clusterName: test", "clusterName: other");
  assert.equal(config.pending.value?.onReboot, both);
});

Deno.test("advanceInWorker() refuses a change if merging takes too much time", async () => {
  const text = await large(1_000_000);
  const request = { now: { running: text, changes: [] }, event: { kind: "confirm" } } as const;
  const answer = await advanceInWorker(request, PROGRAM, 1);
  assert.match("refusal" in answer ? answer.refusal : "", /timed out after 0.001 s; reboot first/);
});
