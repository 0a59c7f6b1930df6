/** Three simulated control planes that upgrade, roll back and reboot behind one endpoint. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import { argumentOrigins, slotArguments } from "$lib/cmdline/configured.ts";
import { createSecrets, encodeSecrets, KUBERNETES_VERSION, parseConfig } from "$lib/config/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import { namedExtensions } from "$lib/image/mod.ts";
import { hoursMs, issueClientLeaf } from "$lib/pki/mod.ts";
import {
  ConfigChange,
  ExtensionStatus,
  KernelArgumentStatus,
  type KernelArgumentStatusSpec,
  MachineStatus,
  UpgradeStatus,
} from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { EtcdState, InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { openFolder } from "../../cmd/talosctl/folder/mod.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import {
  bytes,
  responsesPerNode,
  targetNodes,
  TestNode,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { freeAddress } from "../support/node.ts";
import { Home, type Run } from "./spec.ts";

export const BUDGET = "cannot evict pod apps/database-0: disruption budget database needs 1 pod";
/** A node that reboots fails this many calls, and then needs as many until its etcd works. */
const BOOT_CALLS = 4;

export class FakeNode {
  readonly address = freeAddress();
  slot: "A" | "B" = "A";
  bootId = 1;
  /** The `message` of its `UpgradeStatus`. */
  message = "";
  config = "";
  readonly versions = { A: "v0.5.0", B: "v0.6.0" };
  /** The installers that it was asked to upgrade with. */
  readonly installers: string[] = [];
  /** The extensions that it runs. An upgrade replaces them with those of `config`. */
  extensions: string[] = [];
  /** Its kernel arguments besides the defaults. An upgrade applies those of `config`. */
  kernelArguments: readonly string[] = [];
  fixedBy: KernelArgumentStatusSpec["fixedBy"];
  /** Whether its release records the origins of kernel arguments. */
  hasOrigins = true;
  /** Whether its other release starts. */
  canSwitch = true;
  /** Talos does not serve `HoldDrain`. */
  servesHold = true;
  /** How often a budget still refuses: once for each request, or for each renewal of a hold. */
  refusals = 0;
  refusedDrains = 0;
  isHeld = false;
  /** How many more times it reports that a configuration is on trial. */
  trialPolls = 0;
  /** The requests to stop, with whether a client held the drain at that time. */
  readonly requests: string[] = [];
  #isDraining = false;
  #downCalls = 0;
  #joinCalls = 0;

  constructor(readonly name: string, readonly events: string[]) {}

  get version(): string {
    return this.versions[this.slot];
  }

  /** @throws {ConnectError} while it reboots */
  receiveCall(): void {
    if (this.#downCalls-- > 0) throw new ConnectError("no route to host", Code.Unavailable);
  }

  /** Returns whether its etcd member runs. Each question brings that nearer. */
  hasJoined(): boolean {
    if (--this.#joinCalls === 0) this.events.push(`${this.name} is back`);
    return this.#joinCalls <= 0;
  }

  rollback(): void {
    this.#noteRequest("rollback");
    if (this.refusals-- <= 0) return this.#switchRelease();
    this.refusedDrains++;
    throw new ConnectError("the wording is not an interface", Code.FailedPrecondition);
  }

  upgrade(image: string): void {
    this.installers.push(image);
    this.#noteRequest("upgrade");
    if (this.refusals <= 0) return this.#switchRelease();
    if (this.isHeld) this.#isDraining = true;
    else this.#cancelUpgrade();
  }

  /** Returns the refusal that the drain waits for. */
  hold(ms: number): string {
    if (!this.servesHold) throw new ConnectError("unknown method", Code.Unimplemented);
    this.isHeld = ms > 0;
    if (!this.#isDraining) return "";
    if (this.isHeld && this.refusals-- > 0) return BUDGET;
    this.#isDraining = false;
    if (this.isHeld) this.#switchRelease();
    else this.#cancelUpgrade();
    return "";
  }

  #noteRequest(method: string): void {
    this.requests.push(this.isHeld ? `${method}, held` : method);
  }

  #cancelUpgrade(): void {
    this.refusals--;
    const time = new Date(this.requests.length).toISOString();
    this.message = `the last upgrade, to v0.6.0, failed: canceled at ${time}: ${BUDGET}`;
  }

  #switchRelease(): void {
    this.events.push(`${this.name} reboots`);
    if (this.canSwitch) this.slot = this.slot === "A" ? "B" : "A";
    if (this.canSwitch) {
      const install = parseConfig(this.config).config?.machine.install;
      this.extensions = namedExtensions(install);
      this.kernelArguments =
        slotArguments(this.kernelArguments, install?.extraKernelArgs ?? []).extra;
    }
    this.message = this.canSwitch ? "" : "the other release does not come up";
    this.bootId++;
    this.#downCalls = BOOT_CALLS;
    this.#joinCalls = BOOT_CALLS;
  }
}

export class FakeReleases extends AsyncDisposableStack {
  /** When each node has rebooted, and when its etcd member was back. */
  readonly events: string[] = [];
  readonly a = new FakeNode("a", this.events);
  readonly b = new FakeNode("b", this.events);
  readonly c = new FakeNode("c", this.events);
  readonly nodes = [this.a, this.b, this.c];
  hasEtcd = true;
  isLocked = false;
  /** Whether the lock can be taken while etcd has quorum. */
  servesLock = (): boolean => true;
  /** If false, Kubernetes does not answer until the first node has rebooted. */
  listsNodes = true;
  /** Returns the answer to `Workloads`, or throws its error. */
  workloads: () => object = () => ({});
  /** The published ports, and whether they answer at the address of a node. */
  ports: object[] = [];
  isOpen = (_address: string) => true;

  private constructor(readonly home: Home) {
    super();
    this.use(home);
  }

  /** Also writes a folder that asks for the release v0.6.0, and a talosconfig with all nodes. */
  static async start(): Promise<FakeReleases> {
    const cluster = new FakeReleases(await Home.make());
    const now = new Date();
    const secrets = await createSecrets({ now });
    const { ca } = secrets;
    const pki = { ca, client: await issueClientLeaf({ ca, now, lifetimeMs: hoursMs(1) }) };
    await Deno.writeTextFile("secrets.yaml", encodeSecrets(secrets));
    await cluster.#writeFolder();
    for (const node of cluster.nodes) {
      cluster.use(await TestNode.start(pki, cluster.#routes(node), node.address, APID_PORT));
    }
    const nodes = cluster.nodes.map(({ address }) => address);
    await Deno.writeTextFile("config", testTalosconfig(pki, { endpoints: [nodes[0]!], nodes }));
    return cluster;
  }

  run(command: string): Promise<Run> {
    return this.home.run(["--talosconfig", "config", ...command.split(" ")]);
  }

  async #writeFolder(): Promise<void> {
    const file = {
      clusterName: "test",
      clusterEndpoint: "https://127.0.0.1:1",
      kubernetesVersion: KUBERNETES_VERSION,
      nodes: this.nodes.map(({ name, address }) => ({
        host: name,
        ip: address,
        role: "control-plane",
      })),
    };
    await Deno.writeTextFile("topf.yaml", JSON.stringify(file));
    await Deno.mkdir("all");
    const install = { disk: "/dev/sda", image: "registry.test/installer:v0.6.0" };
    await Deno.writeTextFile("all/install.yaml", JSON.stringify({ machine: { install } }));
    const host = denoHost({ HOME: this.home.path }, { out() {}, err() {} });
    const folder = await openFolder(host, ".");
    for (const [at, node] of this.nodes.entries()) {
      node.config = folder.render(folder.nodes[at]!).text;
    }
  }

  #problems(node: FakeNode): object {
    const etcd = node.hasJoined() && this.hasEtcd ? EtcdState.QUORUM : EtcdState.NO_QUORUM;
    const nodes = this.nodes.map(({ name, address }) => ({
      name,
      address,
      controlPlane: true,
      ready: true,
    }));
    const trial = node.trialPolls-- > 0 ? "configuration" : "";
    const isListing = this.listsNodes || this.events.length > 0;
    const members = { complete: true, controlPlanes: nodes.map(({ address }) => address), nodes };
    return {
      hostname: node.name,
      addresses: [node.address],
      state: { machineType: "controlplane", version: node.version, etcd, trial },
      ...this.hasEtcd && isListing && { members },
    };
  }

  #resource(node: FakeNode, { type, id }: { type: string; id: string }): string {
    const { version, slot, message } = node;
    if (id === "v1alpha1") return node.config;
    if (type === UpgradeStatus.type) {
      return JSON.stringify({ version, slot, message, state: "permanent" });
    }
    if (type === KernelArgumentStatus.type && node.hasOrigins) {
      return JSON.stringify({ ...argumentOrigins(node.kernelArguments), fixedBy: node.fixedBy });
    }
    if (id === "cmdline") return JSON.stringify({ cmdline: node.kernelArguments.join(" ") });
    if (type === MachineStatus.type) return "{ stage: running, status: { ready: true } }";
    throw new ConnectError("no such resource", Code.NotFound);
  }

  #routes(endpoint: FakeNode): Routes {
    const reply = (
      answer: (node: FakeNode) => object | void,
      { requestHeader }: HandlerContext,
    ) => {
      const [address] = targetNodes(requestHeader);
      const node = this.nodes.find((node) => node.address === address) ?? endpoint;
      node.receiveCall();
      return { messages: responsesPerNode(requestHeader, answer(node) ?? {}) };
    };
    return (router) => {
      router.service(InspectService, {
        problems: (_, context) => reply((node) => this.#problems(node), context),
        connect: ({ targets }, context) =>
          reply((node) => {
            const attempts = targets.map(({ address }) => (
              { connected: this.isOpen(address), source: node.address }
            ));
            return { attempts };
          }, context),
      });
      router.service(ResourceService, {
        get: (request, context) =>
          reply(
            (node) => ({ resource: { spec: { yaml: bytes(this.#resource(node, request)) } } }),
            context,
          ),
        async *list({ type }) {
          if (type === ConfigChange.type) {
            return yield {
              resource: { spec: { yaml: bytes("{number: 1, state: kept, fields: []}") } },
            };
          }
          const names = type === ExtensionStatus.type ? endpoint.extensions : ["i915", "nfsd"];
          for (const name of names) {
            const yaml = bytes(JSON.stringify({ metadata: { name }, added: true }));
            yield { resource: { metadata: { id: name }, spec: { yaml } } };
          }
        },
      });
      router.service(ConfigurationService, { check: () => ({ messages: [{}] }) });
      router.service(ClusterService, {
        lock: ({ holder, release }) => {
          if (!this.hasEtcd) throw new ConnectError("no leader", Code.Unavailable);
          if (!this.servesLock()) throw new ConnectError("no space left", Code.Unavailable);
          this.isLocked = !release;
          return { messages: [{ holder }] };
        },
        workloads: () => ({ messages: [this.workloads()] }),
        ports: () => ({ messages: [{ ports: this.ports }] }),
      });
      const details = this.nodes.map(({ name, address }, at) => (
        { id: BigInt(at + 1), hostname: name, peerUrls: [`https://${address}:2380`] }
      ));
      router.service(MachineService, {
        etcdMemberList: () => ({ messages: [{ details }] }),
        rollback: (_, context) => reply((node) => node.rollback(), context),
        upgrade: ({ image }, context) => reply((node) => node.upgrade(image), context),
        applyConfiguration: ({ data }, context) =>
          reply((node) => {
            node.config = new TextDecoder().decode(data);
          }, context),
        holdDrain: ({ duration }, context) =>
          reply(
            (node) => ({
              refusal: node.hold(durationMs(duration!)),
              refusedDrains: node.refusedDrains,
            }),
            context,
          ),
        async *read(_, context) {
          yield* reply((node) => ({ bytes: bytes(`${node.bootId}\n`) }), context).messages;
        },
      });
    };
  }
}
