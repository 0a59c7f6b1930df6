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
  summary: "Shows info about a local provisioned kubernetes cluster",
  async run(_flags, session: Session) {
    show(session, (await existing(session, "show")).state);
  },
});

const destroyCommand = command({
  summary: "Destroys a local QEMU or container based kubernetes cluster",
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
    name: flag.string("the name of the cluster", { fallback: DEFAULT_NAME }),
    provisioner: flag.string("Talos cluster provisioner to use (qemu, container)", {
      fallback: "qemu",
      choices: ["qemu", "container"],
    }),
    state: flag.string("directory path to store cluster state", {
      shownFallback: '"~/.talos/clusters"',
    }),
  },
  children: [
    { names: ["add"], load: () => Promise.resolve(addCommand) },
    {
      names: ["create"],
      summary: "Creates a local QEMU or container based kubernetes cluster",
      load: async () => (await import("./cluster_create.ts")).clusterCreateCommand,
    },
    { names: ["destroy"], load: () => Promise.resolve(destroyCommand) },
    { names: ["show"], load: () => Promise.resolve(showCommand) },
    { names: ["start"], load: () => Promise.resolve(startCommand) },
    { names: ["stop"], load: () => Promise.resolve(stopCommand) },
  ],
});

const addCommand = command({
  summary: "Adds a blank node to a local cluster of containers, and to its folder",
  flags: {
    role: flag.string("the role of the node (control-plane, worker)", {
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
  summary: "Suspends a local cluster: saves its machines to disk and frees their memory",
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
  summary: "Continues a suspended local cluster; boots machines that were not suspended",
  flags: {
    verbose: flag.boolean("also print what the command waits for, and why"),
    wait: flag.boolean("wait for the cluster to be ready before returning", { fallback: true }),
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
      : ["Starting the cluster", state.containers ? "about a minute" : "up to some minutes"];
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
      `waiting for another process that uses cluster "${name}"; interrupt it to ${verb} the ` +
        "cluster now",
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
  throw new Error(`Cannot ${verb} cluster "${name}": there is none at "${directory}"`);
}
