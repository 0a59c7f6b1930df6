/** A cluster of several machines from `talosctl cluster create`, and its clients. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parsePatch, type PatchOperation } from "$lib/config/mod.ts";
import { monitorCommand } from "../../cmd/talosctl/cluster/saved_machine.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { ClusterClients } from "./cluster_clients.ts";
import { Kubectl } from "./kubectl.ts";
import { until } from "./node.ts";
import { say, serveClusterImages, type ServedImages } from "./served_images.ts";
import { slowClockEnvironment, slowdown } from "./slow_clock.ts";
import { Talosctl } from "./talosctl.ts";

/** Addresses in the network of a cluster with three control planes and a worker. */
export const MASTERS = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const WORKER = "10.0.2.18";
const ADDRESSES = [...MASTERS, WORKER];
/** Time to create all machines on two busy cores. */
const CREATE_MINUTES = 90;
const PAUSE_MS = 10_000;

/**
 * Retries until `attempt` succeeds, with pauses so that the machines are not slowed down. Prints how long it
 * took.
 */
export async function eventually(attempt: () => Promise<void>, timeoutMs: number): Promise<void> {
  const began = performance.now();
  await until(attempt, timeoutMs, undefined, PAUSE_MS);
  say(`condition met after ${Math.round((performance.now() - began) / 1_000)} s`);
}

export interface SeveralMachinesOptions {
  readonly name: string;
  /** Number of control planes. Default: 3. */
  readonly masters?: 1 | 3;
  /** Number of workers. Without one, the control planes run all pods. */
  readonly workers: 0 | 1;
  /** Additional flags of `cluster create`. */
  readonly flags: readonly string[];
  /** Changes to the generated configuration, applied after the registry is set. */
  readonly patch?: readonly PatchOperation[];
  /** Substrings of additional image names to serve. */
  readonly images?: readonly string[];
  /** Images of this project to serve. */
  readonly built?: readonly BuiltImage[];
}

/** A cluster of control planes and up to one worker. */
export class SeveralMachines extends ClusterClients implements AsyncDisposable {
  private constructor(
    readonly name: string,
    masters: readonly string[],
    readonly workers: 0 | 1,
    readonly served: ServedImages,
    user: Talosctl,
    kubectl: Kubectl,
    private readonly all: AsyncDisposableStack,
  ) {
    super(masters, user, kubectl);
  }

  /** Creates the cluster and waits until it is healthy. The files of the registry are in `directory`. */
  static async create(
    directory: string,
    { name, masters = 3, workers, flags, images: more, built, patch = [] }: SeveralMachinesOptions,
  ): Promise<SeveralMachines> {
    await using started = new AsyncDisposableStack();
    const served = started.use(await serveClusterImages(join(directory, "registry"), more, built));
    const user = started.use(await Talosctl.make(""));
    const images = served.images.map(({ name }) => name);
    const patches = [...parsePatch(registryPatch(served.registry, images)), ...patch];
    const kubeconfig = join(user.home, "kubeconfig");
    const disk = await served.diskTemplate();
    const factor = slowdown(masters, navigator.hardwareConcurrency);
    if (factor > 1) say(`this host has few CPUs: the machines' clocks run ${factor} times slower`);
    const env = await slowClockEnvironment(directory, factor);
    const began = performance.now();
    started.defer(async () => void await user.run(["cluster", "destroy", "--name", name]));
    const created = await user.run([
      ...["cluster", "create", "--name", name],
      ...["--masters", `${masters}`, "--workers", `${workers}`, "--saved=false"],
      ...["--memory", "3072", "--wait-timeout", `${CREATE_MINUTES}m`, ...flags],
      ...["--config-patch", JSON.stringify(patches)],
      ...disk === undefined ? [] : ["--disk-template", disk],
    ], { ...env, KUBECONFIG: kubeconfig });
    say(created.stderr);
    assert.equal(created.code, 0, created.stderr);
    say(`cluster is healthy after ${Math.round((performance.now() - began) / 1_000)} s`);
    return new SeveralMachines(
      name,
      MASTERS.slice(0, masters),
      workers,
      served,
      user,
      new Kubectl(served.kubectl, kubeconfig),
      started.move(),
    );
  }

  /** Names of the control planes. */
  get masterNames(): string[] {
    return this.masters.map((_, index) => `${this.name}-master-${index + 1}`);
  }

  /** All addresses, in the order of the names. */
  get addresses(): readonly string[] {
    return ADDRESSES.slice(0, this.masters.length + this.workers);
  }

  /** All names, sorted. */
  get names(): string[] {
    return [...this.masterNames, ...this.workers === 0 ? [] : [`${this.name}-worker-1`]];
  }

  /** Returns the console output of a machine. */
  async console(machine: string): Promise<string> {
    return await Deno.readTextFile(join(this.#directoryOf(machine), "console.log"));
  }

  /** Keeps machines that reboot switched off, like slow firmware, until the returned function is called. */
  async delayReboots(): Promise<() => Promise<void>> {
    const monitors = this.names.map((machine) => this.#monitorOf(machine));
    for (const monitor of monitors) {
      await monitorCommand(monitor, "set-action", { reboot: "shutdown", shutdown: "pause" });
    }
    return async () => {
      for (const monitor of monitors) {
        await monitorCommand(monitor, "set-action", { reboot: "reset", shutdown: "poweroff" });
        const { status } = await monitorCommand(monitor, "query-status") as { status: string };
        if (status !== "shutdown") continue;
        await monitorCommand(monitor, "system_reset");
        await until(async () => void await monitorCommand(monitor, "cont"), PAUSE_MS);
      }
    };
  }

  /** Kills a machine, like a power failure. */
  async kill(machine: string): Promise<void> {
    Deno.kill(await this.#pid(machine), "SIGKILL");
  }

  async #pid(machine: string): Promise<number> {
    return Number(await Deno.readTextFile(join(this.#directoryOf(machine), "qemu.pid")));
  }

  #monitorOf(machine: string): string {
    return join(this.#directoryOf(machine), "monitor.sock");
  }

  /** Returns the directory of a machine's PID file, disks and console. */
  #directoryOf(machine: string): string {
    return join(this.user.home, ".talos", "clusters", this.name, machine);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.all.disposeAsync();
  }
}
