import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  CPUInfoSchema,
  CPUStatSchema,
  LoadAvgSchema,
  MemInfoSchema,
  ProcessInfoSchema,
  SystemStatSchema,
} from "$proto/machine/machine_pb.ts";
import {
  ansi,
  type DashboardState,
  type Extent,
  gauge,
  graph,
  keysIn,
  layout,
  plain,
  press,
  processRows,
  span,
} from "./layout.ts";
import {
  busyProcesses,
  NO_HISTORY,
  type NodeHistory,
  ratesOf,
  type Sample,
  withSample,
} from "./sample.ts";

const BOOT = 1_767_322_800;

/** Returns a sample after `seconds` with one CPU that was 25 % busy, half of it by process 1. */
function sample(seconds: number): Sample {
  const stat = { user: seconds / 4, idle: seconds * 3 / 4 };
  return {
    atMs: seconds * 1_000,
    tag: "v0.1.0",
    hostname: "cp-1",
    cpus: [create(CPUInfoSchema, { modelName: "Nehalem", cpuMhz: 2_000 })],
    system: create(SystemStatSchema, {
      bootTime: BigInt(BOOT),
      processRunning: 2n,
      contextSwitches: 99n,
      cpuTotal: create(CPUStatSchema, stat),
    }),
    load: create(LoadAvgSchema, { load1: 0.25, load5: 0.5, load15: 0.75 }),
    memory: create(MemInfoSchema, { memtotal: 4_000_000n, memavailable: 1_000_000n }),
    network: { inBytes: seconds * 1_000_000, outBytes: seconds * 2_000 },
    disk: { inBytes: 0, outBytes: seconds * 512 },
    processes: [
      create(ProcessInfoSchema, {
        pid: 7,
        state: "S",
        threads: 1,
        command: "kthreadd",
        residentMemory: 5_000_000n,
      }),
      create(ProcessInfoSchema, {
        pid: 1,
        state: "R",
        threads: 12,
        cpuTime: seconds / 8,
        command: "deno",
        virtualMemory: 1_500_000_000n,
        residentMemory: 83_000_000n,
        executable: "/usr/bin/deno",
        args: "deno run machined",
      }),
    ],
  };
}

function history(...seconds: number[]): NodeHistory {
  return seconds.map(sample).reduce(withSample, NO_HISTORY);
}

function state(...histories: NodeHistory[]): DashboardState {
  return {
    nodes: histories.map((one, i) => ({ name: `10.0.0.${i + 1}`, history: one })),
    view: { node: 0, offset: 0 },
    nowMs: (BOOT + 3_723) * 1_000,
  };
}

function shown(what: DashboardState, columns: number, rows: number): string[] {
  return layout(what, { columns, rows }).map((line) => plain(line).trimEnd());
}

Deno.test("layout() shows tabs, summary, graphs and processes", () => {
  const lines = shown(state(history(0, 4, 8), NO_HISTORY), 80, 26);
  assert.deepEqual(lines, [
    "  10.0.0.1   10.0.0.2",
    "─".repeat(80),
    " HOST      cp-1 v0.1.0                   CPU       [||      ] 25.0%",
    " UPTIME    1h2m3s                        MEMORY    [||||||  ] 3.1 GB of 4.1 GB",
    " CPU       1 × Nehalem @ 2000 MHz        LOAD      0.25  0.50  0.75",
    " PROCESSES 2, 2 running                  SWITCHES  99",
    "─".repeat(80),
    " CPU 25.0%                               MEMORY 75.0%",
    "",
    "                                                                             ██",
    "                                                                             ██",
    "                                     ██                                      ██",
    " NETWORK in 1.0 MB/s out 2.0 kB/s        DISK read 0 B/s written 512 B/s",
    ...Array(4).fill(`${"██".padStart(39)}${"██".padStart(40)}`),
    "     PID S  THR   CPU%     VIRT      RES     TIME+  COMMAND",
    "       1 R   12   12.5   1.5 GB    83 MB      1.00  /usr/bin/deno run machined",
    "       7 S    1    0.0      0 B   5.0 MB      0.00  kthreadd",
    ...Array(5).fill(""),
    " ←/→ node   ↑/↓ scroll   ^F/^B page   q quit",
  ]);
});

for (
  const [columns, rows] of [[1, 1], [20, 5], [80, 24], [81, 22], [200, 60], [40, 100]] as const
) {
  Deno.test(`layout() fills exactly ${columns} × ${rows} characters`, () => {
    for (const what of [state(), state(NO_HISTORY), state(history(0, 1), NO_HISTORY)]) {
      const lines = layout(what, { columns, rows });
      assert.equal(lines.length, rows);
      for (const line of lines) assert.equal([...plain(line)].length, columns);
    }
  });
}

Deno.test("layout() shows why a node does not respond, and keeps its last data", () => {
  const lines = shown(state(withSample(history(0, 4), "connection refused")), 80, 24);
  assert.match(lines[3] ?? "", /^ FAULT {5}connection refused/);
  assert.match(lines[2] ?? "", /^ HOST {6}cp-1/);
  const never = shown(state(withSample(NO_HISTORY, "connection refused")), 80, 24);
  assert.match(never[2] ?? "", /^ FAULT {5}connection refused/);
});

Deno.test("layout() keeps the header of the process table in its row when the first response arrives", () => {
  const head = (history: NodeHistory): number =>
    shown(state(history), 80, 30).findIndex((line) => line.includes("COMMAND"));
  assert.equal(head(NO_HISTORY), head(history(0, 1)));
});

Deno.test("span() replaces control characters", () => {
  assert.equal(span("a\x1b[2Jb\x9b").text, "a�[2Jb�");
});

Deno.test("ansi() returns escape codes, but none for colors if colors are disabled", () => {
  const line = [span("a"), span("b", "bold"), span("c", "bad")];
  assert.equal(ansi(line, true), "a\x1b[1mb\x1b[0m\x1b[31mc\x1b[0m");
  assert.equal(ansi(line, false), "a\x1b[1mb\x1b[0mc");
});

Deno.test("ratesOf() returns usage ratios and bytes per second, or zero if data is missing", () => {
  assert.deepEqual(ratesOf(sample(0), sample(2)), {
    cpu: 0.25,
    memory: 0.75,
    received: 1_000_000,
    sent: 2_000,
    read: 0,
    written: 512,
  });
  assert.deepEqual(ratesOf({ atMs: 0 }, { atMs: 0 }), {
    cpu: 0,
    memory: 0,
    received: 0,
    sent: 0,
    read: 0,
    written: 0,
  });
  // Counters restart at zero after a reboot.
  assert.equal(ratesOf(sample(9), { ...sample(1), atMs: 10_000 }).received, 0);
});

Deno.test("busyProcesses() sorts by CPU usage, then by memory", () => {
  // Process 7 has less memory than process 1, but uses more CPU.
  const processes = (sample(4).processes ?? [])
    .map((process) => process.pid === 7 ? { ...process, cpuTime: 3 } : process);
  const pids = (before: Sample | undefined): number[] =>
    busyProcesses(before, { ...sample(4), processes }).map(({ process }) => process.pid);
  assert.deepEqual(pids(sample(0)), [7, 1]);
  assert.deepEqual(pids(undefined), [1, 7]);
});

Deno.test("graph() draws in steps of 1/8 line, with the newest value on the right", () => {
  const rows = graph([0, 0.25, 0.5, 1], { width: 6, height: 2, max: 1 });
  assert.deepEqual(rows.map(plain), ["     █", "   ▄██"]);
  assert.deepEqual(graph([1, 2], { width: 1, height: 1 }).map(plain), ["█"]);
  assert.deepEqual(graph([], { width: 3, height: 1 }).map(plain), ["   "]);
});

Deno.test("gauge() shows the ratio and changes color when it is high", () => {
  assert.equal(plain(gauge(0.5, 12)), "[|||||     ]");
  assert.equal(plain(gauge(7, 12)), "[||||||||||]");
  assert.deepEqual([0.5, 0.7, 0.95].map((s) => gauge(s, 12)[1]?.style), ["good", "warn", "bad"]);
});

const EXTENT: Extent = { nodes: 3, processes: 25, page: 10 };
for (
  const [keys, node, offset] of [
    ["l", 1, 0],
    ["h", 2, 0],
    ["\x1b[C\x1b[C", 2, 0],
    ["\x1bOD", 2, 0],
    ["jjk", 0, 1],
    ["k", 0, 0],
    ["\x04", 0, 5],
    ["\x06\x06\x06", 0, 15],
    ["\x06\x15", 0, 5],
    ["\x06\x02\x02", 0, 0],
    ["jjl", 1, 0],
    ["x?\x1b[99;1~", 0, 0],
  ] as const
) {
  Deno.test(`press() after ${JSON.stringify(keys)} is at node ${node}, process ${offset}`, () => {
    const view = keysIn(keys).reduce((at, key) => press(at, key, EXTENT)!, { node: 0, offset: 0 });
    assert.deepEqual(view, { node, offset });
  });
}

Deno.test("press() quits on q and Ctrl-C, and works without nodes", () => {
  const view = { node: 0, offset: 0 };
  assert.equal(press(view, "q", EXTENT), undefined);
  assert.equal(press(view, "\x03", EXTENT), undefined);
  assert.deepEqual(press(view, "l", { nodes: 0, processes: 0, page: 0 }), view);
});

Deno.test("processRows() returns the number of rows that the other panels leave free", () => {
  assert.equal(processRows({ columns: 80, rows: 26 }), 7);
  assert.equal(processRows({ columns: 80, rows: 21 }), 12);
  assert.equal(processRows({ columns: 80, rows: 3 }), 0);
});
