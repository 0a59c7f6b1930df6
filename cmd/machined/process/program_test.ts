// @isolated It depends on the descriptors, threads or children of its process.
import assert from "node:assert/strict";
import { basename } from "node:path";
import { openBlockFile, probe } from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import type { ProcessStatus } from "$lib/service/mod.ts";
import { attachLoop } from "$ffi/block_device.ts";
import { FdPoller } from "$ffi/poller.ts";
import { formatXfs } from "../disk/partitions.ts";
import { programLauncher, type ProgramSpec, runProgram } from "./program.ts";

const NEVER = new AbortController().signal;
const asRoot = { ignore: Deno.build.os !== "linux" || Deno.uid() !== 0 };
const mkfs = await exists("/sbin/mkfs.xfs");

function testHost() {
  const poller = new FdPoller();
  const workerUrl = new URL("../../../ffi/launcher_main.ts", import.meta.url);
  const launcher = programLauncher({ workerUrl, poller });
  return {
    launcher,
    run: (spec: ProgramSpec, signal = NEVER) => runProgram(launcher, spec, signal),
    [Symbol.asyncDispose]: () => poller[Symbol.asyncDispose](),
  };
}

Deno.test(
  "runProgram() reports the exit status and the last output of a failed program",
  asRoot,
  async () => {
    await using host = testHost();
    await host.run({ path: "/bin/true", args: [] });
    await assert.rejects(
      host.run({ path: "/bin/sh", args: ["-c", "echo trying; echo no such disk >&2; exit 3"] }),
      /^Error: \/bin\/sh exited with code 3: .*no such disk/,
    );
  },
);

Deno.test("runProgram() runs the program with all privileges", asRoot, async () => {
  await using host = testHost();
  const status = await Deno.readTextFile("/proc/self/status");
  const ours = /^CapBnd:.*$/m.exec(status)?.[0] ?? "";
  const script = 'test "$(grep ^CapBnd: /proc/self/status)" = "$1" && ' +
    "grep -q '^NoNewPrivs:.0' /proc/self/status";
  await host.run({ path: "/bin/sh", args: ["-c", script, "sh", ours] });
});

Deno.test("runProgram() kills a running program when the time limit ends", asRoot, async () => {
  await using host = testHost();
  const limit = new AbortController();
  const exit = Promise.withResolvers<ProcessStatus>();
  const launcher = {
    async launch(spec: ProgramSpec) {
      const child = await host.launcher.launch(spec);
      exit.resolve(child.status);
      setTimeout(() => limit.abort(new Error("too late")));
      return child;
    },
  };
  const running = runProgram(launcher, { path: "/bin/sleep", args: ["60"] }, limit.signal);
  await assert.rejects(running, /^Error: too late$/);
  assert.equal((await exit.promise).signal, "SIGKILL");
});

Deno.test("runProgram() kills a program whose time limit ended during its launch", async () => {
  const limit = new AbortController();
  const exit = Promise.withResolvers<ProcessStatus>();
  const launcher = {
    launch() {
      limit.abort();
      const kill = (signal: string) => exit.resolve({ code: 0, signal });
      return Promise.resolve({ pid: 1, status: exit.promise, kill });
    },
  };
  await assert.rejects(runProgram(launcher, { path: "/bin/sleep", args: [] }, limit.signal));
  assert.deepEqual(await exit.promise, { code: 0, signal: "SIGKILL" });
});

Deno.test(
  "formatXfs() labels an empty device, refuses one with data, and repeats an interrupted format",
  {
    ignore: asRoot.ignore || !mkfs,
  },
  async () => {
    await using host = testHost();
    const path = await Deno.makeTempFile();
    const sizeBytes = 400 << 20;
    await Deno.truncate(path, sizeBytes);
    {
      using loop = attachLoop(path, { autoclear: true });
      const device = { name: basename(loop.path), readOnly: false, sizeBytes, blank: true };
      const format = formatXfs(host.launcher);
      await format(device, "EPHEMERAL", NEVER);
      await using blockFile = await openBlockFile(loop.path, { sizeBytes });
      assert.deepEqual(await probe(blockFile), { blank: false, xfsLabel: "EPHEMERAL" });
      await assert.rejects(
        format(device, "EPHEMERAL", NEVER),
        /mkfs\.xfs exited with code 1: .*filesystem/,
      );
      const { unfinished } = await probe(blockFile);
      assert.deepEqual(unfinished, { work: "format", label: "EPHEMERAL" });
      await format({ ...device, unfinished: unfinished! }, "EPHEMERAL", NEVER);
      assert.deepEqual(await probe(blockFile), { blank: false, xfsLabel: "EPHEMERAL" });
    }
    await Deno.remove(path);
  },
);
