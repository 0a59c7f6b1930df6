import { didYouMean, ExitStatus, flag, UsageError, type Values } from "$lib/cli/mod.ts";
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
  new: flag.list("hosts in maintenance mode that get their configuration, as HOST[=FINGERPRINT]"),
  promote: flag.list("workers that become control planes, and get all keys of the cluster"),
  remove: flag.list("nodes to remove from the cluster and to erase, by host, name or address"),
  downgrade: flag.boolean("allow a kubernetesVersion below the running one"),
  force: flag.boolean(
    "continue although an earlier run may have done harm, the change conflicts with another " +
      "node, or a downgrade of Kubernetes fails its checks",
  ),
  skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
};

export const planCommand = command({
  description: `Show how the cluster differs from its folder

Lists the steps of "talosctl sync", with the differences, restarts and reboots. Changes nothing.
The exit status is 0 if nothing differs, 2 if something does, and 1 after an error.

  talosctl plan --folder clusters/demo`,
  flags: {
    ...FLAGS,
    output: flag.string("output mode (text, json, yaml)", {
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
  description: `Make the cluster match its folder

Shows the plan, asks, and changes one node at a time, a worker first. If a node or a workload then
no longer works, it puts back the configurations that it has changed. Its last line says Done,
Undone or Stopped. After an interruption, run the same command again.

  talosctl sync                            # settings, releases and Kubernetes
  talosctl sync --new cp-1,cp-2,cp-3       # configure blank machines, and bootstrap
  talosctl sync --new cp-4 --remove cp-1   # replace a node`,
  flags: {
    ...FLAGS,
    yes: flag.boolean("run the plan without asking", { short: "y" }),
    maxParallel: flag.int("how many workers to change at once, after the first one", {
      fallback: 1,
    }),
    ...PACE_FLAGS,
    output: RESULT_OUTPUT,
    skipBackup: flag.boolean("take no backup first, although cluster.backup is set"),
    timeout: flag.duration("how long to wait for each node", { fallback: 30 * 60_000 }),
  },
  async run(flags, session: Session) {
    if (flags.maxParallel < 1) throw new UsageError("--max-parallel must be at least 1");
    const { sync } = await import("../sync/run.ts");
    const given = await readPace(flags);
    session.out.encode = await encoding(flags.output);
    await withFolder(session, flags, (nodes, request) => {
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
  if (other) throw new UsageError(`--${other} does not apply: use --folder and --nodes-filter`);
  const { openFolder, selectNodes } = await import("../folder/mod.ts");
  const { findKubectlContext } = await import("../kubernetes/kubectl_context.ts");
  const folder = await openFolder(session.host, session.selection.subjectFolder(), flags.allowEnv);
  await findKubectlContext(session, folder.secrets.kubernetesCa.crt);
  for (const line of folder.warnings) session.out.note(`warning: ${line}`);
  const selected = selectNodes(folder, flags.nodesFilter).map(({ host }) => host);
  const fresh = new Map(flags.new.map((text) => {
    const [host = "", fingerprint] = text.split(/=(.*)/);
    if (fingerprint === "") throw new UsageError(`--new ${text}: the fingerprint is empty`);
    if (selected.includes(host)) return [host, fingerprint ?? ""];
    const where = flags.nodesFilter ? "--nodes-filter selects" : `${folder.path} has`;
    throw new UsageError(`--new: ${where} no host "${host}"${didYouMean(host, selected)}`);
  }));
  for (const name of flags.promote) {
    if (folder.nodes.some(({ host, role }) => host === name && role === "control-plane")) continue;
    throw new UsageError(`--promote: ${folder.path} has no control plane "${name}"`);
  }
  using nodes = new (await import("../sync/nodes.ts")).Nodes(session, folder);
  await nodes.logIn();
  const { remove, promote, skipWorkloadCheck, downgrade } = flags;
  const request = { selected, fresh, remove, promote, skipWorkloadCheck, downgrade };
  await work(nodes, request).catch((error) => {
    if (error instanceof Error) Reflect.set(error, "message", folder.redact(error.message));
    throw error;
  });
}
