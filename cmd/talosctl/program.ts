import { type Command, type Entry, flag, type Output, type Program } from "$lib/cli/mod.ts";
import { maskSecrets } from "$lib/text/mod.ts";
import type { FolderIdentity } from "./client/enclosing_folder.ts";
import type { FolderContext } from "./client/folder_target.ts";
import { isReadOnly } from "./client/read_only.ts";
import type { Host } from "./host.ts";
import { Session } from "./session.ts";
import { unusedFlags } from "./unused_flags.ts";

function globalFlags({ env, home }: Host): Program<Session>["globals"] {
  return {
    context: flag.string("talosconfig context to use instead of the current one", {
      lastWins: true,
    }),
    endpoints: flag.list(
      "nodes to connect to, which forward requests to --nodes (default: from the context)",
      { short: "e" },
    ),
    folder: flag.string(
      "connect with the credentials in this cluster folder instead of a talosconfig",
    ),
    nodes: flag.list("nodes to run the command on", { short: "n" }),
    talosconfig: flag.string("client configuration file with your contexts and credentials", {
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
    description: "talosctl installs, configures, upgrades and troubleshoots Kubernetes nodes.",
    globals: globalFlags(host),
    commands: COMMANDS,
    warnings: unusedFlags,
    explain: async (command, word) => (await import("./unsupported.ts")).explain(command, word),
    session: (parsed, name) => {
      const command = name ? { name, isReadOnly: isReadOnly(name, parsed) } : undefined;
      const source = { command, readFolder, readIdentity };
      const session = new Session(parsed.flags, output, host, parsed.given, source);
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
      return session.out.withCluster(maskSecrets(message));
    },
  };
}

async function readFolder(host: Host, path: string): Promise<FolderContext> {
  return await (await import("./folder/context.ts")).readFolderContext(host, path);
}

async function readIdentity(host: Host, path: string): Promise<FolderIdentity> {
  return await (await import("./folder/identity.ts")).readFolderIdentity(host, path);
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
  ...section("Troubleshoot", [
    listed(
      ["status"],
      "Show the status of every node",
      async () => (await import("./commands/status.ts")).statusCommand,
    ),
    listed(
      ["why"],
      "Explain what is wrong with the cluster and how to fix it",
      async () => (await import("./commands/why.ts")).whyCommand,
    ),
    listed(
      ["health"],
      "Wait until the cluster is healthy",
      async () => (await import("./commands/health.ts")).healthCommand,
    ),
    listed(
      ["dashboard"],
      "Monitor nodes in a live terminal dashboard",
      async () => (await import("./commands/dashboard.ts")).dashboardCommand,
    ),
    listed(
      ["probe"],
      "Test connectivity from a node to a host, port or URL",
      async () => (await import("./commands/probe.ts")).probeCommand,
    ),
    listed(
      ["logs"],
      "Print a service's or container's logs",
      async () => (await import("./commands/logs.ts")).logsCommand,
    ),
    listed(
      ["dmesg"],
      "Print the kernel log",
      async () => (await import("./commands/dmesg.ts")).dmesgCommand,
    ),
    listed(
      ["events"],
      "Watch boot and service events as they happen",
      async () => (await import("./commands/events.ts")).eventsCommand,
    ),
    listed(
      ["support"],
      "Create a support bundle for a bug report, with secrets removed",
      async () => (await import("./commands/support.ts")).supportCommand(COMMANDS),
    ),
  ]),
  ...section("Set up a cluster", [
    listed(
      ["gen"],
      "Generate cluster folders, machine configurations, secrets and certificates",
      async () => (await import("./commands/gen.ts")).genCommand,
    ),
    listed(
      ["machineconfig", "mc"],
      "Generate and patch machine configuration files",
      async () => (await import("./commands/machineconfig.ts")).machineconfigCommand,
    ),
    listed(
      ["render"],
      "Render and validate a cluster folder's machine configurations offline",
      async () => (await import("./commands/folder.ts")).renderCommand,
    ),
    listed(
      ["validate"],
      "Check a machine configuration file for errors",
      async () => (await import("./commands/validate.ts")).validateCommand,
    ),
    listed(
      ["serve"],
      "Network-boot new machines and serve a release's container images",
      async () => (await import("./commands/serve.ts")).serveCommand,
    ),
    listed(
      ["bootstrap"],
      "Start etcd and Kubernetes on a new cluster",
      async () => (await import("./commands/bootstrap.ts")).bootstrapCommand,
    ),
    listed(
      ["kubeconfig"],
      "Get admin credentials for kubectl",
      async () => (await import("./commands/kubeconfig.ts")).kubeconfigCommand,
    ),
    listed(
      ["cluster"],
      "Run local clusters in QEMU or containers",
      async () => (await import("./commands/cluster.ts")).clusterCommand,
    ),
    listed(
      ["images"],
      "List the container images that a new cluster needs",
      async () => (await import("./commands/images.ts")).imagesCommand,
    ),
  ]),
  ...section("Change the configuration", [
    listed(
      ["plan"],
      "Preview the changes that sync would make",
      async () => (await import("./commands/sync.ts")).planCommand,
    ),
    listed(
      ["sync"],
      "Update the cluster to match its cluster folder",
      async () => (await import("./commands/sync.ts")).syncCommand,
    ),
    listed(
      ["apply-config", "apply"],
      "Send a machine configuration file to nodes",
      async () => (await import("./commands/apply_config.ts")).applyConfigCommand,
    ),
    listed(
      ["edit"],
      "Change a node's machine configuration in your editor",
      async () => (await import("./commands/edit.ts")).editCommand,
    ),
    listed(
      ["patch"],
      "Update fields in a node's machine configuration",
      async () => (await import("./commands/edit.ts")).patchCommand,
    ),
    listed(
      ["config-history"],
      "List, compare and restore a node's recent configurations",
      async () => (await import("./commands/config_history.ts")).configHistoryCommand,
    ),
  ]),
  ...section("Maintain nodes and the cluster", [
    listed(
      ["upgrade"],
      "Upgrade the operating system to another release",
      async () => (await import("./commands/lifecycle.ts")).upgradeCommand,
    ),
    listed(
      ["upgrade-k8s"],
      "Upgrade Kubernetes on all nodes",
      async () => (await import("./commands/upgrade_k8s.ts")).upgradeK8sCommand,
    ),
    listed(
      ["check-move"],
      "Check whether a Talos node can be replaced, before you erase it",
      async () => (await import("./commands/check_move.ts")).checkMoveCommand,
    ),
    listed(
      ["takeover"],
      "Take over managing flannel, kube-proxy and CoreDNS from Talos",
      async () => (await import("./commands/takeover.ts")).takeoverCommand,
    ),
    listed(
      ["rollback"],
      "Return nodes to their previous release",
      async () => (await import("./commands/rollback.ts")).rollbackCommand,
    ),
    listed(
      ["reboot"],
      "Drain and reboot nodes",
      async () => (await import("./commands/lifecycle.ts")).rebootCommand,
    ),
    listed(
      ["shutdown"],
      "Drain and power off nodes",
      async () => (await import("./commands/lifecycle.ts")).shutdownCommand,
    ),
    listed(
      ["reset"],
      "Remove nodes from the cluster and erase them",
      async () => (await import("./commands/lifecycle.ts")).resetCommand,
    ),
    listed(
      ["service", "services"],
      "List, inspect, start, stop or restart system services",
      async () => (await import("./commands/service.ts")).serviceCommand,
    ),
    listed(
      ["restart"],
      "Restart a container",
      async () => (await import("./commands/containers.ts")).restartCommand,
    ),
    listed(
      ["backup"],
      "Create, list, verify and restore cluster backups",
      async () => (await import("./commands/backup.ts")).backupCommand,
    ),
    listed(
      ["etcd"],
      "Inspect, maintain and recover the etcd cluster",
      async () => (await import("./commands/etcd.ts")).etcdCommand,
    ),
    listed(
      ["rotate-ca"],
      "Rotate the Talos API and Kubernetes certificate authorities",
      async () => (await import("./commands/rotate_ca.ts")).rotateCaCommand,
    ),
    listed(
      ["image"],
      "List and pull container images on a node",
      async () => (await import("./commands/node_images.ts")).imageCommand,
    ),
    listed(
      ["wipe"],
      "Erase unused disks and partitions",
      async () => (await import("./commands/wipe.ts")).wipeCommand,
    ),
  ]),
  ...section("Inspect a node", [
    listed(
      ["get", "g"],
      "Display a node's resources",
      async () => (await import("./commands/get.ts")).getCommand,
    ),
    listed(
      ["version"],
      "Show the client and node versions",
      async () => (await import("./commands/version.ts")).versionCommand,
    ),
    listed(
      ["containers", "c"],
      "List system or Kubernetes containers",
      async () => (await import("./commands/containers.ts")).containersCommand,
    ),
    listed(
      ["stats"],
      "Show CPU and memory usage by container",
      async () => (await import("./commands/containers.ts")).statsCommand,
    ),
    listed(
      ["processes", "p", "ps"],
      "Show processes with their CPU and memory usage",
      async () => (await import("./commands/processes.ts")).processesCommand,
    ),
    listed(
      ["memory", "m", "free"],
      "Show used and available memory",
      async () => (await import("./commands/memory.ts")).memoryCommand,
    ),
    listed(
      ["time"],
      "Compare a node's clock with an NTP server",
      async () => (await import("./commands/time.ts")).timeCommand,
    ),
    listed(
      ["disks"],
      "List disks with their model and size",
      async () => (await import("./commands/disks.ts")).disksCommand,
    ),
    listed(
      ["mounts", "mount"],
      "Show mounted filesystems and their free space",
      async () => (await import("./commands/mounts.ts")).mountsCommand,
    ),
    listed(
      ["usage", "du"],
      "Show how much disk space files and directories use",
      async () => (await import("./commands/usage.ts")).usageCommand,
    ),
    listed(
      ["list", "ls"],
      "List the files in a directory",
      async () => (await import("./commands/list.ts")).listCommand,
    ),
    listed(
      ["read", "cat"],
      "Print a file's contents",
      async () => (await import("./commands/read.ts")).readCommand,
    ),
    listed(
      ["copy", "cp"],
      "Download a file or directory from a node",
      async () => (await import("./commands/copy.ts")).copyCommand,
    ),
    listed(
      ["interfaces"],
      "Show network interfaces and their addresses",
      async () => (await import("./commands/network.ts")).interfacesCommand,
    ),
    listed(
      ["routes", "route"],
      "Show the routing table",
      async () => (await import("./commands/network.ts")).routesCommand,
    ),
    listed(
      ["netstat", "ss"],
      "Show open sockets and connections",
      async () => (await import("./commands/netstat.ts")).netstatCommand,
    ),
    listed(
      ["pcap", "tcpdump"],
      "Capture network traffic in pcap format",
      async () => (await import("./commands/pcap.ts")).pcapCommand,
    ),
    listed(
      ["inspect"],
      "Show how a node's controllers depend on each other",
      async () => (await import("./commands/inspect.ts")).inspectCommand,
    ),
  ]),
  ...section("Set up talosctl", [
    listed(
      ["config"],
      "Manage the contexts and credentials in your talosconfig",
      async () => (await import("./commands/config.ts")).configCommand,
    ),
    listed(
      ["completion"],
      "Print a tab completion script for bash, fish or zsh",
      async () => (await import("./commands/completion.ts")).completionCommand,
    ),
  ]),
  ...section("Legacy commands from Talos 0.9", [
    listed(
      ["crashdump"],
      "Print service states and logs for debugging (see also: support)",
      async () => (await import("./commands/crashdump.ts")).crashdumpCommand,
    ),
    listed(
      ["convert-k8s"],
      "Check whether the control plane is still self-hosted",
      async () => (await import("./commands/convert_k8s.ts")).convertK8sCommand,
    ),
    listed(
      ["recover"],
      "No longer supported (see: etcd recover, backup restore)",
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
