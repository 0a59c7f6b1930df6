/**
 * Processes: waiting, signals, resource limits, execve, and reaping orphans.
 *
 * @module
 */
import { Fd } from "./fd.ts";
import {
  check,
  checkUnless,
  cString,
  environmentStrings,
  keepAlive,
  libc,
  StringVector,
  SYS,
} from "./libc.ts";

const c = libc({
  // int waitid(idtype_t idtype, id_t id, siginfo_t *infop, int options)
  waitid: { parameters: ["i32", "u32", "buffer", "i32"], result: "i32" },
  // int kill(pid_t pid, int sig)
  kill: { parameters: ["i32", "i32"], result: "i32" },
  // int prctl(int option, unsigned long arg2, unsigned long arg3, ...)
  prctl: { parameters: ["i32", "u64", "u64", "u64", "u64"], result: "i32" },
  // int syscall(SYS_pidfd_open, pid_t pid, unsigned int flags)
  pidfdOpen: { name: "syscall", parameters: ["i64", "i32", "u32"], result: "i64" },
  // int prlimit(pid_t pid, int resource, const struct rlimit *new, struct rlimit *old)
  prlimit: { name: "prlimit64", parameters: ["i32", "i32", "buffer", "buffer"], result: "i32" },
  // int execve(const char *path, char *const argv[], char *const envp[])
  execve: { parameters: ["buffer", "buffer", "buffer"], result: "i32" },
});

/** Byte offsets in siginfo_t of a child process, and constants of waitid(2). */
export const WAIT = {
  infoSize: 128,
  code: 8,
  pid: 16,
  status: 24,
  P_ALL: 0,
  P_PID: 1,
  WNOHANG: 1,
  WEXITED: 4,
  WNOWAIT: 0x01000000,
  CLD_EXITED: 1,
} as const;

/** Options of prctl(2). */
export const PR = {
  SET_DUMPABLE: 4,
  SET_KEEPCAPS: 8,
  SET_NAME: 15,
  SET_SECCOMP: 22,
  CAPBSET_READ: 23,
  CAPBSET_DROP: 24,
  SET_CHILD_SUBREAPER: 36,
  SET_NO_NEW_PRIVS: 38,
  GET_NO_NEW_PRIVS: 39,
  CAP_AMBIENT: 47,
  CAP_AMBIENT_RAISE: 2,
  CAP_AMBIENT_CLEAR_ALL: 4,
} as const;

/**
 * Exit code of a process. It is 128 + `signal` for a process that was ended by a signal, as in a
 * shell.
 */
export interface ExitStatus {
  code: number;
  /** Number of the signal that ended the process. */
  signal?: number;
}

export interface ExitedChild extends ExitStatus {
  pid: number;
}

/**
 * Returns a child process that has ended, or undefined when there is none. `pid` selects one
 * process. With `keep`, the process can be waited for again.
 */
export function findExited(
  { pid, keep = false }: { pid?: number; keep?: boolean } = {},
): ExitedChild | undefined {
  // Must be zeroed: with WNOHANG and no such process, the call succeeds without setting si_pid.
  const info = new DataView(new ArrayBuffer(WAIT.infoSize));
  const options = WAIT.WEXITED | WAIT.WNOHANG | (keep ? WAIT.WNOWAIT : 0);
  const kind = pid === undefined ? WAIT.P_ALL : WAIT.P_PID;
  const result = c.symbols.waitid(kind, pid ?? 0, info, options);
  if (checkUnless(["ECHILD"], "waitid", result) === undefined) return undefined;
  const exited = info.getInt32(WAIT.pid, true);
  if (exited === 0) return undefined;
  const status = info.getInt32(WAIT.status, true);
  if (info.getInt32(WAIT.code, true) === WAIT.CLD_EXITED) return { pid: exited, code: status };
  return { pid: exited, code: 128 + status, signal: status };
}

/** Sends a signal to a process. A negative `pid` is a process group, -1 all processes but PID 1. */
export function kill(pid: number, signal: number): void {
  check("kill", c.symbols.kill(pid, signal), String(pid));
}

/**
 * Calls prctl(2) for this thread. The result depends on `option`. @throws {SyscallError} EINVAL,
 * EPERM.
 */
export function prctl(option: keyof typeof PR, arg2 = 0, arg3 = 0): number {
  return check("prctl", c.symbols.prctl(PR[option], BigInt(arg2), BigInt(arg3), 0n, 0n), option);
}

/**
 * Returns a descriptor that becomes readable when the process ends. @throws {SyscallError} ESRCH.
 */
export function openPid(pid: number): Fd {
  const number = check(
    "pidfd_open",
    c.symbols.pidfdOpen(SYS.pidfd_open, pid, 0),
    String(pid),
  );
  return Fd.adopt(Number(number), `pid ${pid}`);
}

/** Resources of prlimit(2). */
export const RLIMIT = {
  CPU: 0,
  FSIZE: 1,
  DATA: 2,
  STACK: 3,
  CORE: 4,
  NPROC: 6,
  NOFILE: 7,
  MEMLOCK: 8,
  AS: 9,
  MSGQUEUE: 12,
} as const;

/** A resource limit. Infinity means no limit. The unit depends on the resource. */
export interface ResourceLimit {
  soft: number;
  hard: number;
}

const UNLIMITED = 0xffff_ffff_ffff_ffffn;

/**
 * Sets a limit of process `pid`, by default this one. @throws {SyscallError} EINVAL, EPERM, ESRCH.
 */
export function setLimit(resource: keyof typeof RLIMIT, limit: ResourceLimit, pid = 0): void {
  const limits = new BigUint64Array([toC(limit.soft), toC(limit.hard)]);
  check("prlimit", c.symbols.prlimit(pid, RLIMIT[resource], limits, null), resource);
}

function toC(value: number): bigint {
  return value === Infinity ? UNLIMITED : BigInt(value);
}

/**
 * Replaces this process with another program. `args` includes argv[0]. The process ID, the working
 * directory and descriptors without O_CLOEXEC stay. Call it from the main thread.
 *
 * @throws {SyscallError} ENOENT, EACCES, ENOEXEC
 */
export function execve(
  path: string,
  args: readonly string[],
  env: Readonly<Record<string, string>>,
): never {
  const argv = new StringVector(args);
  const envp = new StringVector(environmentStrings(env));
  const result = c.symbols.execve(cString(path), argv.vector, envp.vector);
  keepAlive(argv, envp);
  check("execve", result, path);
  throw new TypeError(`Cannot execve "${path}": it returned`);
}

/**
 * Reaps orphans: child processes of PID 1 that it did not start. Processes in `own` are waited for
 * elsewhere. Add a process ID to `own` before the event loop continues, or call hold() before
 * starting the process.
 */
export class Reaper {
  readonly own: Set<number>;
  #holds = 0;

  constructor(own: Set<number> = new Set()) {
    this.own = own;
  }

  /**
   * Reaps all orphans that have ended and returns their number. Call it on SIGCHLD, and again while
   * `hasEndedChild()`: a process in `own` that has ended hides others until it is waited for.
   */
  reap(): number {
    let count = 0;
    while (this.#holds === 0) {
      const child = findExited({ keep: true });
      if (child === undefined || this.own.has(child.pid)) break;
      findExited({ pid: child.pid });
      count++;
    }
    return count;
  }

  /** Returns whether a child process has ended and was not waited for yet. */
  hasEndedChild(): boolean {
    return findExited({ keep: true }) !== undefined;
  }

  /** Makes reap() do nothing until the result is disposed, while a process ID is not known yet. */
  hold(): Disposable {
    this.#holds++;
    let held = true;
    return {
      [Symbol.dispose]: () => {
        if (held) this.#holds--;
        held = false;
      },
    };
  }
}
