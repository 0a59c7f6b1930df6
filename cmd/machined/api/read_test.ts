// @isolated It depends on the descriptors, threads or children of its process.
import assert from "node:assert/strict";
import net from "node:net";
import { Code, ConnectError } from "@connectrpc/connect";
import { lacksPath, testUnless } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { BlockingCalls } from "./open_file.ts";
import { readApi } from "./files.ts";
import { assertRpcError, clientOf, collect } from "./testing.ts";

const linux = { ignore: Deno.build.os !== "linux" };
const calls = new BlockingCalls();
const client = clientOf(readApi({ calls }));
const read = (path: string) => collect(client.read({ path }));

const refuses = (path: string, code: Code, message: RegExp) =>
  assertRpcError(read(path), code, message);

async function run(command: string, ...args: string[]): Promise<void> {
  const { success, stderr } = await new Deno.Command(command, { args }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
}

Deno.test(
  "readApi() streams a large file and an empty file unchanged",
  linux,
  async () => {
    await using dir = await tempDir();
    const content = crypto.getRandomValues(new Uint8Array(60_000));
    const large = new Uint8Array(600_000).map((_, i) => content[i % 60_000]!);
    await Deno.writeFile(`${dir.path}/large`, large);
    await Deno.writeFile(`${dir.path}/empty`, new Uint8Array());
    assert.deepEqual((await read(`${dir.path}/large`)).bytes, large);
    assert.equal((await read(`${dir.path}/empty`)).bytes.length, 0);
  },
);

Deno.test(
  "readApi() reads files of procfs and sysfs, which report no real size",
  linux,
  async () => {
    assert.equal((await read("/proc/1/comm")).text, await Deno.readTextFile("/proc/1/comm"));
    assert.match((await read("/proc/self/status")).text, /^Name:/);
    assert.match((await read("/sys/kernel/mm/transparent_hugepage/enabled")).text, /never/);
  },
);

Deno.test(
  "readApi() follows links, also with .. in the path, and checks their target",
  linux,
  async () => {
    await using dir = await tempDir();
    await Deno.writeTextFile(`${dir.path}/file`, "content");
    await Deno.symlink("file", `${dir.path}/link`);
    await Deno.symlink("/dev/zero", `${dir.path}/zero`);
    await Deno.symlink("/proc/kmsg", `${dir.path}/kmsg`);
    await Deno.symlink("loop", `${dir.path}/loop`);
    assert.equal((await read(`${dir.path}/link`)).text, "content");
    assert.equal((await read(`${dir.path}/sub/../link`)).text, "content");
    assert.equal((await read(`/proc/self/root${dir.path}/link`)).text, "content");
    await refuses(`${dir.path}/zero`, Code.InvalidArgument, /is a device, not a regular file/);
    await refuses(`${dir.path}/kmsg`, Code.InvalidArgument, /proc file kmsg is not readable/);
    await refuses(`${dir.path}/loop`, Code.InvalidArgument, /too many symbolic links/);
  },
);

Deno.test(
  "readApi() refuses FIFOs, sockets, devices and directories without hanging",
  linux,
  async () => {
    await using dir = await tempDir();
    await run("mkfifo", `${dir.path}/fifo`);
    await refuses(`${dir.path}/fifo`, Code.InvalidArgument, /is a named pipe, not a regular file/);
    const server = net.createServer().listen(`${dir.path}/socket`);
    await new Promise((resolve) => server.once("listening", resolve));
    await refuses(`${dir.path}/socket`, Code.InvalidArgument, /is a socket/);
    await new Promise((resolve) => server.close(resolve));
    await refuses("/dev/null", Code.InvalidArgument, /is a device/);
    await refuses(dir.path, Code.InvalidArgument, /is a directory/);
  },
);

for (
  const path of [
    "/proc/kmsg",
    "/proc/kcore",
    "/proc/self/mem",
    "/proc/1/mem",
    `/proc/${Deno.pid}/task/${Deno.pid}/mem`,
    "/proc/thread-self/mem",
    "/proc/self/pagemap",
    "/proc/self/root/proc/kmsg",
    "/proc/../proc//self/./mem",
  ]
) {
  // Only kcore depends on the configuration of the kernel.
  const missing = lacksPath(path === "/proc/kcore" ? path : "/proc");
  testUnless(missing, `readApi() refuses ${path} by name`, async () => {
    await refuses(path, Code.InvalidArgument, /proc file \S+ is not readable through the API/);
  });
}

Deno.test("readApi() refuses tracefs at any mount point", {
  ignore: Deno.build.os !== "linux" || Deno.uid() !== 0,
}, async () => {
  await using dir = await tempDir();
  await run("mount", "-t", "tracefs", "tracefs", dir.path);
  try {
    for (const name of ["trace_pipe", "trace"]) {
      await refuses(
        `${dir.path}/${name}`,
        Code.InvalidArgument,
        /files on tracefs are not readable/,
      );
    }
  } finally {
    await run("umount", dir.path);
  }
});

Deno.test("readApi() refuses files of procfs at other mount points, including bind mounts", {
  ignore: Deno.build.os !== "linux" || Deno.uid() !== 0,
}, async () => {
  await using dir = await tempDir();
  await Deno.mkdir(`${dir.path}/proc`);
  await Deno.writeTextFile(`${dir.path}/innocent`, "");
  await run("mount", "-t", "proc", "proc", `${dir.path}/proc`);
  await run("mount", "--bind", "/proc/kmsg", `${dir.path}/innocent`);
  try {
    await refuses(`${dir.path}/proc/kmsg`, Code.InvalidArgument, /proc file kmsg/);
    await refuses(`${dir.path}/proc/1/mem`, Code.InvalidArgument, /proc file mem/);
    await refuses(`${dir.path}/innocent`, Code.InvalidArgument, /proc file kmsg/);
  } finally {
    await run("umount", `${dir.path}/innocent`);
    await run("umount", `${dir.path}/proc`);
  }
});

for (
  const { path, code, message } of [
    { path: "", code: Code.InvalidArgument, message: /the path must be absolute/ },
    { path: "etc/hostname", code: Code.InvalidArgument, message: /must be absolute/ },
    { path: "../etc/hostname", code: Code.InvalidArgument, message: /must be absolute/ },
    { path: "/etc/host\0name", code: Code.InvalidArgument, message: /contains a NUL byte/ },
    { path: "/" + "x/".repeat(2048), code: Code.InvalidArgument, message: /the path is too long/ },
    { path: "/" + "x".repeat(300), code: Code.InvalidArgument, message: /too long/ },
    { path: "/nosuch", code: Code.NotFound, message: /^Cannot read "\/nosuch": no such file or/ },
    { path: "/etc/hostname/x", code: Code.NotFound, message: /is not a directory/ },
    { path: "/proc/1/fd/nosuch", code: Code.NotFound, message: /no such file/ },
  ]
) {
  Deno.test(
    `readApi() refuses ${JSON.stringify(path.slice(0, 20))} with the reason`,
    linux,
    () => {
      return refuses(path, code, message);
    },
  );
}

Deno.test(
  "readApi() closes the file, also when the client disconnects",
  linux,
  async () => {
    await using dir = await tempDir();
    await Deno.writeFile(`${dir.path}/large`, new Uint8Array(2_000_000));
    const open = () => Array.from(Deno.readDirSync("/proc/self/fd")).length;
    await read(`${dir.path}/large`);
    const before = open();
    for (let i = 0; i < 20; i++) {
      const gone = new AbortController();
      try {
        for await (const _ of client.read({ path: `${dir.path}/large` }, { signal: gone.signal })) {
          gone.abort();
        }
      } catch (error) {
        assert.equal((error as ConnectError).code, Code.Canceled);
      }
      await read(`${dir.path}/large`);
    }
    await until("all files closed", () => open() <= before);
    assert.equal(calls.running, 0);
  },
);
