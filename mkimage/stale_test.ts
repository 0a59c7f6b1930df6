import assert from "node:assert/strict";
import { join } from "node:path";
import { buildOnce, newestSource, oldestOf, withOutputLock } from "./stale.ts";

Deno.test("newestSource() ignores tests and the sources of talosctl", async () => {
  const directory = await Deno.makeTempDir();
  // The directory "testing" is above the working copy, so it must not exclude the sources.
  const root = `${directory}/testing/talos`;
  await Deno.mkdir(`${root}/cmd/apid`, { recursive: true });
  await Deno.mkdir(`${root}/cmd/talosctl`, { recursive: true });
  const touch = async (name: string, seconds: number): Promise<void> => {
    await Deno.writeTextFile(`${root}/${name}`, "");
    await Deno.utime(`${root}/${name}`, seconds, seconds);
  };
  await touch("cmd/apid/main.ts", 1_000);
  await touch("cmd/apid/main_test.ts", 3_000);
  await touch("cmd/talosctl/main.ts", 4_000);
  assert.equal(await newestSource([`${root}/cmd`]), 1_000_000);
  await touch("cmd/apid/server.ts", 2_000);
  assert.equal(await newestSource([`${root}/cmd`]), 2_000_000);
  await Deno.remove(directory, { recursive: true });
});

Deno.test("oldestOf() returns the earliest time, or undefined if a file is missing", async () => {
  const root = await Deno.makeTempDir();
  for (const [name, seconds] of [["a", 5], ["b", 7]] as const) {
    await Deno.writeTextFile(`${root}/${name}`, "");
    await Deno.utime(`${root}/${name}`, seconds, seconds);
  }
  assert.equal(await oldestOf([`${root}/a`, `${root}/b`]), 5_000);
  assert.equal(await oldestOf([`${root}/a`, `${root}/c`]), undefined);
  await Deno.remove(root, { recursive: true });
});

Deno.test("buildOnce() builds the image once when two calls run at the same time", async () => {
  const directory = await Deno.makeTempDir({ prefix: "stale-test-" });
  const logged: string[] = [];
  const reasons: string[] = [];
  const options = {
    lock: join(directory, "lock"),
    reason: () => Promise.resolve(reasons.length === 0 ? "there is no image" : undefined),
    async build(reason: string) {
      // Hold the lock until the other call reports that it is waiting.
      while (logged.length === 0) await new Promise((resolve) => setTimeout(resolve, 10));
      reasons.push(reason);
    },
    say: (line: string) => void logged.push(line),
  };
  await Promise.all([buildOnce(options), buildOnce(options)]);
  assert.deepEqual(reasons, ["there is no image"]);
  assert.deepEqual(logged, ["waiting for another build of the image"]);
  await Deno.remove(directory, { recursive: true });
});

Deno.test("withOutputLock() serializes builds only when they have the same output directory", async () => {
  const cache = await Deno.makeTempDir({ prefix: "stale-test-" });
  const output = join(cache, "dist");
  const link = join(cache, "link");
  await Deno.symlink(output, link);
  const steps: string[] = [];
  const waits = Promise.withResolvers<void>();
  const options = { cache, say: () => waits.resolve() };
  const record = (step: string) => async () => void steps.push(step);
  let second: Promise<void> | undefined;
  await withOutputLock(output, options, async () => {
    await withOutputLock(join(cache, "other"), options, record("other directory"));
    second = withOutputLock(link, options, record("second"));
    await Promise.race([waits.promise, second]);
    steps.push("first");
  });
  await second;
  assert.deepEqual(steps, ["other directory", "first", "second"]);
  await Deno.remove(cache, { recursive: true });
});
