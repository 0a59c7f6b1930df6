import { ExitStatus, flag } from "$lib/cli/mod.ts";
import { diagnose, isSerious } from "../output/diagnosis.ts";
import { encoding } from "../output/printer.ts";
import { nodeStatuses, statusRows } from "../output/status.ts";
import { askNodes } from "../reports.ts";
import { command, type Session } from "../session.ts";
import { HAS_PROBLEM } from "./why.ts";

export const statusCommand = command({
  description: `Show the state of each node of the cluster

Prints a row for each node in --nodes, or else in the whole cluster, also while Kubernetes is down.
The exit status is that of "talosctl why", which explains the problems.`,
  flags: {
    output: flag.string("output mode (table, json, yaml)", {
      short: "o",
      fallback: "table",
      choices: ["table", "json", "yaml"],
    }),
  },
  async run({ output }, session: Session) {
    const { reports, others = [], notes } = await askNodes(session, { wantsOthers: true });
    const diagnosis = diagnose(reports, Date.now(), { others });
    const nodes = nodeStatuses(reports, [...reports, ...others], diagnosis);
    const encode = await encoding(output);
    if (encode) session.out.write(encode({ nodes }));
    else session.out.table(statusRows(nodes));
    for (const note of notes) session.out.note(note);
    if (diagnosis.causes.some(isSerious)) throw new ExitStatus(HAS_PROBLEM);
  },
});
