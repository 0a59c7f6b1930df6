/**
 * Reads /sys. Deno itself refuses that in a process that has revoked any of its permissions.
 *
 * @module
 */
import { directoryEntries, Fd } from "./fd.ts";
import { check, cString, isSyscallError, libc } from "./libc.ts";

const c = libc({
  // ssize_t readlink(const char *path, char *buf, size_t bufsiz)
  readlink: { parameters: ["buffer", "buffer", "usize"], result: "i64" },
  // ssize_t getdents64(int fd, void *dirp, size_t count)
  getdents64: { parameters: ["i32", "buffer", "usize"], result: "i64" },
});

const PAGE_BYTES = 4096;

/** Returns `absent` if a call fails: many attributes exist, but only some drivers can read them. */
function orElse<T>(absent: T, read: (buffer: Uint8Array<ArrayBuffer>) => T): T {
  try {
    return read(new Uint8Array(PAGE_BYTES));
  } catch (error) {
    if (isSyscallError(error, "ENOENT", "ENOTDIR", "EINVAL", "EOPNOTSUPP", "ENOTSUP")) {
      return absent;
    }
    throw error;
  }
}

/** Returns up to `limit` bytes of an attribute. Empty if there is none. @throws {SyscallError} */
export function readAttribute(path: string, limit = PAGE_BYTES): Uint8Array {
  return orElse(new Uint8Array(), (buffer) => {
    using file = Fd.open(path);
    return buffer.subarray(0, file.read(buffer.subarray(0, limit)));
  });
}

/** Returns the target of a symbolic link. Empty if there is none. @throws {SyscallError} */
export function readLink(path: string): string {
  return orElse("", (buffer) => {
    const size = check("readlink", c.symbols.readlink(cString(path), buffer, BigInt(PAGE_BYTES)));
    return new TextDecoder().decode(buffer.subarray(0, Number(size)));
  });
}

/** Returns the names in a directory. Empty if there is none. @throws {SyscallError} */
export function listNames(path: string): string[] {
  return orElse([], (buffer) => {
    using directory = Fd.open(path);
    const names: string[] = [];
    for (;;) {
      const size = c.symbols.getdents64(directory.number, buffer, BigInt(PAGE_BYTES));
      const entries = [...directoryEntries(buffer.subarray(0, Number(check("getdents64", size))))];
      if (entries.length === 0) return names.filter((name) => name !== "." && name !== "..");
      names.push(...entries.map(({ name }) => name));
    }
  });
}
