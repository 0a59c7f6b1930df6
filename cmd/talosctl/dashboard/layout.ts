/** The lines of the dashboard. */
import { formatDuration } from "$lib/cli/mod.ts";
import { commandLine, humanBytes } from "../output/format.ts";
import type { BusyProcess, NodeHistory, Rates, Sample } from "./sample.ts";
import { printable } from "$lib/text/mod.ts";

export type Style = "plain" | "bold" | "dim" | "selected" | "good" | "warn" | "bad";

/** Text in one style. */
export interface Span {
  readonly text: string;
  readonly style: Style;
}

export type Line = readonly Span[];

const CODES: Readonly<Record<Style, string>> = {
  plain: "",
  bold: "\x1b[1m",
  dim: "\x1b[2m",
  selected: "\x1b[7m",
  good: "\x1b[32m",
  warn: "\x1b[33m",
  bad: "\x1b[31m",
};
const RESET = "\x1b[0m";

/** Replaces control characters, as the text may come from a node. */
export function span(text: string, style: Style = "plain"): Span {
  return { text: printable(text), style };
}

/** Cuts or pads a line to `width` characters. */
export function fitLine(line: Line, width: number): Line {
  const fitted: Span[] = [];
  let left = width;
  for (const { text, style } of line) {
    if (left === 0) break;
    const letters = [...text].slice(0, left);
    fitted.push({ text: letters.join(""), style });
    left -= letters.length;
  }
  return left > 0 ? [...fitted, span(" ".repeat(left))] : fitted;
}

/** Puts blocks of lines side by side. */
export function beside(
  columns: readonly { readonly lines: readonly Line[]; readonly width: number }[],
): Line[] {
  const rows = Math.max(0, ...columns.map(({ lines }) => lines.length));
  return Array.from(
    { length: rows },
    (_, row) => columns.flatMap(({ lines, width }) => fitLine(lines[row] ?? [], width)),
  );
}

const COLORS: readonly Style[] = ["good", "warn", "bad"];

/** Converts a line to text with ANSI escape codes. */
export function ansi(line: Line, hasColors: boolean): string {
  return line.map(({ text, style }) =>
    style === "plain" || !hasColors && COLORS.includes(style)
      ? text
      : `${CODES[style]}${text}${RESET}`
  ).join("");
}

export function plain(line: Line): string {
  return line.map(({ text }) => text).join("");
}

/** Screen size in characters. */
export interface Size {
  readonly columns: number;
  readonly rows: number;
}

export interface DashboardState {
  readonly nodes: readonly { readonly name: string; readonly history: NodeHistory }[];
  readonly view: View;
  readonly nowMs: number;
}

/** Rows of a graph, including its title. */
const GRAPH_ROWS = 5;
/** Minimum screen height for graphs. */
const ROWS_FOR_GRAPHS = 22;
const SUMMARY_ROWS = 4;

/** Returns how many processes fit on the screen. */
export function processRows({ rows }: Size): number {
  const graphs = rows >= ROWS_FOR_GRAPHS ? 2 * GRAPH_ROWS : 0;
  // Tabs, two rulers, the table header and the key bindings.
  return Math.max(0, rows - SUMMARY_ROWS - graphs - 5);
}

/** Returns all lines of the screen, filled to its size. */
export function layout(state: DashboardState, size: Size): Line[] {
  const { columns, rows } = size;
  const { nodes, view } = state;
  const shown = nodes[view.node]?.history;
  const rule: Line = [span("─".repeat(columns), "dim")];
  const lines: Line[] = [tabs(state), rule];
  if (shown) {
    const properties = summary(shown, state.nowMs, columns);
    // Always use all rows, so that the rest does not move when the first response arrives.
    lines.push(...Array.from({ length: SUMMARY_ROWS }, (_, row) => properties[row] ?? []), rule);
    if (rows >= ROWS_FOR_GRAPHS) lines.push(...graphs(shown.rates, columns));
    lines.push(...processTable(shown.processes, view.offset, processRows(size)));
  }
  const filled = Array.from({ length: rows - 1 }, (_, row) => fitLine(lines[row] ?? [], columns));
  return [...filled, fitLine(KEYS, columns)];
}

const KEYS: Line = [
  span(" ←/→ node   ↑/↓ scroll   ^F/^B page   q quit", "dim"),
];

function tabs({ nodes, view }: DashboardState): Line {
  return nodes.flatMap(({ name, history }, index) => {
    const style = index === view.node ? "selected" : history.fault ? "bad" : "plain";
    return [span(" "), span(` ${name} `, style)];
  });
}

function graphs(rates: readonly Rates[], columns: number): Line[] {
  const width = Math.floor(columns / 2);
  const right = columns - width;
  const percent = (share: number): string => `${(share * 100).toFixed(1)}%`;
  const speed = (bytes: number): string => `${humanBytes(Math.round(bytes))}/s`;
  const now = rates.at(-1);
  const chart = (title: string, values: number[], across: number, max?: number): Line[] => [
    [span(` ${title}`, "bold")],
    ...graph(values, {
      width: across - 2,
      height: GRAPH_ROWS - 1,
      ...(max === undefined ? {} : { max }),
    }).map((line) => [span(" "), ...line]),
  ];
  const cpu = chart(`CPU ${percent(now?.cpu ?? 0)}`, rates.map((r) => r.cpu), width, 1);
  const memory = chart(`MEMORY ${percent(now?.memory ?? 0)}`, rates.map((r) => r.memory), right, 1);
  const network = chart(
    `NETWORK in ${speed(now?.received ?? 0)} out ${speed(now?.sent ?? 0)}`,
    rates.map((r) => r.received + r.sent),
    width,
  );
  const disk = chart(
    `DISK read ${speed(now?.read ?? 0)} written ${speed(now?.written ?? 0)}`,
    rates.map((r) => r.read + r.written),
    right,
  );
  return [
    ...beside([{ lines: cpu, width }, { lines: memory, width: right }]),
    ...beside([{ lines: network, width }, { lines: disk, width: right }]),
  ];
}

function processTable(processes: readonly BusyProcess[], offset: number, rows: number): Line[] {
  const head = row("PID", "S", "THR", "CPU%", "VIRT", "RES", "TIME+", "COMMAND");
  const body = processes.slice(offset, offset + rows).map(({ process, cpu }) =>
    row(
      String(process.pid),
      process.state,
      String(process.threads),
      (cpu * 100).toFixed(1),
      humanBytes(process.virtualMemory),
      humanBytes(process.residentMemory),
      process.cpuTime.toFixed(2),
      commandLine(process),
    )
  );
  return [[span(head, "bold")], ...body.map((text) => [span(text)])];
}

function row(...[pid = "", state = "", ...rest]: string[]): string {
  const [threads = "", cpu = "", virtual = "", resident = "", time = "", command = ""] = rest;
  const numbers = [threads.padStart(4), cpu.padStart(6), virtual.padStart(8), resident.padStart(8)];
  return ` ${pid.padStart(7)} ${state} ${numbers.join(" ")} ${time.padStart(9)}  ${command}`;
}

const LABEL = 10;

/** Returns four lines about a node: properties on the left, load on the right. */
export function summary(history: NodeHistory, nowMs: number, columns: number): Line[] {
  const { last, fault } = history;
  const width = Math.floor(columns / 2);
  return beside([
    { lines: identity(last, fault, nowMs), width },
    { lines: last ? load(last, history, columns - width) : [], width: columns - width },
  ]);
}

function identity(last: Sample | undefined, fault: string | undefined, nowMs: number): Line[] {
  const status: Line = fault
    ? [label("FAULT"), span(fault, "bad")]
    : [label("UPTIME"), span(uptime(last, nowMs))];
  if (!last) return [fault ? status : [span(" waiting for data", "dim")]];
  const { system, processes } = last;
  const count = processes?.length ?? 0;
  return [
    [label("HOST"), span(last.hostname ?? "unknown"), span(` ${last.tag ?? ""}`, "dim")],
    status,
    [label("CPU"), span(cpuText(last))],
    [label("PROCESSES"), span(`${count}, ${system?.processRunning ?? 0} running`)],
  ];
}

function load(last: Sample, { rates }: NodeHistory, columns: number): Line[] {
  const bar = Math.max(4, Math.min(40, columns - LABEL - 20));
  const now = rates.at(-1);
  const { memory, load: average } = last;
  const used = memory ? memory.memtotal - memory.memavailable : 0n;
  const averages = [average?.load1, average?.load5, average?.load15];
  return [
    [label("CPU"), ...gauge(now?.cpu ?? 0, bar), span(` ${((now?.cpu ?? 0) * 100).toFixed(1)}%`)],
    [
      label("MEMORY"),
      ...gauge(memory ? Number(used) / Math.max(1, Number(memory.memtotal)) : 0, bar),
      span(` ${humanBytes(used * 1024n)} of ${humanBytes((memory?.memtotal ?? 0n) * 1024n)}`),
    ],
    [label("LOAD"), span(averages.map((value) => (value ?? 0).toFixed(2)).join("  "))],
    [label("SWITCHES"), span(`${last.system?.contextSwitches ?? 0}`)],
  ];
}

function label(text: string): Line[number] {
  return span(` ${text.padEnd(LABEL)}`, "dim");
}

function uptime(last: Sample | undefined, nowMs: number): string {
  const boot = Number(last?.system?.bootTime ?? 0n);
  if (boot === 0) return "unknown";
  return formatDuration(Math.max(0, Math.trunc(nowMs / 1_000) - boot) * 1_000);
}

function cpuText({ cpus }: Sample): string {
  const [first] = cpus ?? [];
  if (!first) return "unknown";
  return `${cpus?.length} × ${first.modelName.trim()} @ ${Math.round(first.cpuMhz)} MHz`;
}

const BLOCKS = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"] as const;

export interface GraphOptions {
  readonly width: number;
  readonly height: number;
  /** Value at the top. Default: the largest one shown. */
  readonly max?: number;
  readonly style?: Style;
}

/** Returns a bar chart of the latest values, with the newest on the right. */
export function graph(
  values: readonly number[],
  { width, height, max, style = "good" }: GraphOptions,
): Line[] {
  const shown = values.slice(-width);
  const top = max ?? Math.max(...shown, 0);
  const eighths = shown.map((value) =>
    top <= 0 ? 0 : Math.round(Math.min(1, Math.max(0, value / top)) * height * 8)
  );
  return Array.from({ length: height }, (_, row) => {
    const below = (height - 1 - row) * 8;
    const blocks = eighths.map((count) => BLOCKS[Math.min(8, Math.max(0, count - below))]);
    return [span(blocks.join("").padStart(width), style)];
  });
}

/** Returns a horizontal bar for `share` from 0 to 1. Its color depends on the value. */
export function gauge(share: number, width: number): Line {
  const inside = Math.max(0, width - 2);
  const filled = Math.round(Math.min(1, Math.max(0, share)) * inside);
  const style: Style = share >= 0.9 ? "bad" : share >= 0.7 ? "warn" : "good";
  return [
    span("["),
    span("|".repeat(filled), style),
    span(" ".repeat(inside - filled)),
    span("]"),
  ];
}

/** The selected node and scroll position. */
export interface View {
  readonly node: number;
  /** Number of processes above the visible part. */
  readonly offset: number;
}

export interface Extent {
  readonly nodes: number;
  readonly processes: number;
  /** Number of visible processes. */
  readonly page: number;
}

/** Splits terminal input into keys. */
export function keysIn(chunk: string): string[] {
  // deno-lint-ignore no-control-regex
  return chunk.match(/\x1b(?:\[[0-9;]*[A-Za-z~]|O[A-Z])|[\s\S]/g) ?? [];
}

/** Returns the view after a key press, or undefined if the user quits. */
export function press(view: View, key: string, extent: Extent): View | undefined {
  const half = Math.max(1, Math.floor(extent.page / 2));
  switch (key) {
    case "q":
    case "\x03":
      return undefined;
    case "h":
    case "\x1b[D":
    case "\x1bOD":
      return selectNode(view, -1, extent);
    case "l":
    case "\x1b[C":
    case "\x1bOC":
      return selectNode(view, 1, extent);
    case "j":
    case "\x1b[B":
    case "\x1bOB":
      return scroll(view, 1, extent);
    case "k":
    case "\x1b[A":
    case "\x1bOA":
      return scroll(view, -1, extent);
    case "\x04":
      return scroll(view, half, extent);
    case "\x15":
      return scroll(view, -half, extent);
    case "\x06":
    case "\x1b[6~":
      return scroll(view, extent.page, extent);
    case "\x02":
    case "\x1b[5~":
      return scroll(view, -extent.page, extent);
    default:
      return view;
  }
}

/** Selects another node. After the last one comes the first. */
function selectNode({ node }: View, by: number, { nodes }: Extent): View {
  return { node: nodes === 0 ? 0 : (node + by + nodes) % nodes, offset: 0 };
}

function scroll({ node, offset }: View, by: number, { processes, page }: Extent): View {
  const last = Math.max(0, processes - page);
  return { node, offset: Math.min(last, Math.max(0, offset + by)) };
}
