import { join } from "node:path";
import type { Credentials } from "$lib/talosconfig/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import type { Host } from "../host.ts";
import type { Target } from "../client/target.ts";
import { type Boot, hasStateDisk } from "./boot.ts";
import type { Generated } from "./generate.ts";
import { launchQemu, planMachine } from "./launch.ts";
import type { CreateOptions } from "./plan.ts";
import type { ProcessRef } from "./process.ts";
import {
  sendConfiguration,
  type StartProgress,
  waitForApi,
  waitForInstallation,
  waitForMaintenance,
  type WaitOptions,
} from "./wait.ts";
import { NODE_FILES, type QemuBoot, type QemuSpec } from "./qemu.ts";
import { pauseReason } from "./saved_machine.ts";
import type { NodeState, StateRecord } from "./state.ts";

/** Time after which a machine with an empty console counts as hanging. */
const EMPTY_CONSOLE_MS = 30_000;

/** Settings that all machines of a cluster share. */
export interface MachinesSpec
  extends
    Pick<CreateOptions, "emptyConsoleMs" | "say">,
    Pick<QemuSpec, "arch" | "accelerator" | "network" | "userDisks">,
    Generated {
  readonly boot: Boot;
  /** Returns the boot options of QEMU for a machine. */
  readonly bootOf: (node: NodeState) => QemuBoot;
  readonly firmware: QemuSpec["firmware"];
  readonly diskTemplate?: string;
  readonly switchDirectory: string | undefined;
  readonly record: StateRecord;
}

/**
 * Starts the machines of a cluster and waits for them. A wait for the first machine throws
 * `EmptyConsole` if no kernel boots with the accelerator.
 */
export class Machines {
  readonly #started = new Map<string, ProcessRef>();

  constructor(readonly host: Host, readonly spec: MachinesSpec) {}

  /** The processes of the started machines, in that order. */
  get processes(): readonly ProcessRef[] {
    return [...this.#started.values()];
  }

  /** Returns whether a machine has been started. */
  has({ name }: Pick<NodeState, "name">): boolean {
    return this.#started.has(name);
  }

  /** Saves how to start the machines, which `cluster start` does if this process is interrupted. */
  async plan(): Promise<void> {
    for (const node of this.spec.record.state.nodes) {
      await planMachine(this.#specOf(node));
    }
  }

  /**
   * Starts a machine. Depending on `configDelivery`, sends it the configuration or waits until the
   * user can.
   */
  async start(node: NodeState, progress: StartProgress): Promise<void> {
    await this.#launch(node);
    // Wait for it before the next machine starts: addresses are assigned in the order of the
    // requests.
    const { configDelivery } = this.spec.boot;
    if (configDelivery === "api") await this.#apply(node, progress);
    if (configDelivery === "manual") await this.#awaitUser(node, progress);
  }

  /**
   * Waits until a machine's API responds and, if it installs a boot loader, until it has booted
   * from its disk. Returns its release.
   */
  async untilApi(node: NodeState, progress: StartProgress): Promise<string> {
    const wait = this.spec.boot.bootloader ? waitForInstallation : waitForApi;
    const target = targetOf(this.spec.credentials, node.address);
    return await wait(target, this.#watch(node, progress));
  }

  async #launch(node: NodeState): Promise<void> {
    const { accelerator, record, say } = this.spec;
    say(`starting ${node.name} at ${node.address} (${accelerator})`);
    const process = await launchQemu(this.#specOf(node));
    this.#started.set(node.name, await record.started(process));
  }

  #specOf(node: NodeState): QemuSpec {
    const { spec } = this;
    const { accelerator, diskTemplate, firmware, record, switchDirectory } = spec;
    return {
      node,
      boot: spec.bootOf(node),
      directory: join(record.directory, node.name),
      arch: spec.arch,
      accelerator,
      network: spec.network,
      stateDisk: hasStateDisk(spec.boot),
      userDisks: spec.userDisks,
      ...firmware ? { firmware } : {},
      ...diskTemplate === undefined ? {} : { diskTemplate },
      ...switchDirectory ? { switchDirectory } : {},
    };
  }

  async #apply(node: NodeState, progress: StartProgress): Promise<void> {
    const config = this.spec.configs.get(node.name) ?? "";
    const configured = { address: node.address, config };
    await sendConfiguration(configured, this.#watch(node, progress));
    await this.spec.record.configured(node);
    this.spec.say(`${node.name} is configured`);
  }

  async #awaitUser(node: NodeState, progress: StartProgress): Promise<void> {
    await waitForMaintenance(node.address, this.#watch(node, progress));
    if (this.spec.record.state.folder) return;
    const file = configFile(this.spec.record.directory, node);
    const flags = `--insecure --nodes ${node.address} --file ${shellWord(file)}`;
    this.spec.say(
      `${node.name} is waiting for a configuration; run: talosctl apply-config ${flags}`,
    );
  }

  /** Returns the options of a wait for a machine, whose console then counts as progress. */
  #watch(node: NodeState, progress: StartProgress): WaitOptions {
    const { accelerator, emptyConsoleMs = EMPTY_CONSOLE_MS, record, say } = this.spec;
    // If a kernel boots on the first machine, the accelerator works.
    const testsAccelerator = accelerator !== "tcg" && node.name === record.state.nodes[0]?.name;
    return {
      qemu: this.#started.get(node.name)!,
      console: watchMachine(record, node, progress),
      emptyConsoleMs: testsAccelerator ? emptyConsoleMs : Infinity,
      progress,
      say,
    };
  }
}

/** Adds a machine to those whose progress counts. Returns a function that reads its console. */
export function watchMachine(
  { directory }: StateRecord,
  { name }: Pick<NodeState, "name">,
  progress: StartProgress,
): () => Promise<string> {
  const file = (key: "console" | "monitor") => join(directory, name, NODE_FILES[key]);
  const console = () => Deno.readTextFile(file("console"));
  progress.addConsole(name, console, () => pauseReason(file("monitor"), progress.command("start")));
  return console;
}

export function configFile(directory: string, { name }: Pick<NodeState, "name">): string {
  return join(directory, name, NODE_FILES.config);
}

/** Returns a target that calls the machine at this address directly. */
export function targetOf({ ca, crt, key }: Credentials, address: string): Target {
  return { endpoints: [address], nodes: [], ca, cert: crt, key };
}
