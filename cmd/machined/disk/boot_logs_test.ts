import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Code } from "@connectrpc/connect";
import { systemClock } from "$lib/clock/mod.ts";
import { ControllerEngine, MemoryState } from "$lib/cosi/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { LogStore } from "$lib/service/mod.ts";
import { hideUrls } from "../api/config_url.ts";
import { logsApi } from "../api/logs.ts";
import { assertRpcError, clientOf, collect } from "../api/testing.ts";
import { testVolume } from "../config/testing.ts";
import { BOOT_LOG_LIMITS, BootLogs, bootLogsController, type BootLogsDeps } from "./boot_logs.ts";
import { moveCrashRecords } from "./crash_records.ts";

/** Returns a STATE volume with a configuration. */
async function stateDirectory() {
  const state = await tempDir();
  await Deno.writeTextFile(`${state.path}/config.yaml`, "");
  return state;
}

/** Starts a boot, whose kernel has logged `messages`. */
function boot(directory: string, deps: Partial<BootLogsDeps> = {}, messages: string[] = []) {
  const logs = new LogStore();
  const records = messages.map((text, i) => new TextEncoder().encode(`6,${i},${i},-;${text}`));
  const reader = { read: () => records.shift(), ready: () => new Promise<void>(() => {}) };
  const log = logs.writer("machined");
  const kmsg = { open: () => ({ ...reader, close() {} }) };
  const bootLogs = new BootLogs({ volume: testVolume(directory), logs, kmsg, log, ...deps });
  const inventory = { system: async () => [], "k8s.io": async () => [] };
  const client = clientOf(logsApi({ logs, bootLogs, inventory, isService: () => false }));
  const read = async (id: string, tailLines = -1) =>
    (await collect(client.logs({ namespace: "system", id, tailLines }))).text;
  return { logs, log, bootLogs, read };
}

function names(directory: string): string[] {
  return [...Deno.readDirSync(directory)].map(({ name }) => name).sort();
}

Deno.test("BootLogs keeps the logs of four earlier boots, for root alone", async () => {
  await using state = await stateDirectory();
  for (let number = 1; number <= 11; number++) {
    const { log, bootLogs } = boot(state.path, {}, [`kernel ${number}`]);
    log(`first ${number}`);
    await bootLogs.save();
    log(`last ${number}`);
    await bootLogs.save();
  }
  const { bootLogs, read } = boot(state.path);
  assert.equal(await read("machined@-1"), "first 11\nlast 11\n");
  await bootLogs.save();
  assert.equal(await read("machined@-1", 1), "last 11\n");
  assert.match(await read("kernel@-4"), /^kern: +info: \[\S+\]: kernel 8\n$/);
  await assertRpcError(read("machined@-5"), Code.NotFound, /the oldest boot .* is -4$/);
  await assertRpcError(
    read("../10/machined@-1"),
    Code.NotFound,
    /available logs: kernel, machined$/,
  );
  assert.equal((await Deno.stat(`${state.path}/logs/11/machined.log`)).mode! & 0o777, 0o600);
  assert.equal((await Deno.stat(`${state.path}/logs`)).mode! & 0o777, 0o700);
});

Deno.test("BootLogs keeps the end of a long log in limited space", async () => {
  await using state = await stateDirectory();
  const { logs, bootLogs } = boot(state.path);
  for (let line = 1; line <= 40_000; line++) {
    logs.append("etcd", `${line} ${"x".repeat(90)}`);
    if (line > 20_000 && line % 700 === 0) await bootLogs.save();
  }
  for (let id = 0; id < 30; id++) logs.append(`service${id}`, "line");
  await bootLogs.close();
  const text = await boot(state.path).read("etcd@-1");
  const { fileBytes, logs: count } = BOOT_LOG_LIMITS;
  assert.ok(text.length > fileBytes && text.length <= 2 * fileBytes, `${text.length}`);
  const numbers = text.trimEnd().split("\n").map((line) => parseInt(line));
  assert.deepEqual(numbers, numbers.map((_, i) => 40_001 - numbers.length + i));
  assert.ok(names(`${state.path}/logs/1`).length <= count);
});

Deno.test("BootLogs writes nothing without a saved configuration, or after close()", async () => {
  await using state = await tempDir();
  const { log, bootLogs } = boot(state.path);
  log("early");
  await bootLogs.save();
  assert.deepEqual(names(state.path), []);
  await Deno.writeTextFile(`${state.path}/config.yaml`, "");
  await bootLogs.close();
  log("late");
  await bootLogs.save();
  assert.equal(await boot(state.path).read("machined@-1"), "early\n");
});

Deno.test("BootLogs leaves the last space of STATE free, says so once and catches up", async () => {
  await using state = await stateDirectory();
  let free = 15 * 2 ** 20;
  const { log, bootLogs } = boot(state.path, { freeBytes: async () => free });
  log("line");
  await bootLogs.save();
  await bootLogs.save();
  assert.deepEqual(names(state.path), ["config.yaml"]);
  free *= 2;
  await bootLogs.save();
  const text = await boot(state.path).read("machined@-1");
  assert.equal(text, "line\nCannot save the logs for the next boot: STATE is almost full\n");
});

Deno.test("BootLogs does not save the URL of the configuration", async () => {
  await using state = await stateDirectory();
  const url = "https://example.test/secret";
  const hide = async (bytes: Uint8Array) => hideUrls(bytes, [url]);
  await boot(state.path, { hide }, [`Command line: talos.config=${url} quiet`]).bootLogs.save();
  assert.match(await boot(state.path).read("kernel@-1"), /talos\.config=\*+ quiet\n$/);
});

Deno.test("BootLogs reads a file that a power failure has cut", async () => {
  await using state = await stateDirectory();
  await Deno.mkdir(`${state.path}/logs/1`, { recursive: true });
  await Deno.writeTextFile(`${state.path}/logs/1/etcd.log`, "whole\nhal\0\0\0");
  assert.equal(await boot(state.path).read("etcd@-1"), "whole\nhal\n");
});

Deno.test("BootLogs refuses further readers while the disk does not respond", async () => {
  await using state = await stateDirectory();
  const { bootLogs, read } = boot(state.path, { freeBytes: () => new Promise(() => {}) });
  void bootLogs.save();
  for (let i = 0; i < 64; i++) await assert.rejects(bootLogs.read("a", -1, AbortSignal.abort()));
  await assertRpcError(
    read("etcd@-1"),
    Code.Unavailable,
    /too many requests are waiting for the disk/,
  );
});

Deno.test("bootLogsController() saves new lines by itself", async () => {
  await using state = await stateDirectory();
  const { log, bootLogs } = boot(state.path);
  const engine = new ControllerEngine({ state: new MemoryState(), clock: systemClock, log() {} });
  engine.register(bootLogsController(bootLogs, 1));
  const over = new AbortController();
  const running = engine.run(over.signal);
  const path = `${state.path}/logs/1/machined.log`;
  const saved = () => existsSync(path) ? Deno.readTextFileSync(path) : "";
  for (const line of ["one", "two", "three"]) {
    log(line);
    await until(line, () => saved().endsWith(`${line}\n`));
  }
  over.abort();
  await running;
});

/** An oops and its panic, as efi-pstore has them. */
const RECORDS = {
  "dmesg-efi-160000000001001": "Oops#1 Part1\n<4>[   12.000000] Oops: 0002\n",
  "dmesg-efi-160000000002001": "Oops#1 Part2\n<6>[    1.000000] saved\n<6>[    2.000000] unsaved\n",
  "dmesg-efi-160000000001002": "Panic#2 Part1\n<4>[   12.000000] Oops: 0002\n" +
    "<0>[   12.500000] Kernel panic - not syncing: Fatal exception\n",
  "dmesg-efi-160000000003002.enc.z": "\x01\x02",
};

for (const hasState of [true, false]) {
  Deno.test(`moveCrashRecords() adds a panic to the last boot, STATE: ${hasState}`, async () => {
    await using state = await stateDirectory();
    await using pstore = await tempDir();
    for (const [name, text] of Object.entries(RECORDS)) {
      await Deno.writeTextFile(`${pstore.path}/${name}`, text);
    }
    await Deno.writeTextFile(`${pstore.path}/dmesg-erst-1`, "Panic#1 Part1\n<0>[ 1.000000] old\n");
    await Deno.utime(`${pstore.path}/dmesg-erst-1`, 1, 1);
    await boot(state.path, {}, ["saved"]).bootLogs.save();
    const next = boot(state.path, { volume: testVolume(state.path, () => hasState) });
    await moveCrashRecords(pstore.path, next);
    const text = await (hasState ? boot(state.path).read("kernel@-2") : next.read("kernel@-1"));
    assert.deepEqual(text.trimEnd().split("\n").map((line) => line.replace(/ +|\[\S+\]: /g, "")), [
      "kern:info:saved",
      "kern:info:unsaved",
      "kern:warning:Oops:0002",
      "kern:emerg:Kernelpanic-notsyncing:Fatalexception",
    ]);
    assert.deepEqual(names(pstore.path), []);
    assert.ok(next.bootLogs.hasCrashed);
  });
}
