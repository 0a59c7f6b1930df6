import { gzipSync } from "node:zlib";
import { packTar } from "modern-tar";
import { type Command, type Entry, flag, UsageError } from "$lib/cli/mod.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { refuseToOverwrite, SECRET, writeWhole } from "../files.ts";
import { command, type Session } from "../session.ts";
import { fileName, NodeReport } from "../support/collect.ts";
import { Secrets } from "../support/secrets.ts";
import { askCluster } from "../nodes/reports.ts";

/** Returns `talosctl support`, which saves the output of some of the other `commands`. */
export function supportCommand(commands: readonly Entry<Session>[]): Command<Session> {
  return command({
    description: `Create a support bundle for a bug report, with secrets removed

The archive contains each node's problems, resources, configuration and logs, including logs from
earlier boots. Keys, tokens and passwords are removed, but names and addresses are not.

It covers the whole cluster unless you pass --nodes.`,
    flags: {
      output: flag.string("archive file to write", { short: "O", fallback: "support.tar.gz" }),
      force: flag.boolean("overwrite an existing file"),
      numWorkers: flag.int("number of nodes to collect from in parallel", {
        short: "w",
        fallback: 8,
      }),
      verbose: flag.boolean("print each node's name while collecting its data", { short: "v" }),
    },
    async run({ output, force, numWorkers, verbose }, session: Session) {
      if (numWorkers < 1) {
        throw new UsageError(`--num-workers must be at least 1 (got ${numWorkers})`);
      }
      if (/\.zip$/i.test(output)) {
        throw new UsageError(
          `Cannot write "${output}": the support bundle is not a ZIP file; ` +
            "use an --output name ending in .tar.gz",
        );
      }
      if (!force) await refuseToOverwrite([output]);
      const client = await session.clusterClient();
      const secrets = new Secrets();
      const nodes = await chosenNodes(session, client);
      const reports = nodes.map((node) => (
        { node, report: new NodeReport(client.only(node), { session, commands, secrets }) }
      ));
      const faults = new Map<string, string>();
      const waiting = reports.values();
      await Promise.all(Array.from({ length: numWorkers }, async () => {
        for (const { node, report } of waiting) {
          if (verbose) session.out.note(`collecting from ${node}`);
          const fault = await report.collect();
          if (fault !== undefined) faults.set(node, fault);
        }
      }));
      if (faults.size === nodes.length) {
        throw new NodesError([...faults].map(([node, reason]) => ({ node, reason })));
      }
      const files = new Map<string, string>();
      const summary = [`Written at ${new Date().toISOString()}`];
      for (const { node, report } of reports) {
        const fault = faults.get(node);
        const warning = fault === undefined ? configWarning(report) : `no response: ${fault}`;
        if (warning !== undefined) session.out.note(`warning: ${node}: ${warning}`);
        summary.push("", `${node}: ${warning ?? `${report.files.size} files`}`);
        if (fault !== undefined) continue;
        for (const [name, reason] of report.errors) summary.push(`  ${name}: ${reason}`);
        for (const [name, text] of report.files) files.set(`${fileName(node)}/${name}`, text);
      }
      files.set("summary.txt", `${summary.join("\n")}\n`);
      await writeWhole(output, await archive(files, secrets), SECRET);
      session.out.line(
        `Wrote "${output}" with data from ${nodes.length - faults.size} of ${nodes.length} nodes`,
      );
    },
  });
}

/** Returns the nodes in `--nodes`, or else those of the cluster. */
async function chosenNodes(session: Session, client: Client): Promise<readonly string[]> {
  if (session.target.nodes.length > 0) return [...new Set(client.nodes)];
  const { reports, notes } = await askCluster(client);
  for (const note of notes) session.out.note(note);
  // A Talos endpoint does not list its cluster.
  const isListed = reports[0]?.answer !== undefined || client.nodes.length === 0;
  return isListed
    ? reports.filter(({ absence }) => !absence).map(({ node }) => node)
    : [...new Set(client.nodes)];
}

function configWarning({ errors }: NodeReport): string | undefined {
  const reason = errors.get("config");
  return reason && `Cannot read the configuration: ${reason}; as a result, ` +
      "only secrets in a recognizable format are removed from the logs";
}

async function archive(files: ReadonlyMap<string, string>, secrets: Secrets): Promise<Uint8Array> {
  const entries = [...files].map(([name, text]) => {
    const body = new TextEncoder().encode(secrets.hide(text));
    return { header: { name: `support/${name}`, size: body.length, mode: SECRET }, body };
  });
  return gzipSync(await packTar(entries));
}
