import assert from "node:assert/strict";
import {
  check,
  checkUnless,
  cString,
  environmentStrings,
  isSyscallError,
  libc,
  StringVector,
  SYS,
  SyscallError,
  textUntilNul,
} from "./libc.ts";
import { layoutTest } from "./testing.ts";

const c = libc({
  // int rmdir(const char *path)
  rmdir: { parameters: ["buffer"], result: "i32" },
  // int getpid(void)
  getpid: { parameters: [], result: "i32" },
  // int close(int fd)
  close: { parameters: ["i32"], result: "i32" },
  closeOnThread: { name: "close", parameters: ["i32"], result: "i32", nonblocking: true },
  // off_t lseek(int fd, off_t offset, int whence)
  lseek: { parameters: ["i32", "i64", "i32"], result: "i64" },
  // int abs(int j), long labs(long j): they let the test choose the result
  abs: { parameters: ["i32"], result: "i32" },
  labs: { parameters: ["i64"], result: "i64" },
  // void *mmap(void *addr, size_t length, int prot, int flags, int fd, off_t offset)
  mmap: { parameters: ["u64", "usize", "i32", "i32", "i32", "i64"], result: "i64" },
});

Deno.test("cString() appends a NUL and throws for text with a NUL", () => {
  assert.deepEqual([...cString("é")], [0xc3, 0xa9, 0]);
  assert.throws(() => cString("/etc\0/passwd"), TypeError);
});

Deno.test("textUntilNul() returns the text up to the first NUL, or all of it", () => {
  assert.equal(textUntilNul(new Uint8Array([97, 98, 0, 99])), "ab");
  assert.equal(textUntilNul(new Uint8Array([97, 98])), "ab");
});

Deno.test("StringVector points to each string and ends with NULL", () => {
  const { vector } = new StringVector(["deno", "", "run"]);
  const texts = [...vector.slice(0, -1)].map((address) => {
    const pointer = Deno.UnsafePointer.create(address);
    return pointer === null ? "NULL" : Deno.UnsafePointerView.getCString(pointer);
  });
  assert.deepEqual(texts, ["deno", "", "run"]);
  assert.equal(vector.at(-1), 0n);
});

Deno.test("StringVector without strings is only NULL", () => {
  assert.deepEqual([...new StringVector([]).vector], [0n]);
});

Deno.test("environmentStrings() returns NAME=value strings", () => {
  assert.deepEqual(environmentStrings({ A: "1", B: "" }), ["A=1", "B="]);
});

Deno.test("check() throws an error with call, subject and errno", () => {
  const act = () => check("rmdir", c.symbols.rmdir(cString("/nowhere/at/all")), "/nowhere/at/all");
  assert.throws(act, {
    name: "SyscallError",
    message: 'Cannot rmdir "/nowhere/at/all": ENOENT (No such file or directory)',
    code: "ENOENT",
    errno: 2,
    syscall: "rmdir",
    subject: "/nowhere/at/all",
  });
});

Deno.test("check() returns the result of a successful call", () => {
  assert.equal(check("getpid", c.symbols.getpid()), Deno.pid);
});

Deno.test("checkUnless() returns undefined for an expected errno and throws for others", () => {
  assert.equal(checkUnless(["EBADF"], "close", c.symbols.close(-1)), undefined);
  assert.throws(() => checkUnless(["EBADF"], "rmdir", c.symbols.rmdir(cString("/proc/self"))));
});

Deno.test("SyscallError contains the number of an unknown errno", () => {
  const error = new SyscallError(9999, "open");
  assert.equal(error.message, "Cannot open: errno 9999 (unknown error)");
});

Deno.test("isSyscallError() compares the codes", () => {
  assert.ok(isSyscallError(new SyscallError(2, "open"), "EEXIST", "ENOENT"));
  assert.ok(!isSyscallError(new SyscallError(2, "open"), "EEXIST"));
  assert.ok(isSyscallError(new SyscallError(2, "open")));
  assert.ok(!isSyscallError(new Error("ENOENT"), "ENOENT"));
});

Deno.test("libc() returns the right errno in 100,000 failing calls during garbage collection", () => {
  const missing = cString("/nowhere/at/all");
  const kept: unknown[] = [];
  let wrong = 0;
  for (let i = 0; i < 100_000; i++) {
    kept[i % 1000] = { i, text: `garbage ${i}`, bytes: new Uint8Array(64) };
    const byPath = i % 2 === 0;
    const result = byPath ? c.symbols.rmdir(missing) : c.symbols.close(-1);
    if (result !== (byPath ? -2 : -9)) wrong++;
  }
  assert.equal(wrong, 0);
  assert.equal(kept.length, 1000);
});

Deno.test("libc() functions return 32-bit and 64-bit results", () => {
  assert.equal(c.symbols.abs(-7), 7);
  assert.equal(c.symbols.labs(-0x7000_0000_0001n), 0x7000_0000_0001n);
  // Only -1 in all 64 bits means an error.
  assert.equal(c.symbols.labs(-0xffff_ffffn), 0xffff_ffffn);
});

Deno.test("libc() functions return the negative errno, with 32 and 64 bits", () => {
  assert.equal(c.symbols.close(-1), -9);
  assert.equal(c.symbols.lseek(-1, 0n, 0), -9n);
  // Proves that all six arguments arrive: the last one is invalid, because it is not a multiple of
  // the page size.
  assert.equal(c.symbols.mmap(0n, 4096n, 1, 0x22, -1, 1n), -22n);
});

Deno.test("libc() functions return the errno of the calling thread", async () => {
  assert.equal(await c.symbols.closeOnThread(-1), -9);
});

Deno.test("libc() throws an error with the name of an unknown function", () => {
  const none = libc({ no_such_call: { parameters: [], result: "i32" } });
  assert.throws(() => none.symbols, { message: /no function "no_such_call"/ });
});

layoutTest(
  "SYS",
  ["sys/syscall.h"],
  Object.fromEntries(Object.entries(SYS).map(([name, n]) => [`SYS_${name}`, Number(n)])),
);
