/**
 * Clusters of containers for tests, from `talosctl cluster create --provisioner container`.
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { exists } from "$ffi/testing/skip.ts";
import { withDefaults } from "$lib/cli/mod.ts";
import { parsePatch, type PatchOperation } from "$lib/config/mod.ts";
import { KubeClient } from "$lib/kube/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import { hostFault, run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { BRIDGE } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import { linkOf } from "../../cmd/talosctl/cluster/containers/node_spec.ts";
import { Containers } from "../../cmd/talosctl/cluster/containers/processes.ts";
import { configFile } from "../../cmd/talosctl/cluster/machines.ts";
import { findState, type NodeState } from "../../cmd/talosctl/cluster/state.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { DIST } from "../../mkimage/paths.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { declareTest, imageSkipReason, type Needs } from "../support/boot_test_case.ts";
import { ClusterClients } from "../support/cluster_clients.ts";
import { Kubectl } from "../support/kubectl.ts";
import { builtManifest, until } from "../support/node.ts";
import {
  imagesSkipReason,
  say,
  serveClusterImages,
  type ServedImages,
} from "../support/served_images.ts";
import { type Run, Talosctl } from "../support/talosctl.ts";

/** The virtual IP address of the control planes, with the option `vip`. */
export const VIP = "10.0.2.50";
/** The limit for a step that takes a minute or two on an idle host. */
export const STEP_MS = 10 * 60_000;

const withoutImages = await imagesSkipReason();

/** Declares a test with containers. With `kubernetes: false` it needs no images of Kubernetes. */
export function containerTest(
  name: string,
  fn: () => Promise<void>,
  { kubernetes = true, ...needs }: Needs & { readonly kubernetes?: boolean } = {},
): void {
  const unless = hostFault({ kubernetes }) ?? imageSkipReason() ??
    (kubernetes ? withoutImages : undefined) ?? needs.unless;
  declareTest(name, fn, { ...needs, unless });
}

/** Retries until `attempt` succeeds. */
export function eventually(attempt: () => Promise<unknown>, timeoutMs = STEP_MS): Promise<void> {
  return until(async () => void await attempt(), timeoutMs, undefined, 1_000);
}

export interface ContainerClusterOptions {
  /** Default: `test`. Nodes are named `<name>-master-1` and `<name>-worker-1`. */
  readonly name?: string;
  /** Default: 1. */
  readonly masters?: number;
  /** Default: 0. Without workers, the control planes run all pods. */
  readonly workers?: number;
  /** Whether the endpoint of Kubernetes is `VIP`. Default: a load balancer, or the only node. */
  readonly vip?: boolean;
  /** If false, no images are served and etcd is not bootstrapped. Default: true. */
  readonly kubernetes?: boolean;
  /** Whether the nodes stay in maintenance mode, for `sync` with `folder`. */
  readonly blank?: boolean;
  /** Changes to the generated configuration, applied after the registry is set. */
  readonly patch?: readonly PatchOperation[];
  /** Substrings of additional image names to serve. */
  readonly images?: readonly string[];
  /** Images of this project to serve. */
  readonly built?: readonly BuiltImage[];
  /** Returns further names under which an image is served. */
  readonly alias?: (name: string) => string | readonly string[];
  /** Additional flags of `cluster create`. */
  readonly flags?: readonly string[];
}

/**
 * A cluster of containers. Methods take a node by its name or its address. The addresses count from
 * 10.0.2.15, control planes first.
 */
export class ContainerCluster extends ClusterClients implements AsyncDisposable {
  nodes: readonly NodeState[];
  /** Addresses of the workers. */
  readonly workers: readonly string[];

  private constructor(
    readonly containers: Containers,
    user: Talosctl,
    kubectl: Kubectl,
    private readonly all: AsyncDisposableStack,
    /** Undefined without Kubernetes. */
    readonly served: ServedImages | undefined,
  ) {
    const { nodes } = containers.state;
    super(nodes.filter(({ type }) => type !== "join").map(({ ip }) => ip), user, kubectl);
    this.nodes = nodes;
    this.workers = nodes.filter(({ type }) => type === "join").map(({ ip }) => ip);
  }

  /** Creates a cluster from the image in dist/, and waits until it is healthy. */
  static async create(options: ContainerClusterOptions = {}): Promise<ContainerCluster> {
    const { name = "test", masters = 1, workers = 0, kubernetes = true } = options;
    await using all = new AsyncDisposableStack();
    const user = all.use(await Talosctl.make(""));
    const served = kubernetes
      ? all.use(
        await serveClusterImages(
          join(user.home, "registry"),
          options.images,
          options.built,
          options.alias,
        ),
      )
      : undefined;
    const registry = served &&
      registryPatch(served.registry, served.images.map(({ name }) => name));
    const patch = [...registry ? parsePatch(registry) : [], ...options.patch ?? []];
    const kubeconfig = join(user.home, "kubeconfig");
    const began = performance.now();
    all.use(user.runAtEnd(["cluster", "destroy", "--name", name]));
    const created = await user.run([
      ...["cluster", "create", "--provisioner", "container", "--name", name],
      ...["--masters", `${masters}`, "--workers", `${workers}`],
      ...options.blank ? ["--blank", "--folder", join(user.home, "folder")] : [],
      ...options.vip ? ["--use-vip"] : [],
      ...kubernetes ? [] : ["--skip-kubernetes"],
      ...["--config-patch", JSON.stringify(patch)],
      ...withDefaults({
        "initrd-path": join(DIST, "initramfs-amd64.xz"),
        "wait-timeout": `${STEP_MS}ms`,
      }, options.flags ?? []),
    ], { KUBECONFIG: kubeconfig });
    assert.equal(created.code, 0, created.stderr);
    const seconds = Math.round((performance.now() - began) / 1_000);
    say(
      `${masters + workers} nodes are up after ${seconds} s, load ${Deno.loadavg()[0]?.toFixed(1)}`,
    );
    const directory = join(user.home, ".talos", "clusters", name);
    const containers = new Containers(directory, (await findState(directory))!);
    const kubectl = new Kubectl(served?.kubectl ?? "kubectl", kubeconfig);
    return new ContainerCluster(containers, user, kubectl, all.move(), served);
  }

  /** The folder of a cluster with the option `blank`. */
  get folder(): string {
    return this.containers.state.folder!;
  }

  /** Starts a blank node, and lists it in `nodes` and in the folder. */
  async add(role: "control-plane" | "worker"): Promise<NodeState> {
    const { directory, state } = this.containers;
    await this.user.print(["cluster", "add", "--name", state.name, "--role", role]);
    this.nodes = (await findState(directory))!.nodes;
    return this.nodes.at(-1)!;
  }

  /** Writes the file of `kubectl`, after blank nodes have become a cluster. */
  async fetchKubeconfig(): Promise<void> {
    await this.user.print(["kubeconfig", "--merge=false", "--force", this.kubectl.kubeconfig]);
  }

  /** Returns a client with the rights of `kubectl`, for objects that are too large for it. */
  async kubeClient(): Promise<KubeClient> {
    const text = await this.kubectl.print(["config", "view", "--raw", "--minify", "-o", "json"]);
    const { clusters: [{ cluster: server }], users: [{ user }] } = JSON.parse(text);
    return new KubeClient({
      url: server.server,
      ca: atob(server["certificate-authority-data"]),
      client: { crt: atob(user["client-certificate-data"]), key: atob(user["client-key-data"]) },
    });
  }

  /** All names, sorted. */
  get names(): string[] {
    return this.nodes.map(({ name }) => name).toSorted();
  }

  node(which: string): NodeState {
    const node = this.nodes.find(({ name, ip }) => which === name || which === ip);
    assert.ok(node, `there is no node ${which}`);
    return node;
  }

  /** Runs talosctl against one node, without a detour through another. Returns its output. */
  talosctl(node: string, ...args: string[]): Promise<string> {
    const { address } = this.node(node);
    return this.user.print(["-e", address, "-n", address, ...args]);
  }

  /** The endpoint is one of the nodes, because the others may be disconnected. */
  protected override through(addresses: readonly string[]): string[] {
    return ["-e", this.node(addresses[0]!).address, ...super.through(addresses)];
  }

  /** Kills all processes of a node. It stays off until `start`. */
  async kill(node: string): Promise<void> {
    assert.ok(await this.containers.stop(this.node(node), "SIGKILL", STEP_MS));
  }

  /** Switches a node on, unless it runs. Does not wait for it. */
  async start(node: string): Promise<void> {
    await this.containers.start(this.node(node));
  }

  /** Whether a node is switched on. That includes its reboots. */
  async isOn(node: string): Promise<boolean> {
    return await this.containers.process(this.node(node)) !== undefined;
  }

  /** Drops all packets of a node, or passes them again. A reboot connects it, too. */
  async setLink(node: string, up: boolean): Promise<void> {
    const bridge = up ? ["master", BRIDGE] : ["nomaster"];
    const link = ["link", "set", linkOf(this.node(node)), ...bridge];
    const [program = "", ...args] = await this.containers.inside("ip", ...link);
    await run(program, ...args);
  }

  /** Sends a node in maintenance mode, as after a reset, its first configuration again. */
  async configure(node: string): Promise<void> {
    const { address } = this.node(node);
    const args = ["apply-config", "--insecure", "-n", address, "-f", this.configFile(node)];
    await eventually(() => this.user.print(args));
  }

  /** Empties /var and STATE of a node that is off, as if it was replaced by a blank one. */
  async erase(node: string): Promise<void> {
    const volumes = [this.path(node, "var"), this.path(node, "state")];
    await run("find", ...volumes, "-mindepth", "1", "-delete");
  }

  /** Returns how often a node has started. */
  async boots(node: string): Promise<number> {
    return (await this.console(node)).split("machined is starting").length - 1;
  }

  /** Returns the path of the configuration with which a node was created. */
  configFile(node: string): string {
    return configFile(this.containers.directory, this.node(node));
  }

  /** Returns the path on this host of the node's `var`, `state` or `console.log`. */
  path(node: string, name: "var" | "state" | "console.log"): string {
    return join(this.containers.directory, this.node(node).name, name);
  }

  /** Returns what machined has printed in all boots of a node. */
  console(node: string): Promise<string> {
    return Deno.readTextFile(this.path(node, "console.log"));
  }

  /** Runs a program of this host in the cluster's network, where it has the address 10.0.2.2. */
  async inNetwork(command: readonly string[], env: Record<string, string> = {}): Promise<Run> {
    return await output(await this.networkCommand(command), env);
  }

  /** Returns the command that `inNetwork` runs, for programs that keep running. */
  async networkCommand(command: readonly string[]): Promise<string[]> {
    const network = await this.containers.process();
    assert.ok(network, "the cluster is not running");
    return ["nsenter", `--net=/proc/${network.pid}/ns/net`, "--", ...command];
  }

  /** Runs a program as root of a node. The image has no shell. */
  async onNode(node: string, command: readonly string[]): Promise<Run> {
    const { name } = this.node(node);
    return await output(await this.containers.runc("exec", "--cgroup", "init", name, ...command));
  }

  /** Returns the path of Deno on a node. A compiled node has none, so it gets a copy in /var. */
  async denoOn(node: string): Promise<string> {
    if ((await builtManifest()).layout === "portable") return NODE_FILES.runtime;
    const copy = join(this.path(node, "var"), "deno");
    if (!await exists(copy)) {
      // Several calls can arrive at once, and none may run a partial copy.
      const partial = `${copy}.${crypto.randomUUID()}`;
      await Deno.copyFile(Deno.execPath(), partial);
      await Deno.rename(partial, copy);
    }
    return "/var/deno";
  }

  /** Runs JavaScript as root of a node, and returns its output. Fails if the script does. */
  async evaluate(node: string, script: string): Promise<string> {
    const { code, stdout, stderr } = await this.onNode(node, [
      await this.denoOn(node),
      "eval",
      script,
    ]);
    assert.equal(code, 0, stderr);
    return stdout.trim();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.all.disposeAsync();
  }
}

async function output([program = "", ...args]: string[], env = {}): Promise<Run> {
  const { code, stdout, stderr } = await new Deno.Command(program, { args, env, stdin: "null" })
    .output();
  const decoder = new TextDecoder();
  return { code, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
}
