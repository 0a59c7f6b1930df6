// @isolated It depends on the descriptors, threads or children of its process.
import assert from "node:assert/strict";
import {
  execve,
  type ExitedChild,
  findExited,
  kill,
  openPid,
  PR,
  prctl,
  setLimit,
  WAIT,
} from "./process.ts";
import { inOwnProcess, lacksPath, layoutTest, testUnless } from "./testing.ts";

layoutTest("WAIT and PR", ["signal.h", "sys/wait.h", "sys/prctl.h"], {
  "sizeof(siginfo_t)": WAIT.infoSize,
  "offsetof(siginfo_t, si_code)": WAIT.code,
  "offsetof(siginfo_t, si_pid)": WAIT.pid,
  "offsetof(siginfo_t, si_status)": WAIT.status,
  "P_ALL": WAIT.P_ALL,
  "P_PID": WAIT.P_PID,
  "WNOHANG": WAIT.WNOHANG,
  "WEXITED": WAIT.WEXITED,
  "WNOWAIT": WAIT.WNOWAIT,
  "CLD_EXITED": WAIT.CLD_EXITED,
  ...Object.fromEntries(Object.entries(PR).map(([name, value]) => [`PR_${name}`, value])),
});

Deno.test("findExited() returns undefined without child processes", async () => {
  // Runs in a separate process, since it would otherwise find child processes of other tests.
  const found = await inOwnProcess(`import { findExited } from "$ffi/process.ts";
    const name = (found: unknown) => found === undefined ? "undefined" : JSON.stringify(found);
    console.log(JSON.stringify([name(findExited()), name(findExited({ pid: 1 }))]));`);
  assert.deepEqual(found, ["undefined", "undefined"]);
});

Deno.test("findExited() with keep leaves the process to be waited for again", async () => {
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  assert.equal(findExited({ pid: child.pid, keep: true }), undefined);
  kill(child.pid, 9);
  // The runtime cannot reap the process, because the event loop does not continue in between.
  let seen: ExitedChild | undefined;
  while (seen === undefined) seen = findExited({ pid: child.pid, keep: true });
  assert.deepEqual(seen, { pid: child.pid, code: 137, signal: 9 });
  assert.equal((await child.status).signal, "SIGKILL");
});

Deno.test("kill() throws ESRCH when there is no such process", () => {
  assert.throws(() => kill(2 ** 30, 0), { code: "ESRCH", subject: String(2 ** 30) });
});

Deno.test("prctl() reads no_new_privs and throws EINVAL for an invalid value", () => {
  assert.equal(prctl("GET_NO_NEW_PRIVS"), 0);
  assert.throws(() => prctl("CAPBSET_READ", 1000), { code: "EINVAL", subject: "CAPBSET_READ" });
});

Deno.test("openPid() opens a running process and throws ESRCH when there is none", () => {
  using fd = openPid(Deno.pid);
  assert.ok(fd.number > 2);
  assert.throws(() => openPid(2 ** 22 + 1), { code: "ESRCH", syscall: "pidfd_open" });
});

/** Returns soft and hard limit of this process from /proc. */
function coreLimit(): string[] {
  const limits = Deno.readTextFileSync("/proc/self/limits");
  return /^Max core file size +(\S+) +(\S+)/m.exec(limits)!.slice(1);
}

Deno.test("setLimit() changes the soft limit and keeps the given hard limit", () => {
  const [soft, hard] = coreLimit().map((text) => text === "unlimited" ? Infinity : Number(text));
  setLimit("CORE", { soft: 0, hard: hard! }, Deno.pid);
  assert.deepEqual(coreLimit(), ["0", hard === Infinity ? "unlimited" : String(hard)]);
  setLimit("CORE", { soft: soft!, hard: hard! });
  assert.equal(coreLimit()[0], soft === Infinity ? "unlimited" : String(soft));
});

Deno.test("setLimit() throws EINVAL for a soft limit above the hard one", () => {
  assert.throws(() => setLimit("CORE", { soft: 2, hard: 1 }), { code: "EINVAL", subject: "CORE" });
});

Deno.test("setLimit() throws ESRCH when there is no such process", () => {
  assert.throws(() => setLimit("CORE", { soft: 0, hard: 0 }, 2 ** 30), { code: "ESRCH" });
});

Deno.test("execve() passes arguments and environment, and keeps the process ID", async () => {
  const shell = `printf '{"pid":%s,"args":"%s","env":"%s"}' "$(($$ - PID))" "$*" "$GREETING"`;
  const printed = await inOwnProcess<{ args: string; env: string; pid: number }>(
    `import { execve } from "$ffi/process.ts";
     const env = { GREETING: "hé llo", PID: String(Deno.pid) };
     execve("/bin/sh", ["sh", "-c", ${JSON.stringify(shell)}, "zero", "a b", "", "c"], env);`,
  );
  assert.deepEqual(printed, { pid: 0, args: "a b  c", env: "hé llo" });
});

Deno.test("execve() throws ENOENT for a missing program", () => {
  assert.throws(() => execve("/nowhere", ["x"], {}), { code: "ENOENT", subject: "/nowhere" });
});

Deno.test("execve() throws EACCES for a file that is not executable", () => {
  assert.throws(() => execve("/etc/passwd", ["x"], {}), { code: "EACCES" });
});

// Orphans become children of a subreaper, as they otherwise do of PID 1.
const HEAD = `import { prctl } from "$ffi/process.ts"; import { Reaper } from "$ffi/process.ts";
prctl("SET_CHILD_SUBREAPER", 1);
const own = new Set<number>();
const reaper = new Reaper(own);
const sh = (script: string) => {
  const child = new Deno.Command("/bin/sh", { args: ["-c", script], stdout: "null" }).spawn();
  own.add(child.pid);
  child.status.then(() => own.delete(child.pid), () => {});
  return child.status;
};
const zombies = () => {
  let count = 0;
  for (const { name } of Deno.readDirSync("/proc")) {
    if (!/^\\d+$/.test(name)) continue;
    try {
      const fields = Deno.readTextFileSync("/proc/" + name + "/stat").replace(/.*\\) /, "").split(" ");
      if (fields[0] === "Z" && Number(fields[1]) === Deno.pid) count++;
    } catch { /* gone meanwhile */ }
  }
  return count;
};
const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
`;
const missing = lacksPath("/bin/sh");

testUnless(
  missing,
  "Reaper reaps orphans but not the children that are registered as its own",
  async () => {
    const result = await inOwnProcess<Record<string, number>>(`${HEAD}
    let reaped = 0, stolen = 0;
    Deno.addSignalListener("SIGCHLD", () => { reaped += reaper.reap(); });
    const rounds = Array.from({ length: 40 }, () =>
      sh("for i in 1 2 3 4 5; do (sleep 0.05 & sleep 0.02 &) ; done; exit 3")
        .then((status) => { if (status.code !== 3) stolen++; }, () => { stolen++; }));
    await Promise.all(rounds);
    for (let i = 0; i < 3_000 && reaped < 400; i++) { await sleep(20); reaped += reaper.reap(); }
    console.log(JSON.stringify({ reaped, stolen, zombies: zombies(), own: own.size }));
    Deno.exit(0);`);
    assert.deepEqual(result, { reaped: 400, stolen: 0, zombies: 0, own: 0 });
  },
);

testUnless(missing, "Reaper reaps nothing during hold()", async () => {
  const result = await inOwnProcess(`${HEAD}
    await sh("(exit 0 &)");
    while (zombies() === 0) await sleep(10);
    const hold = reaper.hold();
    const held = reaper.reap();
    hold[Symbol.dispose](); hold[Symbol.dispose]();
    console.log(JSON.stringify({ held, free: reaper.reap(), again: reaper.reap() }));`);
  assert.deepEqual(result, { held: 0, free: 1, again: 0 });
});
