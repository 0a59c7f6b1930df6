// @isolated It depends on the descriptors, threads or children of its process.
import assert from "node:assert/strict";
import { isSyscallError } from "./libc.ts";
import { F, Fd, O, pipe, SEEK_SET } from "./fd.ts";
import { layoutTest } from "./testing.ts";

layoutTest(
  "O, F and SEEK_SET",
  ["fcntl.h"],
  {
    ...Object.fromEntries(Object.entries(O).map(([name, value]) => [`O_${name}`, value])),
    F_GETFL: F.GETFL,
    F_SETFL: F.SETFL,
    SEEK_SET,
  },
);

Deno.test("Fd.open() throws ENOENT with the path of a missing file", () => {
  assert.throws(
    () => Fd.open("/nowhere"),
    (error) => isSyscallError(error, "ENOENT") && error.message.includes('"/nowhere"'),
  );
});

Deno.test("Fd writes and reads a file, can be closed twice, and has no number afterwards", async () => {
  const path = await Deno.makeTempFile();
  {
    using file = Fd.open(path, O.WRONLY | O.TRUNC);
    file.writeAll(new TextEncoder().encode("hello"));
  }
  const file = Fd.open(path);
  const buffer = new Uint8Array(16);
  assert.equal(file.read(buffer), 5);
  assert.equal(file.read(buffer), 0);
  file.close();
  file.close();
  assert.throws(() => file.number, TypeError);
  await Deno.remove(path);
});

Deno.test("Fd is closed at the end of a using scope", () => {
  const file = Fd.open("/dev/null");
  {
    using _file = file;
  }
  assert.ok(file.closed);
});

Deno.test("Fd.open() sets O_CLOEXEC", () => {
  using file = Fd.open("/dev/null");
  const info = Deno.readTextFileSync(`/proc/self/fdinfo/${file.number}`);
  const flags = Number.parseInt(/flags:\s*(\d+)/.exec(info)?.[1] ?? "0", 8);
  assert.notEqual(flags & O.CLOEXEC, 0);
});

Deno.test("pipe() with NONBLOCK returns undefined for a read that would block", () => {
  const { readable, writable } = pipe(O.NONBLOCK);
  using _r = readable;
  using _w = writable;
  const buffer = new Uint8Array(4);
  assert.equal(readable.read(buffer), undefined);
  assert.equal(writable.write(new Uint8Array([1, 2])), 2);
  assert.equal(readable.read(buffer), 2);
});

Deno.test("Fd.dup2() duplicates the descriptor", () => {
  const { readable, writable } = pipe();
  using _r = readable;
  using _w = writable;
  using spare = Fd.open("/dev/null");
  writable.dup2(spare.number);
  spare.writeAll(new Uint8Array([7]));
  const buffer = new Uint8Array(4);
  assert.equal(readable.read(buffer), 1);
  assert.equal(buffer[0], 7);
});

Deno.test("Fd.release() keeps the descriptor open", () => {
  const file = Fd.open("/dev/null");
  const number = file.release();
  assert.ok(file.closed);
  using owner = Fd.adopt(number, "/dev/null");
  assert.equal(owner.read(new Uint8Array(1)), 0);
});

Deno.test("Fd.setNonblocking() changes only one end of a pipe", () => {
  const { readable, writable } = pipe();
  using _r = readable;
  using _w = writable;
  readable.setNonblocking();
  assert.equal(readable.read(new Uint8Array(1)), undefined);
  const info = Deno.readTextFileSync(`/proc/self/fdinfo/${writable.number}`);
  assert.equal(Number.parseInt(/flags:\s*(\d+)/.exec(info)?.[1] ?? "0", 8) & O.NONBLOCK, 0);
});
