/**
 * Calls to libc: string and pointer arguments, functions that report errno, system call numbers.
 *
 * @module
 */

const encoder = new TextEncoder();

/** Returns `text` as NUL-terminated bytes. @throws {TypeError} when `text` contains a NUL. */
export function cString(text: string): Uint8Array<ArrayBuffer> {
  if (text.includes("\0")) throw new TypeError("Cannot pass string to C: it contains a NUL byte");
  return encoder.encode(`${text}\0`);
}

/** Returns the text of `bytes` up to the first NUL, or all of it. */
export function textUntilNul(bytes: Uint8Array): string {
  const end = bytes.indexOf(0);
  return new TextDecoder().decode(end < 0 ? bytes : bytes.subarray(0, end));
}

/**
 * Returns the address of `buffer` for a pointer inside a struct. Valid only while `buffer` is
 * referenced.
 */
export function addressOf(buffer: Uint8Array<ArrayBuffer>): bigint {
  return Deno.UnsafePointer.value(Deno.UnsafePointer.of(buffer));
}

/**
 * A `char *const x[]`. Pass `vector` to C, and keep a reference to the whole object during the
 * call.
 */
export class StringVector {
  /** Addresses of the strings, terminated by NULL. */
  readonly vector: BigUint64Array<ArrayBuffer>;
  /** The strings, one after the other. */
  readonly arena: Uint8Array<ArrayBuffer>;

  constructor(texts: readonly string[]) {
    const strings = texts.map(cString);
    this.arena = new Uint8Array(Math.max(1, strings.reduce((sum, s) => sum + s.length, 0)));
    this.vector = new BigUint64Array(texts.length + 1);
    const base = addressOf(this.arena);
    let offset = 0;
    strings.forEach((string, i) => {
      this.arena.set(string, offset);
      this.vector[i] = base + BigInt(offset);
      offset += string.length;
    });
  }
}

/** Returns `env` as the `NAME=value` strings that execve(2) takes. */
export function environmentStrings(env: Readonly<Record<string, string>>): string[] {
  return Object.entries(env).map(([name, value]) => `${name}=${value}`);
}

const kept: { last: readonly object[] } = { last: [] };

/**
 * Prevents garbage collection of `objects` up to this call. Call it after C has used pointers to
 * them.
 */
export function keepAlive(...objects: object[]): void {
  // No optimizer removes a store that outlives the call.
  kept.last = objects;
}

const errnoNames = Deno.dlopen("libc.so.6", {
  // const char *strerrorname_np(int errnum)
  strerrorname_np: { parameters: ["i32"], result: "pointer" },
  // const char *strerrordesc_np(int errnum)
  strerrordesc_np: { parameters: ["i32"], result: "pointer" },
});

/** A failed C call with its errno and its subject, such as a path or a device. */
export class SyscallError extends Error {
  readonly errno: number;
  /** The name of the error, such as "ENOENT". */
  readonly code: string;
  readonly syscall: string;
  readonly subject: string;

  constructor(errno: number, syscall: string, subject = "") {
    const code = errnoName(errno);
    const text = constantText(errnoNames.symbols.strerrordesc_np(errno)) ?? "unknown error";
    super(`Cannot ${syscall}${subject && ` "${subject}"`}: ${code} (${text})`);
    this.name = "SyscallError";
    this.errno = errno;
    this.code = code;
    this.syscall = syscall;
    this.subject = subject;
  }
}

/**
 * Returns the errno of a failed call. Functions of libc() return it as a negative number, -1 to
 * -4095.
 */
function errnoOf(result: number | bigint): number | undefined {
  const number = Number(result);
  return number < 0 && number >= -4095 ? -number : undefined;
}

/** Returns `result` of a function of libc(). @throws {SyscallError} when the call failed. */
export function check<T extends number | bigint>(syscall: string, result: T, subject?: string): T {
  const errno = errnoOf(result);
  if (errno !== undefined) throw new SyscallError(errno, syscall, subject);
  return result;
}

/** Like check(), but returns undefined for the errors in `codes`, which the caller expects. */
export function checkUnless<T extends number | bigint>(
  codes: readonly string[],
  syscall: string,
  result: T,
  subject?: string,
): T | undefined {
  const errno = errnoOf(result);
  if (errno === undefined) return result;
  if (codes.includes(errnoName(errno))) return undefined;
  throw new SyscallError(errno, syscall, subject);
}

function errnoName(errno: number): string {
  return constantText(errnoNames.symbols.strerrorname_np(errno)) ?? `errno ${errno}`;
}

/** Returns whether `error` is a SyscallError, and one of `codes` if there are any. */
export function isSyscallError(error: unknown, ...codes: string[]): error is SyscallError {
  return error instanceof SyscallError && (codes.length === 0 || codes.includes(error.code));
}

function constantText(text: Deno.PointerValue): string | undefined {
  return text === null ? undefined : Deno.UnsafePointerView.getCString(text);
}

/** Addresses in this process, and the size of the function's result. */
export interface Thunk {
  target: bigint;
  /** The address of `int *__errno_location(void)`. */
  errnoLocation: bigint;
  resultBits: 32 | 64;
}

/** Size of each thunk in bytes. */
const THUNK_SIZE = 64;

/**
 * Machine code that calls a C function and returns its result, or -errno if that is -1. It takes up
 * to six integer or pointer parameters. Reading errno must be part of the same native call: between
 * two calls, the runtime may use the thread for work that changes errno.
 *
 * Sources: System V ABI for AMD64, 3.2.3; Procedure Call Standard for the Arm 64-bit Architecture.
 */
const thunk: Record<typeof Deno.build.arch, (thunk: Thunk) => Uint8Array<ArrayBuffer>> = {
  x86_64({ target, errnoLocation, resultBits }) {
    return code([
      ...[0x48, 0x83, 0xec, 0x08], //                                  sub rsp, 8
      ...[0x49, 0xbb, ...address(target)], //                          mov r11, target
      ...[0x31, 0xc0], //                                              xor eax, eax
      ...[0x41, 0xff, 0xd3], //                                        call r11
      ...resultBits === 64 ? [0x48, 0x83, 0xf8, 0xff] : [0x83, 0xf8, 0xff], // cmp rax | eax, -1
      ...[0x75, 0x13], //                                              jne done
      ...[0x49, 0xbb, ...address(errnoLocation)], //                   mov r11, errnoLocation
      ...[0x41, 0xff, 0xd3], //                                        call r11
      ...[0x48, 0x63, 0x00], //                                        movsxd rax, dword [rax]
      ...[0x48, 0xf7, 0xd8], //                                        neg rax
      ...[0x48, 0x83, 0xc4, 0x08], //                            done: add rsp, 8
      0xc3, //                                                         ret
    ]);
  },
  aarch64({ target, errnoLocation, resultBits }) {
    const instructions = new Uint32Array([
      0xa9bf7bfd, //                                         stp x29, x30, [sp, #-16]!
      0x58000170, //                                         ldr x16, target
      0xd63f0200, //                                         blr x16
      resultBits === 64 ? 0xb100041f : 0x3100041f, //        cmn x0 | w0, #1
      0x540000a1, //                                         b.ne done
      0x58000130, //                                         ldr x16, errnoLocation
      0xd63f0200, //                                         blr x16
      0xb9800000, //                                         ldrsw x0, [x0]
      0xcb0003e0, //                                         neg x0, x0
      0xa8c17bfd, //                                   done: ldp x29, x30, [sp], #16
      0xd65f03c0, //                                         ret
      0xd503201f, // nop, aligns the addresses
    ]);
    return code([
      ...new Uint8Array(instructions.buffer),
      ...[...address(target), ...address(errnoLocation)],
    ]);
  },
};

function code(bytes: readonly number[]): Uint8Array<ArrayBuffer> {
  const code = new Uint8Array(THUNK_SIZE);
  code.set(bytes);
  return code;
}

/** Returns `value` as 8 bytes, least significant first. */
function address(value: bigint): Uint8Array {
  return new Uint8Array(new BigUint64Array([value]).buffer);
}

/** Functions of libc by the name they get here. `name` is the name in C, if it differs. */
type Interface = Record<string, Deno.ForeignFunction>;

/** The typed functions of an opened library. */
export type Symbols<S extends Interface> = Deno.DynamicLibrary<S>["symbols"];

/**
 * Returns functions of libc. They return -errno where C returns -1, see check(). They are looked up
 * at first use, because all programs of a node share one bundle and each uses only some of them.
 */
export function libc<const S extends Interface>(interface_: S): { readonly symbols: Symbols<S> } {
  let opened: Symbols<S> | undefined;
  return {
    get symbols(): Symbols<S> {
      return opened ??= open(interface_) as Symbols<S>;
    },
  };
}

const PROT = { READ: 1, WRITE: 2, EXEC: 4 } as const;
const MAP = { PRIVATE: 0x02, ANONYMOUS: 0x20 } as const;
/** Result of a failed mmap(2): `(void *) -1`. */
const MAP_FAILED = 0xffff_ffff_ffff_ffffn;

/**
 * Looks up the functions and creates their thunks. Their memory is never both writable and
 * executable.
 */
function open(interface_: Interface): Record<string, (...args: never[]) => unknown> {
  const { symbols: c } = Deno.dlopen("libc.so.6", {
    // void *dlsym(void *handle, const char *symbol)
    dlsym: { parameters: ["pointer", "buffer"], result: "pointer" },
    // void *mmap(void *addr, size_t length, int prot, int flags, int fd, off_t offset)
    mmap: { parameters: ["pointer", "usize", "i32", "i32", "i32", "i64"], result: "pointer" },
    // int mprotect(void *addr, size_t len, int prot)
    mprotect: { parameters: ["pointer", "usize", "i32"], result: "i32" },
  });
  const addressOf = (name: string) => {
    const address = c.dlsym(null, cString(name));
    if (address === null) throw new TypeError(`Cannot call libc: it has no function "${name}"`);
    return Deno.UnsafePointer.value(address);
  };
  const functions = Object.entries(interface_);
  const size = functions.length * THUNK_SIZE;
  const memory = c.mmap(
    null,
    BigInt(size),
    PROT.READ | PROT.WRITE,
    MAP.PRIVATE | MAP.ANONYMOUS,
    -1,
    0n,
  );
  const start = Deno.UnsafePointer.value(memory);
  if (memory === null || start === MAP_FAILED) {
    throw new TypeError(`Cannot call libc: mmap of ${size} bytes failed`);
  }
  const code = new Uint8Array(Deno.UnsafePointerView.getArrayBuffer(memory, size));
  const errnoLocation = addressOf("__errno_location");
  functions.forEach(([name, type], i) => {
    const resultBits = type.result === "i64" ? 64 : 32;
    const target = addressOf(type.name ?? name);
    code.set(thunk[Deno.build.arch]({ target, errnoLocation, resultBits }), i * THUNK_SIZE);
  });
  if (c.mprotect(memory, BigInt(size), PROT.READ | PROT.EXEC) !== 0) {
    throw new TypeError("Cannot call libc: mprotect failed");
  }
  return Object.fromEntries(functions.map(([name, type], i) => {
    const entry = Deno.UnsafePointer.create<typeof type>(start + BigInt(i * THUNK_SIZE))!;
    const pointer = new Deno.UnsafeFnPointer(entry, type);
    return [name, (...args: never[]) => pointer.call(...args)];
  }));
}

/** System call numbers by architecture. */
const SYSCALLS = {
  x86_64: {
    finit_module: 313n,
    setresuid: 117n,
    setresgid: 119n,
    setgroups: 116n,
    capget: 125n,
    capset: 126n,
    seccomp: 317n,
    landlock_create_ruleset: 444n,
    landlock_add_rule: 445n,
    landlock_restrict_self: 446n,
    pidfd_open: 434n,
    pidfd_send_signal: 424n,
  },
  aarch64: {
    finit_module: 273n,
    setresuid: 147n,
    setresgid: 149n,
    setgroups: 159n,
    capget: 90n,
    capset: 91n,
    seccomp: 277n,
    landlock_create_ruleset: 444n,
    landlock_add_rule: 445n,
    landlock_restrict_self: 446n,
    pidfd_open: 434n,
    pidfd_send_signal: 424n,
  },
} as const;

/** System call numbers of this architecture, for functions that call `syscall`. */
export const SYS: Record<keyof typeof SYSCALLS["x86_64"], bigint> = SYSCALLS[Deno.build.arch];
