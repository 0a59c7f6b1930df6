import { type Command, type Entry, flag, type Output, type Program, SHELLS } from "$lib/cli/mod.ts";
import type { FolderContext } from "./client/folder_target.ts";
import type { Host } from "./host.ts";
import { Session } from "./session.ts";
import { unusedFlags } from "./unused_flags.ts";

function globalFlags({ env, home }: Host): Program<Session>["globals"] {
  return {
    context: flag.string("Context to be used in command", { lastWins: true }),
    endpoints: flag.list("override default endpoints in Talos configuration", { short: "e" }),
    folder: flag.string("call the cluster of this folder, instead of that of the talosconfig"),
    nodes: flag.list("target the specified nodes", { short: "n" }),
    talosconfig: flag.string("The path to the Talos configuration file", {
      shownFallback: shownPath(env, home),
      lastWins: true,
    }),
  };
}

/** Returns the default path for help texts. $lib/talosconfig finds it, but is slow to load. */
function shownPath({ TALOSCONFIG, XDG_CONFIG_HOME }: Host["env"], home: string): string {
  if (TALOSCONFIG) return `"${TALOSCONFIG}"`;
  const own = `"${home}/.talos/config"`;
  return XDG_CONFIG_HOME ? `"${XDG_CONFIG_HOME}/talos/config.yaml" or ${own}` : own;
}

/** Returns the program. `opened` is called with each session. */
export function talosctl(
  output: Output,
  host: Host,
  opened: (session: Session) => void = () => {},
): Program<Session> {
  return {
    name: "talosctl",
    description: "A CLI for out-of-band management of Kubernetes nodes created by Talos",
    globals: globalFlags(host),
    commands: COMMANDS,
    warnings: unusedFlags,
    explain: async (command, word) => (await import("./unsupported.ts")).explain(command, word),
    session: ({ flags, given }) => {
      const session = new Session(flags, output, host, given, readFolder);
      opened(session);
      return session;
    },
    async completeFlag(session, name) {
      // Other commands also have a flag with this name.
      if (name === "name" && "state" in session.globals) {
        return await (await import("./cluster/selection.ts")).clusterNames(session);
      }
      if (name === "new" || name === "remove") {
        const { readClusterFile } = await import("./folder/mod.ts");
        const { nodes } = await readClusterFile(host, session.selection.subjectFolder());
        return nodes.map(({ host }) => ({ value: host }));
      }
      if (!["context", "endpoints", "nodes"].includes(name)) return undefined;
      const { contextNames, knownNodes } = await import("./commands/_completion.ts");
      return name === "context" ? await contextNames(session) : await knownNodes(session);
    },
    close: (session) => session.close(),
    async errorMessage(session, message) {
      if (message.includes("kubectl ")) {
        await (await import("./kubernetes/kubectl_context.ts")).findKubectlContext(session);
      }
      return session.out.withCluster(message);
    },
  };
}

async function readFolder(host: Host, path: string): Promise<FolderContext> {
  return await (await import("./folder/access.ts")).readFolderContext(host, path);
}

type Load = () => Promise<Command<Session>>;

function listed(names: Entry<Session>["names"], summary: string, load: Load): Entry<Session> {
  return { names, summary, load };
}

function section(title: string, entries: readonly Entry<Session>[]): Entry<Session>[] {
  return entries.map((entry) => ({ ...entry, section: title }));
}

function hidden(names: Entry<Session>["names"], load: Load): Entry<Session> {
  return { names, hidden: true, load };
}

/** All commands with their summaries. Their modules are loaded on demand. */
const COMMANDS: readonly Entry<Session>[] = [
  ...section("Find out what is wrong", [
    listed(
      ["status"],
      "Show the state of each node of the cluster",
      async () => (await import("./commands/status.ts")).statusCommand,
    ),
    listed(
      ["why"],
      "Explain the problems of nodes or of the cluster",
      async () => (await import("./commands/why.ts")).whyCommand,
    ),
    listed(
      ["health"],
      "Check cluster health",
      async () => (await import("./commands/health.ts")).healthCommand,
    ),
    listed(
      ["dashboard"],
      "Cluster dashboard with real-time metrics",
      async () => (await import("./commands/dashboard.ts")).dashboardCommand,
    ),
    listed(
      ["probe"],
      "Test a host, a port or a URL from a node",
      async () => (await import("./commands/probe.ts")).probeCommand,
    ),
    listed(
      ["logs"],
      "Retrieve logs for a service",
      async () => (await import("./commands/logs.ts")).logsCommand,
    ),
    listed(
      ["dmesg"],
      "Retrieve kernel logs",
      async () => (await import("./commands/dmesg.ts")).dmesgCommand,
    ),
    listed(
      ["events"],
      "Stream runtime events",
      async () => (await import("./commands/events.ts")).eventsCommand,
    ),
    listed(
      ["support"],
      "Write one archive for a bug report, without secrets",
      async () => (await import("./commands/support.ts")).supportCommand(COMMANDS),
    ),
  ]),
  ...section("Set up a cluster", [
    listed(
      ["gen"],
      "Generate the folder of a cluster, configurations, secrets and certificates",
      async () => (await import("./commands/gen.ts")).genCommand,
    ),
    listed(
      ["machineconfig", "mc"],
      "Generate and patch configuration files",
      async () => (await import("./commands/machineconfig.ts")).machineconfigCommand,
    ),
    listed(
      ["render"],
      "Write and validate the configuration of each node of a folder, offline",
      async () => (await import("./commands/folder.ts")).renderCommand,
    ),
    listed(
      ["validate"],
      "Validate config",
      async () => (await import("./commands/validate.ts")).validateCommand,
    ),
    listed(
      ["serve"],
      "Boot blank machines over the network, and serve the images of a release",
      async () => (await import("./commands/serve.ts")).serveCommand,
    ),
    listed(
      ["bootstrap"],
      "Bootstrap the cluster",
      async () => (await import("./commands/bootstrap.ts")).bootstrapCommand,
    ),
    listed(
      ["kubeconfig"],
      "Download the admin kubeconfig from the node",
      async () => (await import("./commands/kubeconfig.ts")).kubeconfigCommand,
    ),
    listed(
      ["cluster"],
      "Manage local clusters of containers or QEMU machines",
      async () => (await import("./commands/cluster.ts")).clusterCommand,
    ),
    listed(
      ["images"],
      "List the default images used by Talos",
      async () => (await import("./commands/images.ts")).imagesCommand,
    ),
  ]),
  ...section("Change the configuration", [
    listed(
      ["plan"],
      "Show how the cluster differs from its folder",
      async () => (await import("./commands/sync.ts")).planCommand,
    ),
    listed(
      ["sync"],
      "Make the cluster match its folder",
      async () => (await import("./commands/sync.ts")).syncCommand,
    ),
    listed(
      ["apply-config", "apply"],
      "Apply a new configuration to a node",
      async () => (await import("./commands/apply_config.ts")).applyConfigCommand,
    ),
    listed(
      ["edit"],
      "Edit a resource from the default editor",
      async () => (await import("./commands/edit.ts")).editCommand,
    ),
    listed(
      ["patch"],
      "Change the configuration with a part of one, or with a JSON patch",
      async () => (await import("./commands/edit.ts")).patchCommand,
    ),
    listed(
      ["config-history"],
      "List, compare and restore the last configurations of a node",
      async () => (await import("./commands/config_history.ts")).configHistoryCommand,
    ),
  ]),
  ...section("Maintain nodes and the cluster", [
    listed(
      ["upgrade"],
      "Upgrade Talos on the target node",
      async () => (await import("./commands/lifecycle.ts")).upgradeCommand,
    ),
    listed(
      ["upgrade-k8s"],
      "Upgrade Kubernetes control plane in the Talos cluster",
      async () => (await import("./commands/upgrade_k8s.ts")).upgradeK8sCommand,
    ),
    listed(
      ["takeover"],
      "Take over flannel, kube-proxy and CoreDNS from Talos",
      async () => (await import("./commands/takeover.ts")).takeoverCommand,
    ),
    listed(
      ["rollback"],
      "Rollback a node to the previous installation",
      async () => (await import("./commands/rollback.ts")).rollbackCommand,
    ),
    listed(
      ["reboot"],
      "Reboot a node",
      async () => (await import("./commands/lifecycle.ts")).rebootCommand,
    ),
    listed(
      ["shutdown"],
      "Shutdown a node",
      async () => (await import("./commands/lifecycle.ts")).shutdownCommand,
    ),
    listed(
      ["reset"],
      "Reset a node",
      async () => (await import("./commands/lifecycle.ts")).resetCommand,
    ),
    listed(
      ["service", "services"],
      "Retrieve the state of a service (or all services), control service state",
      async () => (await import("./commands/service.ts")).serviceCommand,
    ),
    listed(
      ["restart"],
      "Restart a process",
      async () => (await import("./commands/containers.ts")).restartCommand,
    ),
    listed(
      ["backup"],
      "Save, list, verify and restore the backups of a cluster",
      async () => (await import("./commands/backup.ts")).backupCommand,
    ),
    listed(["etcd"], "Manage etcd", async () => (await import("./commands/etcd.ts")).etcdCommand),
    listed(
      ["rotate-ca"],
      "Replace the CAs of the machine API and of Kubernetes in a running cluster",
      async () => (await import("./commands/rotate_ca.ts")).rotateCaCommand,
    ),
    listed(
      ["image"],
      "List and pull the container images of a node",
      async () => (await import("./commands/node_images.ts")).imageCommand,
    ),
    listed(
      ["wipe"],
      "Erase unused disks",
      async () => (await import("./commands/wipe.ts")).wipeCommand,
    ),
  ]),
  ...section("Inspect a node", [
    listed(
      ["get", "g"],
      "Get a specific resource or list of resources",
      async () => (await import("./commands/get.ts")).getCommand,
    ),
    listed(
      ["version"],
      "Prints the version",
      async () => (await import("./commands/version.ts")).versionCommand,
    ),
    listed(
      ["containers", "c"],
      "List containers",
      async () => (await import("./commands/containers.ts")).containersCommand,
    ),
    listed(
      ["stats"],
      "Get container stats",
      async () => (await import("./commands/containers.ts")).statsCommand,
    ),
    listed(
      ["processes", "p", "ps"],
      "List running processes",
      async () => (await import("./commands/processes.ts")).processesCommand,
    ),
    listed(
      ["memory", "m", "free"],
      "Show memory usage",
      async () => (await import("./commands/memory.ts")).memoryCommand,
    ),
    listed(
      ["time"],
      "Gets current server time",
      async () => (await import("./commands/time.ts")).timeCommand,
    ),
    listed(["disks"], "List disks", async () => (await import("./commands/disks.ts")).disksCommand),
    listed(
      ["mounts", "mount"],
      "List mounts",
      async () => (await import("./commands/mounts.ts")).mountsCommand,
    ),
    listed(
      ["usage", "du"],
      "Retrieve a disk usage",
      async () => (await import("./commands/usage.ts")).usageCommand,
    ),
    listed(
      ["list", "ls"],
      "Retrieve a directory listing",
      async () => (await import("./commands/list.ts")).listCommand,
    ),
    listed(
      ["read", "cat"],
      "Read a file on the machine",
      async () => (await import("./commands/read.ts")).readCommand,
    ),
    listed(
      ["copy", "cp"],
      "Copy data out from the node",
      async () => (await import("./commands/copy.ts")).copyCommand,
    ),
    listed(
      ["interfaces"],
      "List network interfaces",
      async () => (await import("./commands/network.ts")).interfacesCommand,
    ),
    listed(
      ["routes", "route"],
      "List network routes",
      async () => (await import("./commands/network.ts")).routesCommand,
    ),
    listed(
      ["netstat", "ss"],
      "List network connections and sockets",
      async () => (await import("./commands/netstat.ts")).netstatCommand,
    ),
    listed(
      ["pcap", "tcpdump"],
      "Capture network packets",
      async () => (await import("./commands/pcap.ts")).pcapCommand,
    ),
    listed(
      ["inspect"],
      "Inspect internals of Talos",
      async () => (await import("./commands/inspect.ts")).inspectCommand,
    ),
  ]),
  ...section("Set up talosctl", [
    listed(
      ["config"],
      "Manage the client configuration",
      async () => (await import("./commands/config.ts")).configCommand,
    ),
    listed(
      ["completion"],
      `Output shell completion code for the specified shell (${SHELLS.join(", ")})`,
      async () => (await import("./commands/completion.ts")).completionCommand,
    ),
  ]),
  ...section("Commands of Talos 0.9 that are rarely needed", [
    listed(
      ["crashdump"],
      "Dump debug information about the cluster",
      async () => (await import("./commands/crashdump.ts")).crashdumpCommand,
    ),
    listed(
      ["convert-k8s"],
      "Convert Kubernetes control plane from self-hosted (bootkube) to Talos-managed (static pods)",
      async () => (await import("./commands/convert_k8s.ts")).convertK8sCommand,
    ),
    listed(
      ["recover"],
      "Recover a control plane",
      async () => (await import("./commands/lifecycle.ts")).recoverCommand,
    ),
  ]),
  hidden(
    ["config-launch"],
    async () => (await import("./commands/config_launch.ts")).configLaunchCommand,
  ),
  hidden(
    ["container-launch"],
    async () => (await import("./commands/container_launch.ts")).containerLaunchCommand,
  ),
  hidden(["docs"], async () => (await import("./commands/docs.ts")).docsCommand(talosctl)),
  hidden(
    ["__complete"],
    async () => (await import("./commands/completion.ts")).completeCommand(talosctl),
  ),
];
