/** Plays frames in the xterm.js terminal emulator, and draws its screens as an SVG image. */
import xterm, { type IBufferCell, type Terminal } from "@xterm/headless";
import { COLUMNS, type Frame, ROWS } from "./recording.ts";

const CELL_WIDTH = 8;
const CELL_HEIGHT = 17;
const MARGIN = 14;
const WIDTH = COLUMNS * CELL_WIDTH;
const HEIGHT = ROWS * CELL_HEIGHT;
/** Screens that last for less time are skipped, to keep the file small. */
const MIN_SCREEN_MS = 50;

const BACKGROUND = "#161b22";
const FOREGROUND = "#e6edf3";
const GRAY = "#8b949e";
/** By ANSI color number. talosctl uses only red, green and yellow. */
const COLORS = [GRAY, "#ff7b72", "#3fb950", "#d29922"];
const FONTS = "ui-monospace,Menlo,Consolas,'DejaVu Sans Mono','Liberation Mono',monospace";
/** Drawn as rectangles, because fonts would leave gaps in the dashboard's graphs. */
const BLOCKS = "▁▂▃▄▅▆▇█";

/** Adjacent cells that look alike. */
interface Run {
  readonly column: number;
  readonly style: string;
  readonly cell: IBufferCell;
  text: string;
}

function colorOf(cell: IBufferCell): string {
  return COLORS[cell.getFgColor()] ?? (cell.isDim() ? GRAY : FOREGROUND);
}

function drawRun({ column, cell, text }: Run): string {
  const x = column * CELL_WIDTH;
  const bar = (height: number) =>
    `<path d="M${x} ${CELL_HEIGHT}h${text.length * CELL_WIDTH}v-${height}H${x}z" ` +
    `fill="${colorOf(cell)}"/>`;
  const eighths = BLOCKS.indexOf(text[0]!) + 1;
  if (eighths > 0) return bar(CELL_HEIGHT * eighths / 8);

  const visible = text.trimEnd();
  if (visible === "") return "";
  const escaped = visible.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
  const fill = cell.isInverse() ? BACKGROUND : colorOf(cell);
  const weight = cell.isBold() ? ' font-weight="bold"' : "";
  // textLength keeps the columns aligned, whichever font the viewer has.
  const place = `x="${x}" y="13" textLength="${visible.length * CELL_WIDTH}"`;
  const highlight = cell.isInverse() ? bar(CELL_HEIGHT) : "";
  return `${highlight}<text ${place} fill="${fill}"${weight}>${escaped}</text>`;
}

function drawRow({ buffer: { active } }: Terminal, row: number): string {
  const line = active.getLine(active.baseY + row)!;
  const runs: Run[] = [];
  for (let column = 0; column < COLUMNS; column++) {
    const cell = line.getCell(column)!;
    const text = cell.getChars() || " ";
    const style = [colorOf(cell), cell.isBold(), cell.isInverse(), BLOCKS.indexOf(text)].join();
    const last = runs.at(-1);
    if (last?.style === style) last.text += text;
    else runs.push({ column, style, cell, text });
  }
  return runs.map(drawRun).join("");
}

/** Returns the drawn rows of each screen, with the time at which the screen appears. */
async function play(frames: readonly Frame[]): Promise<{ startMs: number; rows: string[] }[]> {
  const terminal = new xterm.Terminal({ cols: COLUMNS, rows: ROWS, allowProposedApi: true });
  const screens: { startMs: number; rows: string[] }[] = [];
  let nowMs = 0;
  for (const { delayMs, text } of frames) {
    nowMs += delayMs;
    await new Promise<void>((resolve) => terminal.write(text, resolve));
    const rows = Array.from({ length: ROWS }, (_, row) => drawRow(terminal, row));
    const last = screens.at(-1);
    if (last && nowMs - last.startMs < MIN_SCREEN_MS) last.rows = rows;
    else screens.push({ startMs: nowMs, rows });
  }
  terminal.dispose();
  return screens;
}

/** Returns an image without scripts or external fonts. It loops if there are several screens. */
export async function toSvg(frames: readonly Frame[]): Promise<string> {
  const screens = await play(frames);
  const totalMs = Math.round(screens.at(-1)!.startMs);
  const distinct = [...new Set(screens.flatMap(({ rows }) => rows))];
  // The screens form a vertical strip, which the animation moves behind a window.
  const strip = screens.map(({ rows }, screen) =>
    rows.map((drawn, row) => {
      const y = screen * HEIGHT + row * CELL_HEIGHT;
      return drawn && `<use href="#r${distinct.indexOf(drawn)}" y="${y}"/>`;
    }).join("")
  );
  const keyframes = screens.map(({ startMs }, screen) =>
    `${(100 * startMs / totalMs).toFixed(2)}%{transform:translateY(${-screen * HEIGHT}px)}`
  );
  const animation = `#strip{animation:play ${totalMs}ms step-end infinite}` +
    `@keyframes play{${keyframes.join("")}}`;
  const size = `width="${WIDTH + 2 * MARGIN}" height="${HEIGHT + 2 * MARGIN}"`;
  const viewBox = `0 0 ${WIDTH + 2 * MARGIN} ${HEIGHT + 2 * MARGIN}`;
  return `<svg xmlns="http://www.w3.org/2000/svg" ${size} viewBox="${viewBox}" xml:space="preserve">
<style>text{font-family:${FONTS};font-size:13.3px;white-space:pre}
${screens.length > 1 ? animation : ""}</style>
<defs>${distinct.map((drawn, index) => `<g id="r${index}">${drawn}</g>`).join("\n")}</defs>
<rect ${size} rx="8" fill="${BACKGROUND}"/>
<svg x="${MARGIN}" y="${MARGIN}" width="${WIDTH}" height="${HEIGHT}"><g id="strip">
${strip.join("\n")}
</g></svg>
</svg>
`;
}
