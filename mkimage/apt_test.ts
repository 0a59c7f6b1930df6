import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { aptGet, lockHolder } from "./setup.ts";
import { isOnPath } from "./tools.ts";

const missing = (await Promise.all(
  ["apt-get", "python3"].map(async (name) => await isOnPath(name) ? [] : [name]),
)).flat();

Deno.test({
  name: "aptGet() waits while another process holds the lock, and names that process" +
    (missing.length === 0 ? "" : ` (needs ${missing.join(" and ")})`),
  ignore: missing.length > 0,
  async fn() {
    await using scratch = await tempDir();
    const lock = join(scratch.path, "lists", "lock");
    await Deno.mkdir(join(scratch.path, "lists", "partial"), { recursive: true });
    // apt uses POSIX locks, which Deno does not have.
    const script =
      "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); " +
      "print('held', flush=True); sys.stdin.read()";
    const holder = new Deno.Command("python3", {
      args: ["-c", script, lock],
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    const reader = holder.stdout.getReader();
    // The line feed may come in a second chunk.
    assert.match(new TextDecoder().decode((await reader.read()).value), /^held/);

    const output: string[] = [];
    let released = false;
    const update = aptGet(["update"], {
      say(line) {
        output.push(line);
        setTimeout(async () => {
          released = true;
          await holder.stdin.close();
        }, 100);
      },
      options: [
        ...["-o", "APT::Sandbox::User=root", "-o", `Dir::State::lists=${scratch.path}/lists`],
        ...["-o", "Dir::Etc::sourcelist=/dev/null", "-o", "Dir::Etc::sourceparts=/dev/null"],
        ...["-o", `Dir::Cache=${scratch.path}`],
      ],
      retryMs: 50,
    });
    await update;
    assert.equal(released, true);
    const text = `waiting for process ${holder.pid} (python3), which holds the package lock`;
    assert.deepEqual(output.map((line) => line.replace(/ \(\d+ s\)$/, "")), [text]);
    await reader.cancel();
    await holder.status;
  },
});

for (
  const [stderr, want] of [
    [
      "E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 812 (unattended-upgr)\n" +
      "E: Unable to acquire the dpkg frontend lock (/var/lib/dpkg/lock-frontend), is another process using it?",
      "process 812 (unattended-upgr)",
    ],
    [
      "E: Could not get lock /var/lib/apt/lists/lock - open (11: Resource temporarily unavailable)\n" +
      "E: Unable to lock directory /var/lib/apt/lists/",
      "another package manager",
    ],
    [
      "E: Could not open lock file /var/lib/dpkg/lock-frontend - open (13: Permission denied)\n" +
      "E: Unable to acquire the dpkg frontend lock (/var/lib/dpkg/lock-frontend), are you root?",
    ],
    ["E: Unable to locate package sbsigntol"],
  ] as const
) {
  Deno.test(`lockHolder() is ${want} for "${stderr.split("\n")[0]}"`, () => {
    assert.equal(lockHolder(stderr), want);
  });
}
