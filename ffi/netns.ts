/**
 * Sockets in the network namespace of another process; see setns(2).
 *
 * @module
 */
import { Fd } from "./fd.ts";
import { check, libc } from "./libc.ts";

const c = libc({
  // int setns(int fd, int nstype)
  setns: { parameters: ["i32", "i32"], result: "i32" },
});

const CLONE_NEWNET = 0x40000000;

/**
 * Calls `open` with this thread in the network namespace at `path`, such as /proc/7/ns/net. A
 * socket stays in the namespace in which it was opened. `open` must be synchronous and start no
 * thread or process, so that nothing else of this program sees the namespace.
 *
 * @throws {SyscallError} ENOENT, EPERM, or EINVAL if `path` is not a network namespace
 */
export function inNetworkNamespace<T>(path: string, open: () => T): T {
  using own = Fd.open("/proc/thread-self/ns/net");
  using other = Fd.open(path);
  // Fails without the right to return, while the thread is still at home.
  check("setns", c.symbols.setns(own.number, CLONE_NEWNET), own.subject);
  check("setns", c.symbols.setns(other.number, CLONE_NEWNET), path);
  try {
    return open();
  } finally {
    check("setns", c.symbols.setns(own.number, CLONE_NEWNET), own.subject);
  }
}
