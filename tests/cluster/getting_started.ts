/**
 * The getting-started guide of Talos 1.12, with only its `talosctl`: a control plane in a
 * container, and a worker in a container or a virtual machine.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMPLICIT_ETCD_IMAGE, parsePatch } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import { NO_ELECTION_ARGUMENTS } from "../../cmd/talosctl/cluster/generate.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { until } from "../support/node.ts";
import { say, serveClusterImages } from "../support/served_images.ts";
import type { Run } from "../support/talosctl.ts";
import { PROGRAM } from "../api/talos_client.ts";
import { ContainerCluster } from "./containers.ts";

export const CONTROL_PLANE = "10.0.2.15";
/** The client knows no later minor version. */
export const KUBERNETES = "1.35.4";

export interface Site {
  /** The address of the worker. */
  readonly worker: string;
  /** Whether the worker is a container. Otherwise the caller starts it. */
  readonly isContainer: boolean;
  /** The time limit of a command, and of a wait. */
  readonly limitMs: number;
  /** A further mirror of `IMAGE_PREFIX`. */
  readonly installers?: string;
}

/** Nodes in maintenance mode, and the steps of the guide. */
export class GettingStarted implements AsyncDisposable {
  /** Returns the console of a worker that is not a container. */
  machineConsole: () => Promise<string> = () => Promise.resolve("");

  private constructor(
    readonly site: Site,
    readonly cluster: ContainerCluster,
    private readonly parts: { registries: unknown; kubectl: string; all: AsyncDisposableStack },
  ) {}

  static async prepare(site: Site): Promise<GettingStarted> {
    await using all = new AsyncDisposableStack();
    const directory = await Deno.makeTempDir({ prefix: "getting-started-" });
    all.defer(() => Deno.remove(directory, { recursive: true }));
    // The files of this client name no image of etcd.
    const images = [`:v${KUBERNETES}`, IMPLICIT_ETCD_IMAGE];
    const served = all.use(await serveClusterImages(directory, images));
    const patch = JSON.parse(registryPatch(served.registry, served.images.map(({ name }) => name)));
    const registries = patch[0].value;
    if (site.installers) registries.mirrors[IMAGE_PREFIX].endpoints.push(site.installers);
    // Nodes reach only those ports of the host that their first configuration names.
    const cluster = all.use(
      await ContainerCluster.create({
        name: "started",
        workers: site.isContainer ? 1 : 0,
        kubernetes: false,
        patch: parsePatch(JSON.stringify(patch)),
      }),
    );
    for (const { ip } of cluster.nodes) {
      await cluster.kill(ip);
      await cluster.erase(ip);
      await cluster.start(ip);
    }
    return new GettingStarted(site, cluster, {
      registries,
      kubectl: served.kubectl,
      all: all.move(),
    });
  }

  /** Returns the path of a file of the user. */
  path(name: string): string {
    return join(this.cluster.user.home, "guide", name);
  }

  /** Runs a program in the cluster's network, with the files of the user. */
  run(command: readonly string[]): Promise<Run> {
    return this.cluster.inNetwork(["timeout", `${this.site.limitMs / 1_000}`, ...command], {
      HOME: this.cluster.user.home,
      TALOSCONFIG: this.path("talosconfig"),
      KUBECONFIG: this.path("kubeconfig"),
      TERM: "xterm",
    });
  }

  /** Runs the client, which must end by itself with success. Returns all its output. */
  async talosctl(command: string, expected = /^/): Promise<string> {
    const { code, stdout, stderr } = await this.run([PROGRAM, ...command.split(" ")]);
    const output = stdout + stderr;
    assert.ok(code === 0 && expected.test(output), `${command} gave ${code}:\n${output}`);
    return output;
  }

  async kubectl(command: string): Promise<string> {
    const { code, stdout, stderr } = await this.run([this.parts.kubectl, ...command.split(" ")]);
    assert.equal(code, 0, stderr);
    return stdout;
  }

  /** Retries until `attempt` succeeds. */
  eventually(attempt: () => Promise<unknown>): Promise<void> {
    return until(async () => void await attempt(), this.site.limitMs, undefined, 3_000);
  }

  /** Runs a step. Its error has the end of each console. */
  async step(work: () => Promise<unknown>): Promise<void> {
    try {
      await work();
    } catch (cause) {
      const consoles = this.cluster.nodes.map(({ ip }) => this.cluster.console(ip));
      const ends = (await Promise.all([...consoles, this.machineConsole()]))
        .map((text) => text.split("\n").slice(-100).join("\n"));
      throw new Error([messageOf(cause), ...ends].join("\n--- console\n"), { cause });
    }
  }

  /** Lists the disks of the nodes, and generates their files. `disks` is that of the worker. */
  async generate(disks: RegExp, workerPatch = "machine: {}"): Promise<void> {
    await this.eventually(() => this.talosctl(`get disks --insecure --nodes ${CONTROL_PLANE}`));
    await this.eventually(() =>
      this.talosctl(`get disks --insecure --nodes ${this.site.worker}`, disks)
    );
    const { user } = this.cluster;
    // The network has no time server, and a busy host must not cause elections.
    const machine = { registries: this.parts.registries, time: { disabled: true } };
    const component = { extraArgs: NO_ELECTION_ARGUMENTS };
    const cluster = { controllerManager: component, scheduler: component };
    await this.talosctl([
      `gen config orchard https://${CONTROL_PLANE}:6443 --install-disk /dev/vda`,
      `--kubernetes-version ${KUBERNETES} --output ${this.path("")}`,
      `--config-patch @${await user.file("all.yaml", JSON.stringify({ machine }))}`,
      `--config-patch-control-plane @${await user.file("cp.yaml", JSON.stringify({ cluster }))}`,
      `--config-patch-worker @${await user.file("worker.yaml", workerPatch)}`,
    ].join(" "));
  }

  /** Sends the files, and bootstraps the control plane. */
  async configure(): Promise<void> {
    const files = { [CONTROL_PLANE]: "controlplane.yaml", [this.site.worker]: "worker.yaml" };
    for (const [node, file] of Object.entries(files)) {
      say(await this.talosctl(`apply-config --insecure --nodes ${node} --file ${this.path(file)}`));
    }
    await this.talosctl(`config endpoints ${CONTROL_PLANE}`);
    // The guide tells its readers to wait for this on the console.
    await this.eventually(() => this.talosctl(`services --nodes ${CONTROL_PLANE}`, /etcd/));
    await this.talosctl(`bootstrap --nodes ${CONTROL_PLANE}`);
  }

  /** Gets the kubeconfig, and checks the health when both nodes have joined. */
  async health(): Promise<void> {
    await this.talosctl(`kubeconfig ${this.path("kubeconfig")} --nodes ${CONTROL_PLANE}`);
    await this.eventually(async () => assert.equal((await this.nodeNames()).length, 2));
    await this.talosctl(`health --nodes ${CONTROL_PLANE}`, /schedulable: OK/);
  }

  async nodeNames(): Promise<string[]> {
    return (await this.kubectl("get nodes -o name")).match(/(?<=^node\/).+/gm) ?? [];
  }

  /** Changes a sysctl, and reboots at once. The node must have the change afterwards. */
  async patchAndReboot(node: string): Promise<void> {
    const patch = '{"machine":{"sysctls":{"net.core.somaxconn":"1234"}}}';
    const read = () => this.talosctl(`read /proc/sys/net/core/somaxconn -n ${node}`, /^1234$/m);
    await this.talosctl(`patch machineconfig --nodes ${node} --patch ${patch}`, /without a reboot/);
    await this.eventually(read);
    await this.talosctl(`reboot --nodes ${node}`, /post check passed/);
    await read();
  }

  async snapshot(): Promise<void> {
    await this.talosctl(`etcd snapshot ${this.path("db.snapshot")} -n ${CONTROL_PLANE}`, /keys/);
    assert.ok((await Deno.stat(this.path("db.snapshot"))).size > 100_000);
  }

  /** Resets the worker, which leaves the cluster and switches itself off. */
  async resetWorker(): Promise<void> {
    await this.talosctl(`reset --nodes ${this.site.worker}`, /events check condition met/);
    assert.equal((await this.nodeNames()).length, 1);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.parts.all.disposeAsync();
  }
}
