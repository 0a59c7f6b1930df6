import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { Fd, O } from "$ffi/fd.ts";
import { mount, UMOUNT, unmount } from "$ffi/mount.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { diskUsageApi, listApi, readApi } from "./files.ts";
import { BlockingCalls } from "./open_file.ts";
import { hostProc, hostStatfs, mountsApi } from "./statistics.ts";
import { clientOf, collect } from "./testing.ts";

/** A FUSE filesystem whose server never responds, so each operation hangs until it is closed. */
async function hangingFilesystem() {
  const dir = await tempDir();
  const server = Fd.open("/dev/fuse", O.RDWR);
  mount({
    source: "hang",
    target: dir.path,
    type: "fuse",
    data: `fd=${server.number},rootmode=040755,user_id=0,group_id=0`,
  });
  return {
    path: dir.path,
    /** Ends all hanging operations. */
    release: () => server.close(),
    async [Symbol.asyncDispose]() {
      unmount(dir.path, UMOUNT.DETACH);
      await dir[Symbol.asyncDispose]();
    },
  };
}

const root = {
  ignore: Deno.build.os !== "linux" || Deno.uid() !== 0 ||
    !Deno.readTextFileSync("/proc/filesystems").includes("\tfuse\n"),
};

async function assertTimesOut(answer: Promise<unknown>): Promise<void> {
  await assert.rejects(answer, (error) => {
    assert.equal(Code[(error as ConnectError).code], "DeadlineExceeded", String(error));
    return true;
  });
}

Deno.test(
  "a hanging filesystem does not block other calls",
  root,
  async () => {
    await using hang = await hangingFilesystem();
    const calls = new BlockingCalls({ deadlineMs: 300, maximum: 4 });
    const deps = { calls };
    const stuck = clientOf({ ...readApi(deps), ...listApi(deps), ...diskUsageApi(deps) });
    const other = clientOf(readApi({ calls: new BlockingCalls({ deadlineMs: 60_000 }) }));
    const path = `${hang.path}/file`;
    await assertTimesOut(collect(stuck.read({ path })));
    await assertTimesOut(Array.fromAsync(stuck.list({ root: hang.path })));
    const [usage] = await Array.fromAsync(stuck.diskUsage({ paths: [path] }));
    assert.match(usage?.error ?? "", /no response within 300ms/);
    await Promise.all(
      Array.from({ length: 40 }, () => assertTimesOut(collect(stuck.read({ path })))),
    );
    assert.equal(calls.running, 4, "hanging operations still count, up to the limit");
    assert.equal((await collect(other.read({ path: "/etc/hostname" }))).errors.length, 0);
    hang.release();
    for (let tries = 0; calls.running > 0 && tries < 6_000; tries++) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    assert.equal(calls.running, 0);
    assert.equal(await calls.run("count", () => Promise.resolve(7)), 7);
  },
);

Deno.test(
  "mountsApi() shows a hanging filesystem without sizes and does not block the event loop",
  root,
  async () => {
    await using hang = await hangingFilesystem();
    const client = clientOf(mountsApi({
      ...hostProc(new BlockingCalls()),
      statfs: hostStatfs(new BlockingCalls({ deadlineMs: 3_000 })),
    }));
    let beats = 0;
    const beat = setInterval(() => beats++, 10);
    const [{ stats = [] } = {}] = (await client.mounts({})).messages;
    clearInterval(beat);
    assert.equal(stats.find((mount) => mount.mountedOn === hang.path)?.size, 0n);
    assert.ok((stats.find((mount) => mount.mountedOn === "/")?.size ?? 0n) > 0n);
    assert.ok(beats > 0, "the event loop stood still");
    hang.release();
  },
);

Deno.test(
  "BlockingCalls does not exhaust the thread pool when a filesystem hangs",
  root,
  async () => {
    await using hang = await hangingFilesystem();
    // The API has a limit for files, one for /proc, and one for the sizes of filesystems.
    const limits = [1, 2, 3].map(() => new BlockingCalls({ deadlineMs: 300 }));
    const measure = () => Deno.stat(`${hang.path}/file`);
    try {
      await Promise.all(
        limits.flatMap((calls) =>
          Array.from({ length: 40 }, () => assertTimesOut(calls.run("measure", measure)))
        ),
      );
      const read = Deno.readTextFile("/proc/mounts");
      assert.ok(await withTimeLimit(read, 10_000, "no thread was free for"));
    } finally {
      hang.release();
    }
    for (let tries = 0; limits.some(({ running }) => running > 0) && tries < 6_000; tries++) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
  },
);
