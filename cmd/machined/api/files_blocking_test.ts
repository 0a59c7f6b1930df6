// @isolated It depends on the descriptors, threads or children of its process.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { Code, ConnectError } from "@connectrpc/connect";
import { BlockingCalls, openRegular } from "./open_file.ts";

const forever = () => new Promise<never>(() => {});

function assertTimesOut(promise: Promise<unknown>): Promise<void> {
  return assert.rejects(promise, (error) => {
    assert.ok(error instanceof ConnectError);
    assert.equal(error.code, Code.DeadlineExceeded);
    assert.equal(error.rawMessage, 'Cannot read "/x": no response within 30ms');
    return true;
  });
}

Deno.test("BlockingCalls fails a hanging operation after the deadline, but still counts it", async () => {
  const calls = new BlockingCalls({ deadlineMs: 30, maximum: 2 });
  await Promise.all([
    assertTimesOut(calls.run('read "/x"', forever)),
    assertTimesOut(calls.run('read "/x"', forever)),
  ]);
  assert.equal(calls.running, 2);
  let started = false;
  await assertTimesOut(calls.run('read "/x"', () => {
    started = true;
    return Promise.resolve();
  }));
  assert.equal(started, false, "no third operation while two hang");
  assert.equal(calls.waiting, 0, "the queue keeps no operation after its deadline");
});

Deno.test("BlockingCalls returns a result that arrived while the event loop was blocked", async () => {
  const calls = new BlockingCalls({ deadlineMs: 250 });
  const read = calls.run("read", () => readFile("/proc/self/stat", "utf8"));
  const until = performance.now() + 400;
  while (performance.now() < until);
  assert.match(await read, /^\d+ /);
});

Deno.test("BlockingCalls passes a late result to onLate and then stops counting the operation", async () => {
  const calls = new BlockingCalls({ deadlineMs: 30, maximum: 1 });
  const slow = Promise.withResolvers<string>();
  const closed: string[] = [];
  await assertTimesOut(calls.run('read "/x"', () => slow.promise, (value) => closed.push(value)));
  slow.resolve("handle");
  assert.equal(await calls.run("read again", () => Promise.resolve(7)), 7);
  assert.deepEqual(closed, ["handle"]);
  assert.equal(calls.running, 0);
});

Deno.test("BlockingCalls runs queued operations in order and passes on their errors", async () => {
  const calls = new BlockingCalls({ maximum: 1 });
  const order: number[] = [];
  await Promise.all([1, 2, 3].map((n) =>
    calls.run("count", () => {
      order.push(n);
      return Promise.resolve();
    })
  ));
  assert.deepEqual(order, [1, 2, 3]);
  await assert.rejects(calls.run("fail", () => Promise.reject(new Error("a"))), /a/);
  await assert.rejects(
    calls.run("fail", () => {
      throw new Error("b");
    }),
    /b/,
  );
  assert.equal(calls.running, 0);
});

/** Returns whether this process has the file at `path` open. */
function isOpen(path: string): boolean {
  return [...Deno.readDirSync("/proc/self/fd")].some(({ name }) => {
    try {
      return Deno.readLinkSync(`/proc/self/fd/${name}`) === path;
    } catch {
      return false;
    }
  });
}

Deno.test("OpenFile.close() closes the file after a read has timed out in the queue", async () => {
  const path = await Deno.realPath(await Deno.makeTempFile());
  try {
    const options = { deadlineMs: 60_000, maximum: 1 };
    const calls = new BlockingCalls(options);
    const file = await openRegular(calls, path);
    options.deadlineMs = 30;
    await assertTimesOut(calls.run('read "/x"', forever));
    await assert.rejects(file.chunks().next(), { code: Code.DeadlineExceeded });
    assert.ok(isOpen(path));
    file.close();
    for (let retries = 100; isOpen(path); retries--) {
      assert.ok(retries > 0, "the file is still open");
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  } finally {
    await Deno.remove(path);
  }
});

Deno.test("OpenFile.chunks() ends when the file is closed while a read is queued", async () => {
  const calls = new BlockingCalls({ deadlineMs: 60_000, maximum: 1 });
  const file = await openRegular(calls, "/proc/self/stat");
  const slow = Promise.withResolvers<void>();
  const first = calls.run("wait", () => slow.promise);
  const next = file.chunks().next();
  assert.equal(calls.waiting, 1);
  file.close();
  slow.resolve();
  await first;
  assert.equal((await next).done, true);
});
