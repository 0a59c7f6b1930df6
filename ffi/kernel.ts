/**
 * System-wide kernel state: parameters, modules, host name, and reboot.
 *
 * @module
 */
import { Fd, O } from "./fd.ts";
import { check, cString, isSyscallError, keepAlive, libc, SYS } from "./libc.ts";

/**
 * Returns the path of a kernel parameter. As in sysctl(8), the first dot or slash decides which of
 * them separates the parts: "net.ipv4.conf.eth0/1.rp_filter" equals
 * "net/ipv4/conf/eth0.1/rp_filter".
 */
export function sysctlPath(name: string, root = "/proc/sys"): string {
  const isDotted = /[./]/.exec(name)?.[0] === ".";
  const parts = isDotted
    ? name.split(".").map((part) => part.replaceAll("/", "."))
    : name.split("/");
  if (parts.some((part) => part === "" || part === "." || part === "..")) {
    throw new TypeError(`Cannot find kernel parameter "${name}": invalid name`);
  }
  return `${root}/${parts.join("/")}`;
}

/** Returns a short kernel parameter, or undefined if it does not exist. @throws {SyscallError} */
export function readSysctl(name: string): string | undefined {
  return readKernelFile(sysctlPath(name));
}

/**
 * Returns the content of a short file in /proc or /sys, or undefined if it does not exist. Deno
 * itself refuses to read these files in a process that has revoked any of its permissions.
 *
 * @throws {SyscallError}
 */
export function readKernelFile(path: string): string | undefined {
  try {
    using file = Fd.open(path);
    const bytes = new Uint8Array(256);
    return new TextDecoder().decode(bytes.subarray(0, file.read(bytes))).trim();
  } catch (error) {
    if (isSyscallError(error, "ENOENT")) return undefined;
    throw error;
  }
}

/** Sets a kernel parameter. @throws {SyscallError} ENOENT, EPERM, EINVAL for an invalid value. */
export function writeSysctl(name: string, value: string): void {
  using file = Fd.open(sysctlPath(name), O.WRONLY);
  // The kernel takes each write as a complete value.
  file.write(new TextEncoder().encode(`${value}\n`));
}

const c = libc({
  // int syscall(SYS_finit_module, int fd, const char *param_values, int flags)
  finitModule: {
    name: "syscall",
    parameters: ["i64", "i32", "buffer", "i32"],
    result: "i64",
    nonblocking: true,
  },
  // int sethostname(const char *name, size_t len)
  sethostname: { parameters: ["buffer", "usize"], result: "i32" },
  // int setdomainname(const char *name, size_t len)
  setdomainname: { parameters: ["buffer", "usize"], result: "i32" },
  // int reboot(int cmd)
  reboot: { parameters: ["u32"], result: "i32" },
});

/** The flag of finit_module(2) that lets the kernel unpack a module. */
const MODULE_INIT_COMPRESSED_FILE = 4;

/**
 * Loads a kernel module with `params` as for modprobe(8). The modules it depends on must be loaded
 * first. Returns false when a module with this name is already loaded. Waits on another thread,
 * because a driver can take minutes to start its devices.
 *
 * @throws {SyscallError} ENOENT for a missing file or symbol, ENODEV, EKEYREJECTED for a missing
 * signature, EPERM when module loading is disabled
 */
export async function loadModule(path: string, params = ""): Promise<boolean> {
  using file = Fd.open(path);
  try {
    const text = cString(params);
    const flags = path.endsWith(".xz") ? MODULE_INIT_COMPRESSED_FILE : 0;
    const result = await c.symbols.finitModule(SYS.finit_module, file.number, text, flags);
    keepAlive(text);
    check("finit_module", result, path);
    return true;
  } catch (error) {
    if (isSyscallError(error, "EEXIST")) return false;
    throw error;
  }
}

/** Sets the host name. @throws {SyscallError} EINVAL for more than 64 bytes, EPERM. */
export function setHostname(name: string): void {
  const bytes = new TextEncoder().encode(name);
  check("sethostname", c.symbols.sethostname(bytes, BigInt(bytes.length)), name);
}

/** Sets the domain name. @throws {SyscallError} EINVAL for more than 64 bytes, EPERM. */
export function setDomainName(name: string): void {
  const bytes = new TextEncoder().encode(name);
  check("setdomainname", c.symbols.setdomainname(bytes, BigInt(bytes.length)), name);
}

/** Commands of reboot(2). */
export const REBOOT = {
  RESTART: 0x01234567,
  HALT: 0xcdef0123,
  POWER_OFF: 0x4321fedc,
  CAD_ON: 0x89abcdef,
  CAD_OFF: 0,
  KEXEC: 0x45584543,
} as const;

/**
 * Runs a command of reboot(2) at once, without syncing, unmounting or stopping anything. Only
 * CAD_ON and CAD_OFF return. After CAD_OFF, Ctrl-Alt-Del sends SIGINT to PID 1 instead of
 * restarting the machine.
 *
 * @throws {SyscallError} EPERM without CAP_SYS_BOOT, EINVAL for an unknown command
 */
export function reboot(command: keyof typeof REBOOT): void {
  check("reboot", c.symbols.reboot(REBOOT[command]), command);
}
