/** The table of `talosctl status` at the top of the dashboard. */
import { tabulate } from "$lib/cli/mod.ts";
import { type NodeStatus, statusRows } from "../output/status.ts";
import { type Line, type Size, span } from "./layout.ts";

/** On a narrow screen, these columns give way to the problem, in this order. */
const OPTIONAL = ["KUBELET", "VERSION", "HOSTNAME", "ROLE"];
/** The table takes at most this share of the rows. */
const MAX_SHARE = 1 / 3;

/** Returns the table. If not all nodes fit, those with a problem come first. */
export function statusLines(nodes: readonly NodeStatus[], { columns, rows }: Size): Line[] {
  const room = Math.floor(rows * MAX_SHARE) - 1;
  if (nodes.length === 0 || room < 1) return [];
  const weight = ({ problem }: NodeStatus) => problem ? problem.serious ? 2 : 1 : 0;
  const shown = nodes.length <= room
    ? nodes
    : nodes.toSorted((a, b) => weight(b) - weight(a)).slice(0, room - 1);
  let table = statusRows(shown);
  const text = () => tabulate(table, 2).trimEnd().split("\n");
  for (const name of OPTIONAL) {
    if (text().every((line) => line.length < columns)) break;
    const column = table[0]!.indexOf(name);
    table = table.map((row) => row.toSpliced(column, 1));
  }
  const styles = [
    "bold",
    ...shown.map((one) => (["plain", "warn", "bad"] as const)[weight(one)]),
  ] as const;
  const lines = text().map((line, at) => [span(` ${line}`, styles[at])]);
  const hidden = nodes.length - shown.length;
  return hidden > 0
    ? [...lines, [span(` and ${hidden} more (see "talosctl status")`, "dim")]]
    : lines;
}
