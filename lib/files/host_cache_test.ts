// @isolated It replaces a function of the runtime.
import assert from "node:assert/strict";
import { join } from "node:path";
import { cacheDirectory, exclusively } from "./host_cache.ts";
import { tempDir } from "./mod.ts";

for (
  const [want, env] of [
    ["/builds", { MKIMAGE_CACHE: "/builds", XDG_CACHE_HOME: "/xdg", HOME: "/home/ada" }],
    ["/xdg/talos", { XDG_CACHE_HOME: "/xdg", HOME: "/home/ada" }],
    ["/home/ada/.cache/talos", { XDG_CACHE_HOME: "relative", HOME: "/home/ada" }],
    ["/home/ada/.cache/talos", { MKIMAGE_CACHE: "", XDG_CACHE_HOME: "", HOME: "/home/ada" }],
  ] as const
) {
  Deno.test(`cacheDirectory() returns ${want} for ${JSON.stringify(env)}`, () => {
    assert.equal(cacheDirectory(env), want);
  });
}

Deno.test("exclusively() runs one caller at a time, and reports those that wait", async () => {
  await using directory = await tempDir("host-cache-test-");
  let working = 0;
  let most = 0;
  let waited = 0;
  const work = async () => {
    most = Math.max(most, ++working);
    // The first caller works until both others wait.
    do {
      await new Promise((resolve) => setTimeout(resolve, 20));
    } while (waited < 2);
    working--;
  };
  const path = join(directory.path, "locks", "one");
  await Promise.all([1, 2, 3].map(() => exclusively(path, work, () => waited++)));
  assert.equal(most, 1);
  assert.equal(waited, 2);
});

Deno.test("exclusively() releases the lock when the work fails", async () => {
  await using directory = await tempDir("host-cache-test-");
  const path = join(directory.path, "one");
  await assert.rejects(exclusively(path, () => Promise.reject(new Error("broken"))), /broken/);
  await exclusively(path, () => Promise.resolve(), () => assert.fail("the lock is still held"));
});

Deno.test("exclusively() throws with the path and a remedy when the filesystem has no locks", async () => {
  const directory = await Deno.makeTempDir({ prefix: "host-cache-test-" });
  const { tryLock } = Deno.FsFile.prototype;
  Deno.FsFile.prototype.tryLock = () => Promise.reject(new Error("No locks available"));
  try {
    const locked = exclusively(join(directory, "one"), () => Promise.resolve());
    await assert.rejects(locked, /Cannot lock ".*one": No locks available; set MKIMAGE_CACHE to/);
  } finally {
    Deno.FsFile.prototype.tryLock = tryLock;
    await Deno.remove(directory, { recursive: true });
  }
});
