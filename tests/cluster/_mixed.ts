/** A cluster that real Talos has created, in which each machine can run either system. */
import assert from "node:assert/strict";
import { join } from "node:path";
import {
  IMAGES,
  IMPLICIT_ETCD_IMAGE,
  IMPLICIT_KUBERNETES,
  kubernetesImages,
  NEWER_ETCD_IMAGE,
} from "$lib/config/mod.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { toolsImage } from "../addons/images.ts";
import { PROGRAM } from "../api/talos_client.ts";
import { say } from "../support/served_images.ts";
import { TALOS_ETCD_IMAGE, talosEtcd37Image } from "../support/talos_etcd.ts";
import { TALOS_NODE_PATCH, TalosNodes } from "../support/talos_node.ts";
import type { Run } from "../support/talosctl.ts";
import { ContainerCluster, eventually, VIP } from "./containers.ts";

/** A tag that the registry has, but that neither system uses by default. */
export const OTHER_COREDNS = "registry.k8s.io/coredns/coredns:v1.14.0";
export const WAIT_MS = 300_000;
/** 1.35 is the only minor release that both Talos 1.12 and this system accept. */
const KUBERNETES = IMPLICIT_KUBERNETES;

/** The names under which Talos 1.12.6 asks for the programs that we compile for our own nodes. */
const ALIASES: Readonly<Record<string, readonly string[]>> = {
  [kubernetesImages(KUBERNETES).kubelet]: [`ghcr.io/siderolabs/kubelet:v${KUBERNETES}`],
  [IMAGES.etcd]: [TALOS_ETCD_IMAGE, IMPLICIT_ETCD_IMAGE, IMAGES.etcd],
  [IMAGES.flannel]: ["ghcr.io/siderolabs/flannel:v0.27.4"],
  [IMAGES.coreDns]: ["registry.k8s.io/coredns/coredns:v1.13.2", OTHER_COREDNS],
  [IMAGES.pause]: ["registry.k8s.io/pause:3.10", "registry.k8s.io/pause:3.10.2"],
};

export type System = "talos" | "ours";

export class MixedCluster implements AsyncDisposable {
  /** The system on each machine that is switched on, by address. */
  readonly systems = new Map<string, System>();

  private constructor(
    readonly cluster: ContainerCluster,
    private readonly nodes: TalosNodes,
    readonly endpoint: string,
  ) {}

  /**
   * Creates machines that are switched off, and Talos' configuration files for them. With `etcd37`,
   * Talos runs etcd 3.7 although its files name no image, and our own 3.7 image is served too.
   * `endpoint` is the address of the cluster endpoint.
   */
  static async create(
    masters: number,
    workers: number,
    { etcd37 = false, endpoint = VIP } = {},
  ): Promise<MixedCluster> {
    await using stack = new AsyncDisposableStack();
    const directory = await Deno.makeTempDir({ prefix: "mixed-" });
    const built = [await toolsImage(directory)];
    if (etcd37) built.push(await talosEtcd37Image(directory));
    const aliases = etcd37 ? { ...ALIASES, [IMAGES.etcd]: [IMPLICIT_ETCD_IMAGE] } : ALIASES;
    const cluster = await ContainerCluster.create({
      blank: true,
      masters,
      workers,
      built,
      images: [`:v${KUBERNETES}`, ...etcd37 ? [NEWER_ETCD_IMAGE] : []],
      alias: (name) => aliases[name] ?? name,
    }).finally(() => Deno.remove(directory, { recursive: true }));
    stack.use(cluster);
    await Promise.all(cluster.nodes.map(({ ip }) => cluster.kill(ip)));
    const mixed = new MixedCluster(cluster, await TalosNodes.prepare(cluster.containers), endpoint);
    await mixed.#generateFiles();
    stack.move();
    return mixed;
  }

  async #generateFiles(): Promise<void> {
    const { endpoint } = this;
    const { served, user } = this.cluster;
    const names = served!.images.map(({ name }) => name);
    const [{ value: registries }] = JSON.parse(registryPatch(served!.registry, names));
    const interfaces = [{ interface: "eth0", vip: { ip: VIP } }];
    await user.file("site.yaml", JSON.stringify({ machine: { registries } }));
    await user.file("container.yaml", JSON.stringify(TALOS_NODE_PATCH));
    await user.file("vip.yaml", JSON.stringify({ machine: { network: { interfaces } } }));
    const vipPatch = endpoint === VIP ? " --config-patch-control-plane @vip.yaml" : "";
    await this.talos(
      `gen config demo https://${endpoint}:6443 --output talos --with-docs=false ` +
        `--with-examples=false --kubernetes-version ${KUBERNETES} --config-patch @site.yaml ` +
        `--config-patch @container.yaml${vipPatch}`,
    );
  }

  /** Returns the path of a file in the user's home, where all commands run. */
  path(name: string): string {
    return join(this.cluster.user.home, name);
  }

  /** Runs Talos' client in the cluster's network. It has to succeed. */
  async talos(line: string): Promise<string> {
    return succeeded(await this.#run([PROGRAM], line, "talos's talosctl", {}));
  }

  /** Runs our client in the cluster's network, with the talosconfig that Talos generated. */
  tryTalosctl(line: string): Promise<Run> {
    const [program, env] = this.cluster.user.commandLine([]);
    return this.#run(program, line, "talosctl", env);
  }

  /** Like `tryTalosctl()`, but the command has to succeed. Returns both output streams. */
  async talosctl(line: string): Promise<string> {
    const run = await this.tryTalosctl(line);
    return run.stderr + succeeded(run);
  }

  /** Runs our client, which has to fail with this message. */
  async assertFails(line: string, message: RegExp): Promise<void> {
    const { code, stdout, stderr } = await this.tryTalosctl(line);
    assert.match(stderr + stdout, message);
    assert.equal(code, 1);
  }

  async #run(program: readonly string[], line: string, label: string, env: object): Promise<Run> {
    const { home } = this.cluster.user;
    const command = ["env", "--chdir", home, "timeout", "600", ...program, ...line.split(" ")];
    const all = { ...env, HOME: home, TALOSCONFIG: this.path("talos/talosconfig") };
    const run = await this.cluster.inNetwork(command, all);
    const time = new Date().toISOString().slice(11, 19);
    say(`${time} $ ${label} ${line}\n${run.stderr}${run.stdout}`);
    return run;
  }

  kubectl(line: string): Promise<string> {
    return this.cluster.kubectl.print(line.split(" "));
  }

  /** Returns the file that Talos generated for a machine's role. Both systems get it unchanged. */
  fileOf(address: string): string {
    return `talos/${this.cluster.workers.includes(address) ? "worker" : "controlplane"}.yaml`;
  }

  /** Erases a machine and starts a system on it. Our system then waits for a configuration. */
  async install(address: string, system: System): Promise<void> {
    await this.cluster.erase(address);
    this.systems.set(address, system);
    if (system === "ours") {
      await this.cluster.start(address);
      await eventually(() => this.talosctl(`version --insecure -n ${address}`), WAIT_MS);
      return;
    }
    const config = await Deno.readTextFile(this.path(this.fileOf(address)));
    await this.nodes.start(this.cluster.node(address), config);
  }

  async switchOff(address: string): Promise<void> {
    await this.cluster.kill(address);
    this.systems.delete(address);
  }

  /** Bootstraps a Talos control plane, and points the clients at it. */
  async bootstrap(address: string): Promise<void> {
    await this.talos(`config endpoint ${address}`);
    await eventually(() => this.talos(`bootstrap -n ${address}`), WAIT_MS);
    await this.talos(`kubeconfig ${this.cluster.kubectl.kubeconfig} -n ${address}`);
    // The host can't reach the virtual IP, so kubectl uses the test cluster's load balancer.
    const { balancerPort } = this.cluster.containers.state.containers!;
    await this.kubectl(`config set-cluster demo --server https://127.0.0.1:${balancerPort}`);
  }

  /**
   * Starts a system on a machine, and waits until its Node is ready.
   *
   * @param file the configuration for our system. Default: the one that Talos generated.
   */
  async join(address: string, system: System, file = this.fileOf(address)): Promise<void> {
    await this.install(address, system);
    if (system === "ours") {
      await this.talosctl(`apply-config --insecure -n ${address} -f ${file}`);
    }
    const { name } = this.cluster.node(address);
    await eventually(() => this.kubectl(`wait --for=condition=Ready node/${name}`), WAIT_MS);
    await this.talos(`config endpoint ${this.#controlPlanes().join(" ")}`);
  }

  /** Takes a machine out of the cluster, and switches it off. */
  async remove(address: string): Promise<void> {
    const { name } = this.cluster.node(address);
    if (this.systems.get(address) === "ours") await this.talosctl(`reset -n ${address} --wait`);
    else await this.#leaveTalos(address, name);
    await this.switchOff(address);
    await this.talos(`config endpoint ${this.#controlPlanes().join(" ")}`);
    await eventually(() => this.kubectl(`delete node ${name} --ignore-not-found`), WAIT_MS);
  }

  /** Takes the steps of Talos' graceful reset, which Talos itself skips in a container. */
  async #leaveTalos(address: string, name: string): Promise<void> {
    await this.kubectl(`drain ${name} --ignore-daemonsets --delete-emptydir-data --timeout=5m`);
    if (this.cluster.workers.includes(address)) return;
    if (this.endpoint === VIP) {
      const interfaces = [{ interface: "eth0", $patch: "delete" }];
      const withoutVip = JSON.stringify({ machine: { network: { interfaces } } });
      await this.talos(`patch mc -e ${address} -n ${address} -p ${withoutVip}`);
    }
    await this.talos(`etcd leave -e ${address} -n ${address}`);
  }

  #controlPlanes(): string[] {
    return [...this.systems.keys()].filter((address) => !this.cluster.workers.includes(address));
  }

  /** Waits until both clients' `health` and our `why` pass, through each system's control plane. */
  async checkHealth(): Promise<void> {
    const controlPlanes = this.#controlPlanes();
    const workers = this.cluster.workers.filter((address) => this.systems.has(address));
    const nodes = `--control-plane-nodes ${controlPlanes} --worker-nodes ${workers}`;
    const oneOfEach = new Map(controlPlanes.map((address) => [this.systems.get(address), address]));
    for (const address of oneOfEach.values()) {
      await this.talos(`health -e ${address} -n ${address} ${nodes} --wait-timeout 5m`);
      if (![...this.systems.values()].includes("ours")) continue;
      await this.talosctl(`health -e ${address} -n ${address} ${nodes} --wait-timeout 5m`);
      await eventually(() => this.talosctl(`why -e ${address}`), WAIT_MS);
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.cluster[Symbol.asyncDispose]();
  }
}

function succeeded({ code, stdout, stderr }: Run): string {
  assert.equal(code, 0, stderr + stdout);
  return stdout;
}
