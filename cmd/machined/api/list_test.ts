import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { tempDir } from "$lib/files/mod.ts";
import {
  type FileInfo,
  ListRequest_Type,
  type ListRequestSchema,
} from "$proto/machine/machine_pb.ts";
import { BlockingCalls } from "./open_file.ts";
import { listApi } from "./files.ts";
import { clientOf } from "./testing.ts";
import { walk } from "./walk.ts";

const linux = { ignore: Deno.build.os !== "linux" };
const client = clientOf(listApi({ calls: new BlockingCalls() }));

async function list(request: MessageInitShape<typeof ListRequestSchema>): Promise<FileInfo[]> {
  return await Array.fromAsync(client.list(request));
}

const names = (entries: FileInfo[]) => entries.map((entry) => entry.relativeName);

async function tree(path: string): Promise<void> {
  await Deno.mkdir(`${path}/a/b/c`, { recursive: true });
  await Deno.writeTextFile(`${path}/file`, "12345");
  await Deno.writeTextFile(`${path}/a/b/deep`, "x");
  await Deno.symlink("file", `${path}/link`);
  await Deno.chmod(`${path}/file`, 0o640);
  await Deno.utime(`${path}/file`, 1_000_000_000, 1_000_000_000);
}

Deno.test(
  "listApi() lists the directory itself and its entries, sorted by name",
  linux,
  async () => {
    await using dir = await tempDir();
    await tree(dir.path);
    const entries = await list({ root: dir.path });
    assert.deepEqual(names(entries), [".", "a", "file", "link"]);
    const [root, , file, link] = entries;
    assert.equal(root?.name, dir.path);
    assert.equal(root?.isDir, true);
    assert.equal(file?.name, `${dir.path}/file`);
    assert.equal(file?.size, 5n);
    assert.equal(file?.mode, 0o640);
    assert.equal(file?.modified, 1_000_000_000n);
    assert.equal(file?.isDir, false);
    assert.equal(link?.link, "file");
    assert.equal(link?.mode, 0x08000000 + 0o777);
  },
);

for (
  const { recursionDepth, want } of [
    { recursionDepth: 0, want: [".", "a", "a/b", "a/b/c", "a/b/deep", "file", "link"] },
    { recursionDepth: 1, want: [".", "a", "file", "link"] },
    { recursionDepth: 2, want: [".", "a", "a/b", "file", "link"] },
    { recursionDepth: 3, want: [".", "a", "a/b", "a/b/c", "a/b/deep", "file", "link"] },
  ]
) {
  Deno.test(
    `listApi() goes down ${recursionDepth || "all"} levels when recursing`,
    linux,
    async () => {
      await using dir = await tempDir();
      await tree(dir.path);
      assert.deepEqual(names(await list({ root: dir.path, recurse: true, recursionDepth })), want);
    },
  );
}

for (
  const { types, want } of [
    { types: [ListRequest_Type.REGULAR], want: ["a/b/deep", "file"] },
    { types: [ListRequest_Type.DIRECTORY], want: [".", "a", "a/b", "a/b/c"] },
    { types: [ListRequest_Type.SYMLINK], want: ["link"] },
    {
      types: [ListRequest_Type.SYMLINK, ListRequest_Type.REGULAR],
      want: ["a/b/deep", "file", "link"],
    },
  ]
) {
  Deno.test(
    `listApi() with types ${types.map((t) => ListRequest_Type[t])} lists only those`,
    linux,
    async () => {
      await using dir = await tempDir();
      await tree(dir.path);
      assert.deepEqual(names(await list({ root: dir.path, recurse: true, types })), want);
    },
  );
}

Deno.test(
  "listApi() accepts a file, and follows a link to a directory",
  linux,
  async () => {
    await using dir = await tempDir();
    await tree(dir.path);
    await Deno.symlink("a", `${dir.path}/to-a`);
    assert.deepEqual(names(await list({ root: `${dir.path}/file` })), ["file"]);
    assert.deepEqual(names(await list({ root: `${dir.path}/to-a/` })), [".", "b"]);
  },
);

Deno.test("listApi() lists / without recursion when the request has no root", linux, async () => {
  const entries = await list({});
  assert.ok(names(entries).includes("etc"));
  assert.ok(!entries.some((entry) => entry.name.startsWith("/etc/")));
});

Deno.test("listApi() resolves a relative root against /", linux, async () => {
  await using dir = await tempDir();
  await tree(dir.path);
  const [root, ...entries] = await list({ root: `${dir.path.slice(1)}/a` });
  assert.equal(root?.name, `${dir.path}/a`);
  assert.deepEqual(names(entries), ["b"]);
});

Deno.test("listApi() fails for a missing root", linux, async () => {
  await assert.rejects(list({ root: "/nosuch" }), (error) => {
    assert.equal((error as ConnectError).code, Code.NotFound);
    return true;
  });
});

Deno.test("listApi() lists /proc while processes start and exit", linux, async () => {
  const spawning = new Deno.Command("/bin/sh", {
    args: ["-c", "i=0; while [ $i -lt 100 ]; do /bin/true; i=$((i+1)); done"],
  }).output();
  const entries = await list({ root: "/proc", recurse: true, recursionDepth: 2 });
  assert.ok(names(entries).includes("self"));
  assert.ok(entries.some((entry) => entry.name === "/proc/1/status"));
  await spawning;
});

Deno.test("walk() reads a large directory in parts and visits each entry once", linux, async () => {
  await using dir = await tempDir();
  const files = Array.from({ length: 950 }, (_, i) => `file-${i}`);
  for (const name of files) await Deno.writeTextFile(`${dir.path}/${name}`, "");
  await Deno.mkdir(`${dir.path}/sub/sub`, { recursive: true });
  const calls = new BlockingCalls();
  const parts: number[] = [];
  const run = calls.run.bind(calls);
  calls.run = async (what, start, onLate) => {
    const result = await run(what, start, onLate);
    const { names } = result as unknown as { names?: unknown[] };
    if (names) parts.push(names.length);
    return result;
  };
  const { signal } = new AbortController();
  const entries = await Array.fromAsync(walk(dir.path, { calls, signal, maxNames: 300 }));
  const found = entries.filter(({ leaving }) => !leaving).map(({ relative }) => relative);
  assert.deepEqual(found.toSorted(), [".", ...files, "sub", "sub/sub"].toSorted());
  assert.equal(entries.filter(({ leaving }) => leaving).length, 3);
  assert.equal(Math.max(...parts), 300);
});
