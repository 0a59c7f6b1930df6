/**
 * A fake node for the controller manager. Its API uses mutual TLS, is down during a reboot and
 * reports the upgrade. It also updates its Node object in Kubernetes like a kubelet.
 *
 * @module
 */
import { Code, ConnectError } from "@connectrpc/connect";
import { systemClock } from "$lib/clock/mod.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import { POOL_LABEL } from "$lib/pool/mod.ts";
import type { UpgradeStatusSpec } from "$lib/resources/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { TestNode, type TestPki } from "../../cmd/talosctl/testing/cluster.ts";

export interface FleetNodeOptions {
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly pool: string;
  readonly pki: TestPki;
  readonly kube: KubeClient;
}

/** Duration of a reboot. */
const REBOOT_MS = 400;
const TRIAL_MS = 300;
const START = {
  version: "v1.0.0",
  slot: "A",
  state: "permanent" as const,
  other: "",
  message: "",
};

/** A fake node. */
export class FleetNode implements AsyncDisposable {
  /** Images of all upgrade requests. */
  readonly asked: string[] = [];
  /** Whether the next release does not boot. */
  fails = false;
  /** Whether the node rejects all upgrade requests. */
  refuses = false;
  /** An accepted upgrade waits for this promise before it reboots. */
  held: Promise<void> = Promise.resolve();
  /** The response to an upgrade request waits for this promise, which simulates the image pull. */
  pulled: Promise<void> = Promise.resolve();
  #status: UpgradeStatusSpec = START;
  #boot = 1;
  #busy = false;
  #log: string[] = ["[talos] booted"];
  #server: TestNode | undefined;
  #upgrading: Promise<void> = Promise.resolve();

  private constructor(readonly options: FleetNodeOptions) {}

  /** Starts the node and registers it in Kubernetes. */
  static async start(options: FleetNodeOptions): Promise<FleetNode> {
    const node = new FleetNode(options);
    await node.#listen();
    const { name, pool, kube } = options;
    const metadata = { name, labels: { [POOL_LABEL]: pool } };
    await kube.create(TYPES.nodes, {}, { apiVersion: "v1", kind: "Node", metadata });
    await node.#report(true);
    return node;
  }

  /** The running release. */
  get version(): string {
    return this.#status.version;
  }

  get #bootId(): string {
    return `${this.options.name}-${this.#boot}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#upgrading;
    await this.#server?.[Symbol.asyncDispose]();
  }

  async #listen(): Promise<void> {
    const { pki, host, port } = this.options;
    this.#server = await TestNode.start(pki, this.#routes, host, port);
  }

  get #routes(): Routes {
    const text = (value: string) => new TextEncoder().encode(value);
    return (router) => {
      router.service(MachineService, {
        upgrade: async ({ image }) => {
          this.asked.push(image);
          if (this.#busy) {
            throw new ConnectError("the machine is busy", Code.Unavailable);
          }
          if (this.refuses) {
            throw new ConnectError(
              `Cannot use installer image "${image}": not found`,
              Code.FailedPrecondition,
            );
          }
          this.#busy = true;
          await this.pulled;
          this.#upgrading = this.#upgrade(image.slice(image.lastIndexOf(":") + 1));
          return { messages: [{ ack: "Upgrade accepted" }] };
        },
        read: async function* (this: FleetNode) {
          yield { bytes: text(`${this.#bootId}\n`) };
        }.bind(this),
        serviceList: () => ({
          messages: [{ services: [{ id: "apid", state: "Running", health: { healthy: true } }] }],
        }),
        logs: async function* (this: FleetNode, _request: unknown, { signal }: {
          signal: AbortSignal;
        }) {
          for (let at = 0; !signal.aborted;) {
            while (at < this.#log.length) yield { bytes: text(`${this.#log[at++]}\n`) };
            await systemClock.sleep(20);
          }
        }.bind(this),
      });
      router.service(ResourceService, {
        get: () => ({
          messages: [{ resource: { spec: { yaml: text(JSON.stringify(this.#status)) } } }],
        }),
      });
    };
  }

  /** Simulates an upgrade: a reboot, a trial, and then the permanent release. */
  async #upgrade(version: string): Promise<void> {
    this.#log.push(`[talos] upgrade sequence: ${version}`);
    await this.held;
    await systemClock.sleep(50);
    const before = this.#status;
    await this.#server?.[Symbol.asyncDispose]();
    await this.#report(false);
    await systemClock.sleep(REBOOT_MS);
    this.#boot += this.fails ? 3 : 1;
    this.#log = [`[talos] booted`];
    this.#busy = false;
    const message = `${version} was tried and failed: it did not come up`;
    this.#status = this.fails
      ? { ...before, state: "rolledBack", message }
      : { ...before, version, slot: before.slot === "A" ? "B" : "A", state: "trial" };
    await this.#listen();
    await systemClock.sleep(TRIAL_MS);
    if (!this.fails) this.#status = { ...this.#status, state: "permanent" };
    await this.#report(true);
  }

  /** Updates the Node object like a kubelet, as soon as the API server responds. */
  async #report(ready: boolean): Promise<void> {
    const { name, host, kube } = this.options;
    const status = {
      addresses: [{ type: "InternalIP", address: host }],
      conditions: [{ type: "Ready", status: ready ? "True" : "False" }],
      nodeInfo: { osImage: `Talos (${this.#status.version})`, bootID: this.#bootId },
    };
    const place = { name, subresource: "status" };
    for (let attempt = 0;; attempt++) {
      try {
        await kube.patch(TYPES.nodes, place, { status }, { kind: "strategic" });
        return;
      } catch (error) {
        if (attempt === 3_000) throw error;
        await systemClock.sleep(100);
      }
    }
  }
}
