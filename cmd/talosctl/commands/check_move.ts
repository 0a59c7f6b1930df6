import { exactly, ExitStatus, flag, UsageError } from "$lib/cli/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { ALLOW_DATA_LOSS } from "../erase/flags.ts";
import { isStdout } from "../files.ts";
import { checkMove } from "../move/check.ts";
import { readTalosNode } from "../move/facts.ts";
import { reportLines } from "../move/report.ts";
import { type Session, tableCommand } from "../session.ts";

export const checkMoveCommand = tableCommand({
  description: `Check whether a Talos node can be replaced, before you erase it

Reads the node's live configuration and saves it as <file>, which you apply after the reset. For a
control plane node, the file also gets the image of the etcd version that the cluster runs. An
existing file is never overwritten: it is checked instead, so you can edit it and check again.

The command changes nothing in the cluster. It exits with status 1 if the file is invalid or has the
wrong versions, or if etcd, the cluster endpoint, your talosconfig or a bound PersistentVolume
depends on the node. It also lists what the node will lose, and what it couldn't check.

Examples:
  talosctl check-move worker-1.yaml --nodes 10.0.0.6`,
  args: exactly("<file>"),
  flags: {
    allowDowntime: flag.boolean(
      "accept an API outage if the node is the endpoint or the only etcd member",
    ),
    allowDataLoss: ALLOW_DATA_LOSS,
  },
  async run({ allowDowntime, allowDataLoss }, session: Session, [path = ""]) {
    const { out, heartbeat, selection } = session;
    if (isStdout(path)) throw new UsageError("check-move needs a file name, and cannot use stdout");
    const [address, ...others] = await session.namedNodes();
    if (address === undefined || others.length > 0) {
      throw new UsageError("check-move needs exactly one node in --nodes");
    }
    const client = await session.client();
    const node = await readTalosNode(client, address);
    const { endpoints } = await selection.configuredTarget();
    const request = {
      path,
      allowsDowntime: allowDowntime,
      allowsDataLoss: allowDataLoss,
      endpoints,
    };
    const report = await heartbeat
      .during(address, "checking the cluster", () => checkMove(client, node, request));
    if (out.encode) {
      const { hostname, talosVersion } = node;
      out.write(out.encode({ node: address, hostname, talosVersion, file: path, ...report }));
    } else {
      const name = `${printable(node.hostname)} (${address})`;
      const action = report.saved ? "Saved its live configuration as" : "Checked the existing file";
      out.line(`${name} runs Talos ${node.talosVersion}. ${action} ${path}.`);
      for (const line of reportLines(report, name, path)) out.line(out.withCluster(line));
    }
    if (report.verdict === "blocked") throw new ExitStatus(1);
  },
});
