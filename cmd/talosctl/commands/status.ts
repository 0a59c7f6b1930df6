import { ExitStatus } from "$lib/cli/mod.ts";
import { failingWorkloads, isSerious } from "$lib/diagnosis/mod.ts";
import { examine } from "../nodes/examine.ts";
import { blocksAllClear, uncheckedLines } from "../nodes/unchecked.ts";
import { nodeStatuses, statusRows } from "../output/status.ts";
import { type Session, tableCommand } from "../session.ts";
import { HAS_PROBLEM, NOT_CHECKED } from "./why.ts";

export const statusCommand = tableCommand({
  description: `Show the status of every node

Prints one row for each node in the cluster, or in --nodes if given. This works even while
Kubernetes is down, or when no endpoint responds.

Run 'talosctl why' for details on each problem. Both commands use the same exit statuses, but
this one never starts a test pod, and always exits with status 2 if it reports "no quorum".`,
  async run(_flags, session: Session) {
    const client = await session.clusterClient();
    const { reports, others = [], notes, diagnosis, pods, unchecked } = await examine(client, {
      nodes: await session.namedNodes(),
      known: await session.selection.knownNodes(),
      probes: false,
      workloads: "all",
      wantsOthers: true,
      flags: session.selection.flags,
    });
    // An application that fails by itself is no problem of the node that runs it.
    const causes = diagnosis.causes.filter(({ code }) => code !== "workload.failing");
    const nodes = nodeStatuses(reports, [...reports, ...others], { ...diagnosis, causes });
    const { encode } = session.out;
    if (encode) session.out.write(nodes.map((one) => encode({ ...one, unchecked })).join(""));
    else session.out.table(statusRows(nodes));
    for (const note of [...notes, ...uncheckedLines(unchecked)]) session.out.note(note);
    const { length } = failingWorkloads(pods?.faults ?? []);
    if (length > 0) {
      const failing = length === 1
        ? "1 workload or other object is"
        : `${length} workloads or other objects are`;
      session.out.note(`${failing} failing; see "talosctl why".`);
    }
    const lacksQuorum = nodes.some(({ etcd }) => etcd === "no quorum");
    if (lacksQuorum || diagnosis.causes.some(isSerious)) throw new ExitStatus(HAS_PROBLEM);
    if (unchecked.some(blocksAllClear)) throw new ExitStatus(NOT_CHECKED);
  },
});
