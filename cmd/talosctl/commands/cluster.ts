import { flag, group, Steps } from "$lib/cli/mod.ts";
import { printableLines } from "$lib/text/mod.ts";
import { command, type Session, tableCommand } from "../session.ts";
import {
  type ClusterState,
  DEFAULT_NAME,
  findState,
  lockCluster,
  namedCluster,
  StateRecord,
} from "../cluster/state.ts";
import { commandFor } from "../output/commands.ts";
import { show } from "../cluster/show.ts";
import { selectedCluster } from "../cluster/selection.ts";

const showCommand = tableCommand({
  summary: "Show a local cluster's network and nodes",
  async run(_flags, session: Session) {
    show(session, (await existing(session, "show")).state);
  },
});

const destroyCommand = command({
  summary: "Delete a local cluster and all its data",
  async run(_flags, session: Session) {
    const { name, directory } = selectedCluster(session);
    const { out } = session;
    await whenUnused(session, "destroy", async () => {
      const { destroyCluster } = await import("../cluster/destroy.ts");
      const found = await destroyCluster(directory, (line) => out.note(line));
      if (!found) out.note(`cluster "${name}" does not exist: nothing to destroy`);
    });
  },
});

export const clusterCommand = group<Session>({
  flags: {
    name: flag.string("local cluster name", { fallback: DEFAULT_NAME }),
    provisioner: flag.string("how to run the nodes: qemu or container", {
      fallback: "qemu",
      choices: ["qemu", "container"],
    }),
    state: flag.string("directory where local clusters are stored", {
      shownFallback: '"~/.talos/clusters"',
    }),
  },
  children: [
    { names: ["add"], load: () => Promise.resolve(addCommand) },
    {
      names: ["create"],
      summary: "Create a local cluster in QEMU or containers",
      load: async () => (await import("./cluster_create.ts")).clusterCreateCommand,
    },
    { names: ["destroy"], load: () => Promise.resolve(destroyCommand) },
    { names: ["show"], load: () => Promise.resolve(showCommand) },
    { names: ["start"], load: () => Promise.resolve(startCommand) },
    { names: ["stop"], load: () => Promise.resolve(stopCommand) },
  ],
});

const addCommand = command({
  summary: "Add an unconfigured node to a local container cluster",
  flags: {
    role: flag.string("node role: control-plane or worker", {
      fallback: "worker",
      choices: ["control-plane", "worker"],
    }),
  },
  async run({ role }, session: Session) {
    const { out, host, signal } = session;
    await whenUnused(session, "extend", async () => {
      const { directory, state } = await existing(session, "extend");
      const { addContainer } = await import("../cluster/containers/add.ts");
      const record = new StateRecord(host, directory, state);
      out.line(
        await addContainer(record, role === "worker", { signal, say: (line) => out.note(line) }),
      );
    });
  },
});

const stopCommand = command({
  summary: "Stop a local cluster to free its memory, keeping its state on disk",
  async run(_flags, session: Session) {
    const { out, host } = session;
    await whenUnused(session, "stop", async () => {
      const { name, directory, state } = await existing(session, "stop");
      const { suspendCluster } = await import("../cluster/suspend.ts");
      const stopped = await suspendCluster(host, directory, state);
      if (stopped.length === 0) return out.note(`cluster "${name}" is not running`);
      const verb = state.containers ? "shut down" : "suspended";
      out.note(`${verb} ${stopped.map((node) => node.name).join(", ")}`);
    });
  },
});

const startCommand = command({
  summary: "Resume or boot a stopped local cluster",
  flags: {
    verbose: flag.boolean("show what the command is waiting for, and why"),
    wait: flag.boolean("wait until the cluster is ready", { fallback: true }),
  },
  async run({ verbose, wait: wanted }, session: Session) {
    const { out, host, signal } = session;
    const { name, directory, state } = await existing(session, "start");
    const { startCluster } = await import("../cluster/suspend.ts");
    const wait = wanted && !state.hasBlankNodes;
    const steps = new Steps({ ...host.stepsOutput(), verbose });
    const say = (line: string) => steps.detail(printableLines(line));
    const [title, expected] = state.suspended
      ? ["Resuming the cluster", "under a minute"]
      : ["Starting the cluster", state.containers ? "about a minute" : "up to a few minutes"];
    const start = () => startCluster(host, directory, { wait, signal, limitMs: undefined, say });
    await steps.run(title, expected, start);
    const status = commandFor(namedCluster(state), "talosctl status");
    out.note(`cluster "${name}" is ${wait === wanted ? "running" : `starting: see "${status}"`}`);
  },
});

/** Runs `work` once no other process creates, starts, stops or destroys the selected cluster. */
async function whenUnused(session: Session, verb: string, work: () => Promise<void>) {
  const { name, directory } = selectedCluster(session);
  await lockCluster(session.host, directory, work, () => {
    session.out.note(
      `waiting for another process to finish using cluster "${name}"; ` +
        `interrupt that process to ${verb} the cluster now`,
    );
  }, session.signal);
}

/** Returns the selected cluster with its state. @throws {Error} if there is none */
async function existing(
  session: Session,
  verb: string,
): Promise<{ name: string; directory: string; state: ClusterState }> {
  const { name, directory } = selectedCluster(session);
  const state = await findState(directory);
  if (state) return { name, directory, state };
  throw new Error(`Cannot ${verb} cluster "${name}": no cluster found in "${directory}"`);
}
