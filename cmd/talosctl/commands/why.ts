import { ExitStatus, flag } from "$lib/cli/mod.ts";
import { diagnose, diagnosisLines, isSerious } from "../output/diagnosis.ts";
import { encoding } from "../output/printer.ts";
import { command, type Session } from "../session.ts";
import { ask, askNodes, type Reports } from "../reports.ts";

/** The exit status if there is a problem. 1 means that talosctl could not find out. */
export const HAS_PROBLEM = 2;
const SCOPE = [
  "Checked: network, time, disks, images, services, certificates, etcd, static pods and the Node;",
  "on control planes also the pods of flannel, kube-proxy and CoreDNS.",
  "Not checked: your own pods, and the traffic between pods.",
];

export const whyCommand = command({
  description: `Explain the problems of nodes or of the cluster

Prints the root causes on the nodes in --nodes, or else in the whole cluster.
The exit status is 2 with a problem that is neither minor nor new, 1 after an error, and else 0.`,
  flags: {
    all: flag.boolean("explain every cause, and exit with 2 for minor and new ones, too", {
      short: "a",
    }),
    insecure: flag.boolean("ask the insecure (encrypted with no auth) maintenance service", {
      short: "i",
    }),
    output: flag.string("output mode (text, json, yaml)", {
      short: "o",
      fallback: "text",
      choices: ["text", "json", "yaml"],
    }),
  },
  async run({ all, insecure, output }, session: Session) {
    const { reports, others = [], notes }: Reports = insecure
      ? {
        reports: [await ask(await session.maintenanceClient([]), session.target.nodes[0] ?? "")],
        notes: [],
      }
      : await askNodes(session);
    const diagnosis = diagnose(reports, Date.now(), { others, flags: clusterFlags(session) });
    const encode = await encoding(output);
    if (encode) session.out.write(encode(diagnosis));
    else for (const line of diagnosisLines(diagnosis, { all })) session.out.line(line);
    for (const note of notes) session.out.note(note);
    if (diagnosis.causes.some((cause) => all || isSerious(cause))) {
      throw new ExitStatus(HAS_PROBLEM);
    }
    if (encode) return;
    const asked = reports.length === 1 ? reports[0]?.node : `${reports.length} nodes`;
    if (diagnosis.causes.length > 0) {
      return session.out.note(`Only minor or new problems on ${asked}.`);
    }
    for (const line of SCOPE) session.out.note(line);
    session.out.note(`No known problem on ${asked}.`);
  },
});

/** Returns the flags with which the user has selected the cluster. */
function clusterFlags({ given, globals }: Session): string[] {
  return ["talosconfig", "context", "endpoints"].filter((name) => given.has(name))
    .flatMap((name) => [`--${name}`, String(globals[name])]);
}
