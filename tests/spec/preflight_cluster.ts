/**
 * A simulated control plane with two workers, and their folder. Each node checks and applies
 * configurations with the real code, but keeps them without a trial.
 */
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import { stringify } from "yaml";
import { systemClock } from "$lib/clock/mod.ts";
import { createSecrets, encodeSecrets, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { CONTROL_PLANES_ONLY, type Routes } from "$lib/grpc/mod.ts";
import { hoursMs, issueClientLeaf } from "$lib/pki/mod.ts";
import { ConfigChange, MachineStatus } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { ClusterService, type NodeEdit } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { EtcdState, InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { applyRequest } from "../../cmd/machined/api/apply.ts";
import { configurationService } from "../../cmd/machined/api/config.ts";
import { ConfigStore } from "../../cmd/machined/config/store.ts";
import { preflightChecks } from "../../cmd/machined/preflight/checks.ts";
import { standInMachine } from "../../cmd/machined/preflight/testing.ts";
import { NOOP_SAVED_CONFIG } from "../../cmd/machined/testing.ts";
import { ConfigChanges } from "../../cmd/machined/trial/changes.ts";
import { openFolder } from "../../cmd/talosctl/folder/mod.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import {
  bytes,
  targetNodes,
  TestNode,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { testPort } from "../../cmd/talosctl/testing/ports.ts";
import { freeAddress } from "../support/node.ts";
import { Home, type Run } from "./spec.ts";

export class SimulatedNode {
  readonly address = freeAddress();
  config!: ConfigStore;
  changes!: ConfigChanges;
  /** The result of `ConfigurationService.Read`. */
  earlierText = "";
  server?: TestNode;

  constructor(readonly name: string, readonly isControlPlane = false) {}

  get text(): string {
    return this.config.running.value!.text;
  }

  /** Starts over with this configuration. */
  reset(text: string): void {
    const config = this.config = new ConfigStore();
    config.history.saved = config.accept(text, () => {}).text;
    this.changes = new ConfigChanges({
      config,
      savedConfig: NOOP_SAVED_CONFIG,
      checks: preflightChecks(standInMachine(config)),
      clock: systemClock,
      log: () => {},
      prepareState: () => Promise.resolve(),
      power: { request: () => {} },
    });
  }
}

export class SimulatedCluster extends AsyncDisposableStack {
  readonly cp = new SimulatedNode("cp", true);
  readonly w1 = new SimulatedNode("w1");
  readonly w2 = new SimulatedNode("w2");
  readonly nodes = [this.cp, this.w1, this.w2];
  /** Called before the control plane answers a question about the cluster. It may throw or hang. */
  beforeAnswer: (method: string, signal: AbortSignal) => void | Promise<void> = () => {};
  /** Whether the published port accepts connections. */
  arePortsOpen = false;

  private constructor(readonly home: Home) {
    super();
    this.use(home);
  }

  static async start(): Promise<SimulatedCluster> {
    const cluster = new SimulatedCluster(await Home.make());
    const now = new Date();
    const secrets = await createSecrets({ now });
    const { ca } = secrets;
    const pki = { ca, client: await issueClientLeaf({ ca, now, lifetimeMs: hoursMs(1) }) };
    const file = {
      clusterName: "test",
      clusterEndpoint: "https://192.0.2.1:6443",
      kubernetesVersion: KUBERNETES_VERSION,
      nodes: cluster.nodes.map(({ name, address, isControlPlane }) => (
        { host: name, ip: address, role: isControlPlane ? "control-plane" : "worker" }
      )),
    };
    await Deno.writeTextFile("topf.yaml", JSON.stringify(file));
    await Deno.writeTextFile("secrets.yaml", encodeSecrets(secrets));
    await Deno.writeTextFile("config", testTalosconfig(pki, { endpoints: [cluster.cp.address] }));
    await Deno.mkdir("all");
    await Deno.writeTextFile("all/disk.yaml", "machine: {install: {disk: /dev/sda}}");
    for (const node of cluster.nodes) {
      await Deno.mkdir(`node/${node.name}`, { recursive: true });
      const role = node.isControlPlane ? "node" : "worker";
      node.server = await TestNode.start(pki, cluster.#routes(node), node.address, APID_PORT, role);
      cluster.defer(() => cluster.switchOff(node));
    }
    return cluster;
  }

  async switchOff(node: SimulatedNode): Promise<void> {
    await node.server?.[Symbol.asyncDispose]();
    delete node.server;
  }

  /** Puts a patch into the folder for these nodes, removes it for the others, and renders all. */
  async render(
    file: string,
    patch: string,
    nodes: readonly SimulatedNode[],
  ): Promise<Map<SimulatedNode, string>> {
    for (const node of this.nodes) {
      await Deno.writeTextFile(`node/${node.name}/${file}`, nodes.includes(node) ? patch : "");
    }
    const folder = await openFolder(
      denoHost({ HOME: this.home.path }, { out() {}, err() {} }),
      ".",
    );
    return new Map(this.nodes.map((node, at) => [node, folder.render(folder.nodes[at]!).text]));
  }

  /** Runs talosctl. `edit` is the editor: it gets the file's text, and returns the new one. */
  run(args: readonly string[], edit = (text: string) => text): Promise<Run> {
    const usesFolder = ["plan", "sync"].includes(args[0] ?? "");
    return this.home.run([...args, ...usesFolder ? [] : ["--talosconfig", "config"]], {}, {
      async edit(_editor, path) {
        await Deno.writeTextFile(path, edit(await Deno.readTextFile(path)));
        return 0;
      },
    });
  }

  #problems(node: SimulatedNode): object {
    const machineType = node.isControlPlane ? "controlplane" : "worker";
    const state = { machineType, nodeName: node.name };
    const own = { hostname: node.name, addresses: [node.address], state };
    if (!node.isControlPlane) return own;
    const nodes = this.nodes.map(({ name, address, isControlPlane }) => (
      { name, address, controlPlane: isControlPlane, ready: true }
    ));
    const workers = [this.w1.address, this.w2.address];
    const members = { complete: true, controlPlanes: [node.address], workers, nodes };
    return { ...own, state: { ...state, etcd: EtcdState.QUORUM }, members };
  }

  #routes(endpoint: SimulatedNode): Routes {
    /** Like apid: calls each addressed node, and reports its error as part of the response. */
    const forward = async (
      { requestHeader }: HandlerContext,
      answer: (node: SimulatedNode) => object | Promise<object>,
    ) => {
      const addresses = targetNodes(requestHeader);
      if (addresses.length === 0) return { messages: [await answer(endpoint)] };
      const messages = await Promise.all(addresses.map(async (hostname) => {
        const node = this.nodes.find(({ address }) => address === hostname)!;
        try {
          if (requestHeader.has(CONTROL_PLANES_ONLY) && !node.isControlPlane) {
            throw new ConnectError("not a control plane", Code.FailedPrecondition);
          }
          return { ...await answer(node), metadata: { hostname } };
        } catch (thrown) {
          const { code, rawMessage } = ConnectError.from(thrown);
          const error = `rpc error: code = ${Code[code]} desc = ${rawMessage}`;
          return { metadata: { hostname, error } };
        }
      }));
      return { messages };
    };
    const first = async (reply: { messages?: object[] } | Promise<{ messages?: object[] }>) =>
      (await reply).messages![0]!;
    const resourceOf = (text: string) => ({ resource: { spec: { yaml: bytes(text) } } });
    return (router) => {
      router.service(InspectService, {
        problems: (_, context) =>
          forward(context, async (node) => {
            if (node.isControlPlane) await this.beforeAnswer("Problems", context.signal);
            return this.#problems(node);
          }),
        connect: ({ targets }, context) =>
          forward(
            context,
            () => ({ attempts: targets.map(() => ({ connected: this.arePortsOpen })) }),
          ),
      });
      router.service(ResourceService, {
        get: ({ type, id }, context) =>
          forward(context, (node) => {
            if (id === "v1alpha1") return resourceOf(node.text);
            if (type === MachineStatus.type) {
              return resourceOf("{stage: running, status: {ready: true}}");
            }
            throw new ConnectError("no such resource", Code.NotFound);
          }),
        async *list({ type }, context) {
          if (type !== ConfigChange.type) return;
          const changesOf = ({ config }: SimulatedNode) => config.pending.value?.changes;
          const { messages } = await forward(context, (node) => ({ changes: changesOf(node) }));
          for (const { changes = [], ...rest } of messages as { changes?: object[] }[]) {
            yield* changes.map((change) => ({ ...rest, ...resourceOf(stringify(change)) }));
          }
        },
      });
      router.service(ConfigurationService, {
        check: (request, context) =>
          forward(context, (node) => first(configurationService(node).check(request, context))),
        try: (request, context) =>
          forward(context, (node) => first(configurationService(node).try(request, context))),
        read: (_, context) => forward(context, (node) => ({ data: bytes(node.earlierText) })),
      });
      router.service(MachineService, {
        etcdMemberList: () => ({ messages: [{ details: [{ id: 1n, hostname: "cp" }] }] }),
        applyConfiguration: (request, context) =>
          forward(context, (node) => first(applyRequest(node.changes, request, context))),
      });
      router.service(ClusterService, {
        lock: ({ holder }) => ({ messages: [{ holder }] }),
        workloads: () => ({ messages: [{}] }),
        ports: async (_, { signal }) => {
          await this.beforeAnswer("Ports", signal);
          return { messages: [{ ports: [testPort()] }] };
        },
        placement: async ({ edits }, { signal }) => {
          await this.beforeAnswer("Placement", signal);
          return { messages: [{ effects: placementEffects(this.nodes, edits) }] };
        },
      });
    };
  }
}

/** `shop/web` can run only on w1, `shop/api` on either worker, and `shop/db` only on cp. */
function placementEffects(nodes: readonly SimulatedNode[], edits: readonly NodeEdit[]): object[] {
  const taintsOf = ({ name, config }: SimulatedNode) => [
    ...Object.values(config.running.value?.config.machine.nodeTaints ?? {}),
    ...edits.flatMap(({ node, taints }) => node === name ? taints : []),
  ];
  const isClosed = (name: string, effect: string) =>
    nodes.some((node) => node.name === name && taintsOf(node).some((one) => one.endsWith(effect)));
  const web = { workload: "Deployment shop/web", evictedFrom: ["w1"], stranded: true };
  const losesWorkers = isClosed("w1", "NoSchedule") && isClosed("w2", "NoSchedule");
  return [
    ...isClosed("w1", "NoExecute") ? [web] : [],
    ...losesWorkers ? [{ workload: "Deployment shop/api", stranded: true }] : [],
    ...isClosed("cp", "NoSchedule") ? [{ workload: "Deployment shop/db", stranded: true }] : [],
  ];
}
