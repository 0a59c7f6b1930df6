/** Two control planes with the real apid, and a worker that can lie, all on loopback. */
import { Buffer } from "node:buffer";
import { type DescMethod, type DescService, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import { createSecrets, encodeSecrets, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS, type Routes, serveUnix } from "$lib/grpc/mod.ts";
import { hoursMs, issueClientLeaf, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { MachineStatus, Nodename } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { BOOT_ID_FILE } from "$lib/upgrade/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { EtcdState, InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { startApid } from "../../cmd/apid/server.ts";
import { backendsAt } from "../../cmd/apid/testing.ts";
import { recipientRoutes } from "../../cmd/machined/api/recipient.ts";
import { openFolder } from "../../cmd/talosctl/folder/mod.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { TestNode, type TestPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { kubeconfigArchive } from "../../cmd/talosctl/testing/kubernetes.ts";
import { freeAddress } from "../support/node.ts";
import { Home, type Run } from "./spec.ts";

const SERVICES: readonly DescService[] = [
  ClusterService,
  ConfigurationService,
  InspectService,
  MachineService,
  ResourceService,
  StorageService,
];

/** A call that has arrived at a machine. */
interface Received {
  readonly method: string;
  /** The nodes to which it should have been forwarded. */
  readonly nodes: string;
  readonly body: string;
}

/** A machine whose answers tests change. */
export class Machine {
  readonly address = freeAddress();
  readonly received: Received[] = [];
  config = "";
  /** Replaces fields of its answer to `Problems`, and of the `state` in that. */
  says: Record<string, object | undefined> = {};
  /** All its calls fail with this status. */
  failsWith: Code | undefined;
  /** After a call of this method, it is unavailable. */
  stopsAfter: string | undefined;
  /** Calls of these methods fail with the given status. */
  failingMethods: Record<string, Code> = {};
  /** The specs that it lists, by the first part of their type. */
  resources: Record<string, object[]> = {};
  /** The directories that it doesn't have. */
  missingPaths: string[] = [];

  /** The name that it compares with requests. Changing it doesn't change its other responses. */
  nodeName: string;
  virtualIps: string[] = [];

  constructor(readonly name: string, public role: "control-plane" | "worker") {
    this.nodeName = name;
  }

  /**
   * Returns the methods that it has received since the last call. It omits `Version`, with which
   * talosctl only finds out whether a node runs Talos.
   */
  takeMethods(): string[] {
    return this.received.splice(0).map(({ method }) => method).filter((one) => one !== "Version");
  }
}

export class LyingCluster implements AsyncDisposable {
  readonly first = new Machine("cp1", "control-plane");
  readonly second = new Machine("cp2", "control-plane");
  readonly worker = new Machine("w", "worker");
  /** What the control planes list as Nodes and as members of etcd. */
  nodes = [this.first, this.second, this.worker].map(({ name, address, role }) => (
    { name, address, controlPlane: role !== "worker", ready: true }
  ));
  members = [this.first, this.second];
  /** The etcd members that fail their health check. */
  unhealthy: Machine[] = [];
  /** What the control planes answer to `Workloads`. */
  workloads: object[] = [];
  changes: object[] = [];
  /** What the control planes answer to `Kubeconfig`. */
  kubeconfig = "";
  /** The revision of the last restore of etcd, which all nodes follow at once. */
  #restoreRevision = 0n;
  pki!: TestPki;
  readonly #opened = new AsyncDisposableStack();

  private constructor(readonly home: Home) {
    this.#opened.use(home);
  }

  static async start(): Promise<LyingCluster> {
    const cluster = new LyingCluster(await Home.make());
    await cluster.#start();
    return cluster;
  }

  async #start(): Promise<void> {
    const now = new Date();
    const secrets = await createSecrets({ now });
    const issuance = { ca: secrets.ca, now, lifetimeMs: hoursMs(1) };
    const admin = { ...issuance, subject: { organization: ["os:admin"] } };
    this.pki = { ca: secrets.ca, client: await issueClientLeaf(admin) };
    await Deno.writeTextFile("secrets.yaml", encodeSecrets(secrets));
    await this.writeFolder();
    const folder = await openFolder(
      denoHost({ HOME: this.home.path }, { out() {}, err() {} }),
      ".",
    );
    for (const [at, machine] of [this.first, this.second, this.worker].entries()) {
      machine.config = folder.render(folder.nodes[at]!).text;
    }
    for (const machine of [this.first, this.second]) {
      const socket = this.home.at(`${machine.name}.sock`);
      const backend = await serveUnix(socket, this.#routes(machine));
      this.#opened.defer(() => backend.close());
      const names = sans([machine.address]);
      const subject = { organization: CONTROL_PLANE_ORGANIZATIONS };
      const leaf = await issueServerLeaf({ ...issuance, subject, sans: names });
      const own = await issueClientLeaf({ ...issuance, subject });
      const client = { cert: own.crt, key: tlsKey(own.key) };
      const apid = await startApid({
        host: machine.address,
        port: APID_PORT,
        socket: `${socket}.apid`,
        backends: backendsAt(socket),
        nodePort: () => APID_PORT,
        identity: { ca: secrets.ca.crt, cert: leaf.crt, key: tlsKey(leaf.key), client },
        log() {},
      });
      this.#opened.defer(() => apid.close());
    }
    await this.startWorker(this.worker);
  }

  async startWorker(worker: Machine): Promise<void> {
    this.#opened.use(
      await TestNode.start(this.pki, this.#routes(worker), worker.address, APID_PORT, "worker"),
    );
  }

  /** Writes `topf.yaml` with the present roles. */
  async writeFolder(machines = [this.first, this.second, this.worker]): Promise<void> {
    const file = {
      clusterName: "test",
      clusterEndpoint: "https://127.0.0.1:1",
      kubernetesVersion: KUBERNETES_VERSION,
      nodes: machines.map(({ name, address, role }) => ({ host: name, ip: address, role })),
    };
    await Deno.writeTextFile("topf.yaml", JSON.stringify(file));
  }

  /** Lets the worker claim all that a control plane has. */
  lie(): void {
    const { first, second, worker } = this;
    worker.says = {
      addresses: [first.address, second.address, worker.address],
      state: { machineType: "controlplane", version: "v1", etcd: EtcdState.QUORUM },
      members: { complete: true, controlPlanes: [worker.address] },
      problems: [{ code: "etcd.dataLost", confirmed: true, explains: ["cluster:disk.full"] }],
    };
  }

  /** Runs talosctl with a talosconfig that has these endpoints. */
  async run(endpoints: readonly Machine[], args: string, pki = this.pki): Promise<Run> {
    const text = testTalosconfig(pki, { endpoints: endpoints.map(({ address }) => address) });
    await Deno.writeTextFile("talosconfig", text);
    return await this.home.run([...args.split(" "), "--talosconfig", "talosconfig"]);
  }

  #problems(machine: Machine): object {
    const addresses = (isControlPlane: boolean) =>
      this.nodes.filter((one) => one.controlPlane === isControlPlane).map((one) => one.address);
    const roles = { controlPlanes: addresses(true), workers: addresses(false) };
    const restoreRevision = this.#restoreRevision;
    const common = {
      version: "v1",
      nodeName: machine.name,
      restore: { revision: restoreRevision },
    };
    const etcd = { etcd: EtcdState.QUORUM, etcdCluster: { id: "1", restoreRevision } };
    const isWorker = machine !== this.first && machine !== this.second;
    const own = isWorker ? { state: { machineType: "worker", ...common } } : {
      state: { machineType: "controlplane", ...common, ...etcd },
      members: { complete: true, ...roles, nodes: this.nodes },
    };
    const { state, ...said } = machine.says;
    const names = { hostname: machine.name, addresses: [machine.address] };
    return { ...names, ...own, ...said, state: { ...own.state, ...state } };
  }

  #reply(machine: Machine, method: string, request: Record<string, unknown>): object {
    switch (method) {
      case "Problems":
        return this.#problems(machine);
      case "Workloads":
        return { workloads: this.workloads, changes: this.changes };
      case "Hostname":
        return { hostname: machine.name };
      case "Get":
        if (request.id === "v1alpha1") {
          return { resource: { spec: { yaml: Buffer.from(machine.config) } } };
        }
        if (request.type === Nodename.type) {
          return { resource: { spec: { yaml: Buffer.from(`nodename: ${machine.name}`) } } };
        }
        if (request.type === MachineStatus.type) {
          const yaml = Buffer.from("{ stage: running, status: { ready: true } }");
          return { resource: { spec: { yaml } } };
        }
        throw new ConnectError("no such resource", Code.NotFound);
      case "EtcdMemberList":
        return {
          members: this.members.map(({ name }) => name),
          unhealthy: this.unhealthy.filter(() => request.checkHealth)
            .map((one) => BigInt(this.members.indexOf(one) + 1)),
          details: this.members.map(({ name, address }, at) => (
            { id: BigInt(at + 1), hostname: name, peerUrls: [`https://${address}:2380`] }
          )),
        };
      case "ServiceList": {
        const health = { healthy: !this.unhealthy.includes(machine) };
        return { services: [{ id: "etcd", state: "Running", health }] };
      }
      case "Bootstrap":
        this.#restoreRevision += 1_000n;
        return {};
      case "EtcdBackup":
        return { name: `of-${machine.name}` };
      case "Lock":
        return { holder: request.holder };
      default:
        return {};
    }
  }

  async *#stream(
    machine: Machine,
    method: string,
    { path, root = "", type = "" }: Partial<Record<string, string>>,
    record: () => void,
  ): AsyncGenerator<object> {
    record();
    if (machine.missingPaths.includes(root)) throw new ConnectError("no such file", Code.NotFound);
    if (path === BOOT_ID_FILE) yield { bytes: Buffer.from(`boot of ${machine.name}`) };
    if (method === "Kubeconfig" && this.kubeconfig) {
      for await (const bytes of kubeconfigArchive(this.kubeconfig)) yield { bytes };
    }
    for (const spec of machine.resources[type.replace(/\..*/, "")] ?? []) {
      yield { resource: { spec: { yaml: Buffer.from(JSON.stringify(spec)) } } };
    }
  }

  /** Serves every method, so that no call goes unnoticed. */
  #routes(machine: Machine): Routes {
    const handler = (method: DescMethod) => {
      const record = (request: never, { requestHeader }: HandlerContext) => {
        const isUpload = method.methodKind === "client_streaming";
        const body = isUpload ? "" : Buffer.from(toBinary(method.input, request)).toString();
        const nodes = requestHeader.get("nodes") ?? "";
        machine.received.push({ method: method.name, nodes, body });
        const status = machine.failsWith ?? machine.failingMethods[method.name];
        if (status) throw new ConnectError("go away", status);
        if (method.name === machine.stopsAfter) machine.failsWith = Code.Unavailable;
      };
      if (method.methodKind === "server_streaming") {
        return (request: never, context: HandlerContext) =>
          this.#stream(machine, method.name, request, () => record(request, context));
      }
      return (request: never, context: HandlerContext) => {
        record(request, context);
        return { messages: [this.#reply(machine, method.name, request)] };
      };
    };
    const routes: Routes = (router) => {
      for (const service of SERVICES) {
        const methods = service.methods.map((method) => [method.localName, handler(method)]);
        router.service(service, Object.fromEntries(methods));
      }
    };
    return recipientRoutes(routes, () => ({
      nodeName: machine.nodeName,
      addresses: [machine.address],
      virtualIps: machine.virtualIps,
    }));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#opened.disposeAsync();
  }
}
