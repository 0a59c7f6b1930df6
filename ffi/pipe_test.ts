import assert from "node:assert/strict";
import { O, pipe } from "./fd.ts";
import { SyscallError } from "./libc.ts";
import { makeFifo, writableStream } from "./pipe.ts";
import { FdPoller } from "./poller.ts";

Deno.test("makeFifo() reads from several writers until finish()", async () => {
  const directory = await Deno.makeTempDir();
  const path = `${directory}/out`;
  await using poller = new FdPoller();
  const fifo = makeFifo(path, poller);
  const text = new Response(fifo.readable).text();
  await Deno.writeTextFile(path, "one\n", { create: false });
  await Deno.writeTextFile(path, "two\n", { create: false });
  fifo.finish();
  assert.equal(await text, "one\ntwo\n");
  await Deno.remove(directory, { recursive: true });
});

Deno.test("Fifo.cut() ends the stream after the data in the pipe, while a writer is open", async () => {
  const directory = await Deno.makeTempDir();
  const path = `${directory}/out`;
  await using poller = new FdPoller();
  const fifo = makeFifo(path, poller);
  using writer = await Deno.open(path, { write: true });
  // Longer than one read, so that the stream has to read again after cut().
  await writer.write(new Uint8Array(60_000));
  fifo.finish();
  fifo.cut();
  assert.equal((await new Response(fifo.readable).bytes()).length, 60_000);
  await Deno.remove(directory, { recursive: true });
});

Deno.test("makeFifo() throws EEXIST with the path of an existing file", async () => {
  const path = await Deno.makeTempFile();
  await using poller = new FdPoller();
  assert.throws(
    () => makeFifo(path, poller),
    (error) =>
      error instanceof SyscallError && error.code === "EEXIST" && error.message.includes(path),
  );
  await Deno.remove(path);
});

Deno.test("writableStream() interrupts a write to a full pipe when it is aborted", async () => {
  await using poller = new FdPoller();
  const ends = pipe(O.NONBLOCK);
  using readable = ends.readable;
  const writer = writableStream(ends.writable, poller).getWriter();
  const written = writer.write(new Uint8Array(4 << 20)).catch((error: unknown) => error);
  await poller.readable(readable);
  const reason = new Error("stopped");
  // Without the interruption, only closing the other end makes the write fail.
  const timer = setTimeout(() => readable.close(), 5_000);
  await writer.abort(reason);
  clearTimeout(timer);
  assert.equal(await written, reason);
});
