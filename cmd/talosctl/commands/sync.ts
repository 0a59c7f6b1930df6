import { didYouMean, ExitStatus, flag, UsageError, type Values } from "$lib/cli/mod.ts";
import { ALLOW_DATA_LOSS } from "../erase/flags.ts";
import { FILTER_FLAGS, RENDER_FLAGS } from "../folder/flags.ts";
import { SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, readPace, RESULT_OUTPUT } from "../rollout/flags.ts";
import { command, type Session } from "../session.ts";
import type { Nodes } from "../sync/nodes.ts";
import type { Request } from "../sync/plan.ts";

const FLAGS = {
  ...RENDER_FLAGS,
  ...FILTER_FLAGS,
  new: flag.list(
    "hosts in maintenance mode to add to the cluster, each as HOST[@CURRENT_ADDRESS][=FINGERPRINT]",
  ),
  promote: flag.list("workers to turn into control plane nodes, which gives them all cluster keys"),
  remove: flag.list("nodes to remove from the cluster and erase, by host, node name or address"),
  allowDataLoss: ALLOW_DATA_LOSS,
  downgrade: flag.boolean("allow a kubernetesVersion older than the running one"),
  force: flag.boolean(
    "continue even if a previous rollout may have broken the cluster, the change conflicts " +
      "with another node, or a Kubernetes downgrade fails its checks",
  ),
  skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
};

export const planCommand = command({
  description: `Preview the changes that sync would make

Compares the cluster with its cluster folder and lists each step, including configuration diffs,
restarts and reboots. Nothing is changed.

The exit status is 0 if the cluster is up to date, 2 if there are changes, and 1 on error.

Examples:
  talosctl plan --folder clusters/demo`,
  flags: {
    ...FLAGS,
    output: flag.string("output format: text, json or yaml", {
      short: "o",
      fallback: "text",
      choices: ["text", "json", "yaml"],
    }),
  },
  run: (flags, session: Session) =>
    withFolder(session, flags, async (nodes, request) => {
      const { survey } = await import("../sync/survey.ts");
      const { planLines } = await import("../sync/plan.ts");
      const { checkedPlan, matchText } = await import("../sync/run.ts");
      const facts = await survey(nodes, request, true);
      const plan = await checkedPlan(nodes, facts, request, flags);
      const { out } = session;
      const encode = await encoding(flags.output);
      const hide = (key: string, one: unknown) => {
        if (typeof one !== "string") return one;
        const text = nodes.folder.redact(one);
        return key === "diff" ? text : out.withCluster(text);
      };
      if (encode) out.write(encode(JSON.parse(JSON.stringify(plan, hide))));
      else for (const line of planLines(plan, out.withCluster)) out.line(nodes.folder.redact(line));
      const errors = [...plan.refusals, ...plan.skipped];
      if (errors.length > 0) throw new Error(errors.join("\n"));
      if (plan.steps.length + plan.pending.length > 0) throw new ExitStatus(2);
      out.note(`Nothing to do: ${matchText(facts, flags.nodesFilter !== "")}.`);
    }),
});

export const syncCommand = command({
  description: `Update the cluster to match its cluster folder

Shows the plan and asks for confirmation, then rolls it out one node at a time, starting with a
worker. If a node or workload stops working, the configuration changes are rolled back. The last
line reports the result: Done, Undone or Stopped.

If the rollout is interrupted, run the same command again to resume it.

Examples:
  talosctl sync                            # update settings, releases and Kubernetes
  talosctl sync --new cp-1,cp-2,cp-3       # configure new machines and bootstrap the cluster
  talosctl sync --new w-1@10.0.0.123       # move a new machine from DHCP to its static address
  talosctl sync --new cp-4 --remove cp-1   # replace a node`,
  flags: {
    ...FLAGS,
    yes: flag.boolean("apply the plan without asking for confirmation", { short: "y" }),
    maxParallel: flag.int("number of workers to update at once, after the first one succeeds", {
      fallback: 1,
    }),
    ...PACE_FLAGS,
    output: RESULT_OUTPUT,
    skipBackup: flag.boolean("don't take a backup first, even if cluster.backup is set"),
    timeout: flag.duration("timeout for each node", { fallback: 30 * 60_000 }),
  },
  async run(flags, session: Session) {
    if (flags.maxParallel < 1) throw new UsageError("--max-parallel must be at least 1");
    const { sync } = await import("../sync/run.ts");
    const given = await readPace(flags);
    session.out.encode = await encoding(flags.output);
    await withFolder(session, flags, async (nodes, request) => {
      const { updateGitignore } = await import("../folder/gitignore.ts");
      // A read-only checkout can't get stray files either.
      const updated = await updateGitignore(nodes.folder).catch(() => undefined);
      if (updated) session.out.note(`updated ${updated}, which lists what git tracks; commit it`);
      const waitFor = [...nodes.folder.waitFor, ...given.waitFor];
      const pauseMs = session.given.has("pause") ? given.pauseMs : nodes.folder.pauseMs;
      return sync(nodes, request, { ...flags, waitFor, pauseMs });
    });
  },
});

async function withFolder(
  session: Session,
  flags: Values<typeof FLAGS>,
  work: (nodes: Nodes, request: Request) => Promise<void>,
): Promise<void> {
  // To ignore one of these could change more nodes, or another cluster, than the user has meant.
  const other = ["nodes", "endpoints", "context", "talosconfig"].find((name) =>
    session.given.has(name)
  );
  if (other) {
    throw new UsageError(
      `--${other} cannot be used with this command: use --folder and --nodes-filter instead`,
    );
  }
  const { openFolder, selectNodes } = await import("../folder/mod.ts");
  const { findKubectlContext } = await import("../kubernetes/kubectl_context.ts");
  const folder = await openFolder(session.host, session.selection.subjectFolder(), flags.allowEnv);
  await findKubectlContext(session, folder.secrets.kubernetesCa.crt);
  for (const line of folder.warnings) session.out.note(`warning: ${line}`);
  const selected = selectNodes(folder, flags.nodesFilter).map(({ host }) => host);
  const { currentAddresses, parseNewMachine } = await import("../sync/new_machines.ts");
  const machines = flags.new.map(parseNewMachine);
  for (const { host } of machines) {
    if (selected.includes(host)) continue;
    const where = flags.nodesFilter ? "selected by --nodes-filter" : `listed in ${folder.path}`;
    throw new UsageError(`--new: host "${host}" is not ${where}${didYouMean(host, selected)}`);
  }
  const fresh = new Map(machines.map(({ host, fingerprint }) => [host, fingerprint]));
  const moving = currentAddresses(machines, folder.nodes);
  for (const name of flags.promote) {
    if (folder.nodes.some(({ host, role }) => host === name && role === "control-plane")) continue;
    throw new UsageError(
      `--promote: "${name}" is not listed as a control plane node in ${folder.path}`,
    );
  }
  using nodes = new (await import("../sync/nodes.ts")).Nodes(session, folder);
  await nodes.logIn();
  const { remove, promote, skipWorkloadCheck, downgrade } = flags;
  const request = { selected, fresh, moving, remove, promote, skipWorkloadCheck, downgrade };
  await work(nodes, request).catch((error) => {
    if (error instanceof Error) Reflect.set(error, "message", folder.redact(error.message));
    throw error;
  });
}
