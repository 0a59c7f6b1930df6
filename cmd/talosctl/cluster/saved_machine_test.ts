import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { incoming, monitorCommand, pauseReason, saveMachine } from "./saved_machine.ts";
import { copyDisks, resumeMachine } from "../testing/saved_machine.ts";

/** A boot sector that counts in memory forever: `1: incl 0x500; jmp 1b`. */
const COUNTER = [0x66, 0xff, 0x06, 0x00, 0x05, 0xeb, 0xf9];

const ignore = lacksProgram("qemu-system-x86_64", "qemu-img", "zstd") !== undefined;

function startQemu(directory: string, disk: string, more: readonly string[] = []) {
  const monitor = join(directory, "monitor.sock");
  const process = new Deno.Command("qemu-system-x86_64", {
    args: [
      ...["-nodefaults", "-no-user-config", "-display", "none", "-accel", "tcg", "-m", "16"],
      ...["-drive", `file=${disk},format=raw,if=ide`, "-qmp", `unix:${monitor},server=on,wait=off`],
      ...more,
    ],
    stdin: "null",
  }).spawn();
  return {
    monitor,
    async count(): Promise<number> {
      const line = { "command-line": "xp /1wd 0x500" };
      const text = await monitorCommand(monitor, "human-monitor-command", line) as string;
      return Number(text.split(":")[1]);
    },
    async [Symbol.asyncDispose]() {
      process.kill("SIGKILL");
      await process.status;
    },
  };
}

Deno.test({
  name: "saveMachine() saves memory and disks, from which copies of the machine continue",
  ignore,
  async fn() {
    await using directory = await tempDir("saved machine's ");
    const saved = join(directory.path, "saved");
    const disk = join(directory.path, "disk.raw");
    const sector = new Uint8Array(1 << 20);
    sector.set(COUNTER);
    sector.set([0x55, 0xaa], 510);
    await Deno.writeFile(disk, sector);
    let count = 0;
    {
      await using first = startQemu(directory.path, disk);
      while (!(await first.count().catch(() => 0) > 0)) {
        await new Promise((resolve) => setTimeout(resolve, 20));
      }
      await saveMachine({ monitor: first.monitor, disks: [disk], directory: saved });
      count = await first.count();
      await monitorCommand(first.monitor, "cont");
      while (await first.count() === count);
    }
    for (const name of ["a", "b"]) {
      const copy = join(directory.path, `${name}.raw`);
      await copyDisks(saved, [copy]);
      assert.deepEqual(await Deno.readFile(copy), sector);
      // The program is no longer on the disk, so only the saved memory can continue to count.
      await Deno.writeFile(copy, new Uint8Array(1 << 20));
      await Deno.remove(join(directory.path, "monitor.sock"));
      await using machine = startQemu(directory.path, copy, incoming(saved));
      await resumeMachine(machine.monitor);
      const state = await monitorCommand(machine.monitor, "query-status") as { status: string };
      assert.equal(state.status, "running");
      const restored = await machine.count();
      assert.ok(restored >= count);
      for (let tries = 0; await machine.count() === restored; tries++) {
        assert.ok(tries < 1_000, "the restored machine does not count");
        await new Promise((resolve) => setTimeout(resolve, 20));
      }
    }
  },
});

Deno.test({
  name: "saveMachine() leaves no files when a disk cannot be copied",
  ignore,
  async fn() {
    const directory = await Deno.makeTempDir({ prefix: "saved-machine-" });
    const disk = join(directory, "disk.raw");
    await Deno.writeFile(disk, new Uint8Array(1 << 20));
    {
      await using machine = startQemu(directory, disk);
      while (!await machine.count().then(() => true, () => false)) {
        await new Promise((resolve) => setTimeout(resolve, 20));
      }
      const disks = [join(directory, "missing.raw")];
      const place = { monitor: machine.monitor, disks, directory: join(directory, "saved") };
      await assert.rejects(saveMachine(place), /Cannot copy the disk/);
    }
    const names = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name);
    assert.deepEqual(names.filter((name) => name.startsWith("saved")), []);
    await Deno.remove(directory, { recursive: true });
  },
});

Deno.test("pauseReason() recognizes a machine that QEMU has paused because the host's disk is full", async () => {
  const directory = await Deno.makeTempDir();
  const path = join(directory, "monitor.sock");
  let status = "running";
  using listener = Deno.listen({ transport: "unix", path });
  const served = (async () => {
    for await (const connection of listener) {
      const send = (value: unknown) =>
        connection.write(new TextEncoder().encode(`${JSON.stringify(value)}\n`));
      await send({ QMP: {} });
      for await (const _request of connection.readable) await send({ return: { status } });
    }
  })();
  try {
    assert.equal(await pauseReason(path, "start"), undefined);
    status = "io-error";
    assert.match(
      await pauseReason(path, "start") ?? "",
      /^the host's disk is full; free some space/,
    );
    assert.equal(await pauseReason(join(directory, "none.sock"), "start"), undefined);
  } finally {
    listener.close();
    await served.catch(() => {});
    await Deno.remove(directory, { recursive: true });
  }
});
