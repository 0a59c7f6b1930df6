/** Starts and stops the network and the nodes of a cluster of containers. */
import { join, resolve } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { removeTree } from "$lib/files/mod.ts";
import { parseManifest } from "$lib/image/mod.ts";
import { isRunning } from "$lib/process/mod.ts";
import { SECRET, writeWhole } from "../../files.ts";
import type { Host } from "../../host.ts";
import { firstLine } from "../launch.ts";
import { configFile } from "../machines.ts";
import { cardAddress, type ClusterNetwork } from "../network.ts";
import { getProcessRef, type ProcessRef } from "../process.ts";
import { NODE_FILES } from "../qemu.ts";
import type { ClusterState, NodeState } from "../state.ts";
import { lastLines } from "../wait.ts";
import { createGroup, removeGroup } from "./cgroup.ts";
import { run } from "./host_tools.ts";
import {
  BRIDGE,
  namedServers,
  type NetworkSettings,
  SCRATCH,
  SOCKETS,
  UPDATE_FILE,
} from "./network_process.ts";
import { linkOf, type NodeSpec, nodeSpec } from "./node_spec.ts";
import { requestUpdate } from "./relay.ts";
import { NODE_IDS, UNPACKED } from "./root_filesystem.ts";

/** The file that identifies the process of the network or of a node, in its directory. */
const PROCESS = "process.json";
const NETWORK_LOG = "network.log";
const NETWORK_MS = 120_000;
const POLL_MS = 100;

/**
 * Runs a node until it powers off. In a PID namespace, reboot(2) ends PID 1 with SIGHUP for a
 * restart, which runc reports as 129. The node's root gets only those files of its control group
 * that delegation needs.
 *
 * The link is deleted on exit because the kernel can keep the node's network namespace for minutes.
 * Until then, the node would still respond to ARP and ping on all its addresses.
 */
const NODE_SCRIPT = `
cd "$1" && exec >>${NODE_FILES.console} 2>&1 || exit
name=$2 link=$3 mac=$4 mtu=$5 group=/sys/fs/cgroup/$2
trap 'ip link delete "$link" 2>/dev/null' EXIT
while :; do
  ip link delete "$link" 2>/dev/null
  ip link add "$link" mtu "$mtu" master ${BRIDGE} up \\
      type veth peer "$link"p mtu "$mtu" address "$mac" &&
    mkdir -p -m 755 "$group" &&
    chown ${NODE_IDS.first}:${NODE_IDS.first} "$group" "$group"/cgroup.procs \\
      "$group"/cgroup.threads "$group"/cgroup.subtree_control || exit
  ../${UNPACKED.runc} --root ${SCRATCH}/runc run "$name"
  [ $? = 129 ] || exit
done`;

/** The processes of the cluster in one directory. */
export class Containers {
  readonly directory: string;
  readonly #network: ClusterNetwork;

  constructor(directory: string, readonly state: ClusterState) {
    if (!state.containers) {
      throw new TypeError(`Cannot use "${directory}": it is not a container cluster`);
    }
    this.directory = resolve(directory);
    this.#network = state.containers.network;
  }

  /** Returns the process of a node, or else of the network. Undefined if it does not run. */
  async process(node?: NodeState): Promise<ProcessRef | undefined> {
    const path = join(this.directory, node?.name ?? "", PROCESS);
    const process = await Deno.readTextFile(path).then(JSON.parse).catch(() => undefined);
    return process && await isRunning(process) ? process : undefined;
  }

  /** Starts the network, unless it runs. */
  async startNetwork({ self }: Pick<Host, "self">): Promise<void> {
    if (await this.process()) return;
    const { directory, state: { nodes, containers } } = this;
    const resolvers = await Deno.readTextFile("/etc/resolv.conf").catch(() => "");
    const settings: NetworkSettings = {
      network: this.#network,
      nodes,
      balancerPort: containers?.balancerPort,
      named: await this.#saveNetwork([]),
      nameserver: /^nameserver\s+(\S+)/m.exec(resolvers)?.[1] ?? "127.0.0.1",
      group: await createGroup(directory),
    };
    for (const name of Object.values(SOCKETS)) await removeTree(join(directory, name));
    const child = new Deno.Command("sh", {
      args: ["-c", `unset TMPDIR; exec "$@" 2>${NETWORK_LOG}`, "sh", ...self, "container-launch"],
      cwd: directory,
      stdin: "piped",
      stdout: "piped",
      stderr: "null",
      detached: true,
    }).spawn();
    child.unref();
    const writer = child.stdin.getWriter();
    await writer.write(new TextEncoder().encode(`${JSON.stringify(settings)}\n`));
    await writer.close();
    const pid = Number(await firstLine(child.stdout, NETWORK_MS));
    if (pid > 0) return await this.#record(await getProcessRef("network", pid));
    await removeGroup(directory);
    const reason = lastLines(await Deno.readTextFile(join(directory, NETWORK_LOG)), 3).join("; ");
    throw new Error(`Cannot create the cluster network: ${reason || "timed out"}`);
  }

  /** Tells the network of new nodes in the state, and of the servers that `configs` name. */
  async updateNetwork(configs: readonly string[] = []): Promise<void> {
    await this.#saveNetwork(configs);
    const network = await this.process();
    if (!network) return;
    for (const name of Object.values(SOCKETS)) {
      // The real path can be too long for a socket.
      if (await requestUpdate(`/proc/${network.pid}/cwd/${name}`)) continue;
      throw new Error(
        `Cannot update the network for cluster "${this.state.name}": ` +
          "stop the cluster and start it again",
      );
    }
  }

  /** Returns all servers that a configuration has ever named, the oldest first. */
  async #saveNetwork(configs: readonly string[]): Promise<string[]> {
    const { directory, state: { nodes } } = this;
    const read = (path: string) => Deno.readTextFile(path).catch(() => "{}");
    const first = await Promise.all(nodes.map((node) => read(configFile(directory, node))));
    const former: string[] = JSON.parse(await read(join(directory, UPDATE_FILE))).named ?? [];
    const named = [...new Set([...former, ...namedServers([...first, ...configs])])];
    await writeWhole(join(directory, UPDATE_FILE), JSON.stringify({ nodes, named }), SECRET);
    return named;
  }

  /**
   * Starts a node, unless it runs. Returns its process, which lasts over reboots.
   *
   * @param adapt changes the container, so that a test can run another system in the node's place
   */
  async start(node: NodeState, adapt = (spec: NodeSpec): object => spec): Promise<ProcessRef> {
    const running = await this.process(node);
    if (running) return running;
    const bundle = join(this.directory, node.name);
    const manifest = await Deno.readTextFile(join(this.directory, UNPACKED.image, "manifest.json"));
    const { layout } = parseManifest(manifest);
    const spec = JSON.stringify(adapt(nodeSpec(this.directory, node, this.#network, layout)));
    await writeWhole(join(bundle, "config.json"), spec, SECRET);
    await Deno.writeTextFile(join(bundle, NODE_FILES.console), "", { append: true, mode: 0o600 });
    const values = [bundle, node.name, linkOf(node), cardAddress(node), String(this.#network.mtu)];
    const [program = "", ...args] = await this.inside("sh", "-c", NODE_SCRIPT, "sh", ...values);
    const child = new Deno.Command(program, {
      args,
      stdin: "null",
      stdout: "null",
      stderr: "null",
      detached: true,
    }).spawn();
    child.unref();
    const process = await getProcessRef("container", child.pid);
    await this.#record(process, node);
    return process;
  }

  /**
   * Signals PID 1 of a node, and returns whether the node has ended within `limitMs`. SIGTERM is
   * like the power button, and SIGKILL like a power failure, except that no written data is lost.
   */
  async stop(node: NodeState, signal: "SIGTERM" | "SIGKILL", limitMs: number): Promise<boolean> {
    const deadline = systemClock.monotonic() + limitMs;
    for (let isSent = false; await this.process(node); await systemClock.sleep(POLL_MS)) {
      if (systemClock.monotonic() > deadline) return false;
      // There is no container to signal for a moment during a start or a reboot.
      if (isSent && signal === "SIGTERM") continue;
      isSent = await this.runc("kill", node.name, signal)
        .then(([program = "", ...args]) => run(program, ...args)).then(() => true, () => false);
    }
    return true;
  }

  /** Returns a command that runs in the namespaces of the cluster, as root of the host. */
  async inside(...command: readonly string[]): Promise<string[]> {
    const network = await this.process();
    if (!network) throw new Error(`Cannot enter cluster "${this.state.name}": it is not running`);
    const of = `/proc/${network.pid}/ns`;
    return [
      ...["nsenter", `--net=${of}/net`, `--mount=${of}/mnt`, `--pid=${of}/pid_for_children`],
      ...["--", ...command],
    ];
  }

  /** Returns a command of runc. The ID of a container is the name of its node. */
  runc(...args: readonly string[]): Promise<string[]> {
    return this.inside(join(this.directory, UNPACKED.runc), "--root", `${SCRATCH}/runc`, ...args);
  }

  async #record(process: ProcessRef, node?: NodeState): Promise<void> {
    const path = join(this.directory, node?.name ?? "", PROCESS);
    await writeWhole(path, JSON.stringify(process), SECRET);
  }
}
