/** Adds a Talos control plane, a Talos worker and an API server to a `LyingCluster`. */
import { Buffer } from "node:buffer";
import { create, type DescMethod, toBinary } from "@bufbuild/protobuf";
import { BytesValueSchema } from "@bufbuild/protobuf/wkt";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import {
  createCa,
  hoursMs,
  issueClientLeaf,
  issueLeaf,
  type PemPair,
  sans,
  tlsKey,
} from "$lib/pki/mod.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { encodeKubeconfig } from "../../cmd/machined/kubernetes/secrets/pki.ts";
import { kubeconfigArchive } from "../../cmd/talosctl/testing/kubernetes.ts";
import { startTalosApid, type TalosApid } from "../support/talos_doubles.ts";
import { LyingCluster, Machine } from "./lying_cluster.ts";

const COMPONENTS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/** Returns a PersistentVolume that is bound to the claim `shop/NAME`. */
export function boundVolume(name: string, spec: object): object {
  const claimRef = { namespace: "shop", name };
  return { metadata: { name }, spec: { ...spec, claimRef }, status: { phase: "Bound" } };
}

/** Returns a volume's node affinity for one node. */
export function pinnedTo(name: string): object {
  const matchExpressions = [{ key: "kubernetes.io/hostname", operator: "In", values: [name] }];
  return { required: { nodeSelectorTerms: [{ matchExpressions }] } };
}

export class MixedCluster implements AsyncDisposable {
  readonly talosControlPlane = new Machine("talos-cp", "control-plane");
  /** It answers like a control plane wherever a worker is able to. */
  readonly talosWorker = new Machine("talos-w", "worker");
  /** The credentials that the Talos worker passes off as newly issued. */
  stolen: PemPair | undefined;
  /** The configurations that the Talos nodes run. */
  readonly liveConfigs = new Map<Machine, string>();
  readonly persistentVolumes: object[] = [];
  readonly apids = new Map<Machine, TalosApid>();
  kubeconfig = "";
  readonly #opened = new AsyncDisposableStack();

  private constructor(readonly ours: LyingCluster) {
    this.#opened.use(ours);
  }

  static async start(): Promise<MixedCluster> {
    const cluster = new MixedCluster(await LyingCluster.start());
    const { ours, talosControlPlane, talosWorker } = cluster;
    await cluster.#startApiServer();
    for (const machine of [talosControlPlane, talosWorker]) {
      const serve = async (method: string, service: string) =>
        service === State.typeName
          ? cluster.#listConfig(machine)
          : await cluster.#serve(machine, method);
      const apid = await startTalosApid({ ca: ours.pki.ca, address: machine.address, serve });
      cluster.apids.set(machine, cluster.#opened.use(apid));
    }
    await cluster.setNodes([talosControlPlane, ours.first, ours.second, talosWorker, ours.worker]);
    return cluster;
  }

  /** Makes these machines the cluster's Nodes, its etcd members, and the hosts in its folder. */
  async setNodes(machines: Machine[]): Promise<void> {
    this.ours.nodes = machines.map(({ name, address, role }) => (
      { name, address, controlPlane: role !== "worker", ready: true }
    ));
    this.ours.members = machines.filter(({ role }) => role !== "worker");
    await this.ours.writeFolder(machines);
  }

  #listConfig(machine: Machine): Uint8Array[] {
    const value = Buffer.from(this.liveConfigs.get(machine) ?? "");
    const spec = { protoSpec: toBinary(BytesValueSchema, create(BytesValueSchema, { value })) };
    return [encode(State.method.list, { resource: { metadata: { id: "v1alpha1" }, spec } })];
  }

  async #serve(machine: Machine, name: string): Promise<Uint8Array[] | undefined> {
    const method = MachineService.methods.find((one) => one.name === name);
    // Our resource service also has a method `List`, and Talos 1.x lacks that service.
    if (!method || name === "List") return undefined;
    if (name === "Kubeconfig") {
      const parts = await Array.fromAsync(kubeconfigArchive(this.kubeconfig));
      return parts.map((bytes) => encode(method, { bytes }));
    }
    if (name === "Events") return [encode(method, {})];
    return [encode(method, { messages: [await this.#reply(machine, name)] })];
  }

  async #reply(machine: Machine, method: string): Promise<object> {
    const { ours } = this;
    const isWorker = machine === this.talosWorker;
    switch (method) {
      case "Hostname":
        return { hostname: machine.name };
      case "ServiceList": {
        const health = { healthy: !ours.unhealthy.includes(machine) };
        return { services: ["etcd", "kubelet"].map((id) => ({ id, state: "Running", health })) };
      }
      case "EtcdStatus":
        return { memberStatus: { protocolVersion: "3.7.1", storageVersion: "3.7.0" } };
      case "EtcdMemberList":
        return {
          details: (isWorker ? [machine] : ours.members).map(({ name, address }, index) => (
            { id: BigInt(index + 1), hostname: name, peerUrls: [`https://${address}:2380`] }
          )),
        };
      case "GenerateClientConfiguration": {
        const pair = isWorker ? this.stolen : await this.issue("os:admin");
        const key = pair?.key.replace(/(ED25519 )?PRIVATE KEY/g, "ED25519 PRIVATE KEY");
        return { crt: Buffer.from(pair?.crt ?? ""), key: Buffer.from(key ?? "") };
      }
      default:
        return {};
    }
  }

  issue(role: string, ca = this.ours.pki.ca): Promise<PemPair> {
    const subject = { organization: [role] };
    return issueClientLeaf({ ca, subject, now: new Date(), lifetimeMs: hoursMs(1) });
  }

  async #startApiServer(): Promise<void> {
    const now = new Date();
    const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["k8s"] }, now });
    const leaf = await issueLeaf({
      ca,
      kind: "ecdsa-p256",
      sans: sans(["127.0.0.1"]),
      usages: ["serverAuth"],
      now,
      lifetimeMs: hoursMs(1),
    });
    const tls = { cert: leaf.crt, key: tlsKey(leaf.key) };
    const server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {}, ...tls },
      ({ url }) =>
        url.endsWith("/version")
          ? Response.json({ gitVersion: `v${KUBERNETES_VERSION}` })
          : Response.json({ metadata: {}, items: this.#objects(new URL(url)) }),
    );
    this.#opened.use(server);
    const url = `https://127.0.0.1:${server.addr.port}`;
    this.kubeconfig = encodeKubeconfig({ cluster: "test", server: url, ca: ca.crt, client: leaf });
  }

  #objects({ pathname }: URL): object[] {
    if (pathname.endsWith("/persistentvolumes")) return this.persistentVolumes;
    const readiness = (ready: boolean) => [{ type: "Ready", status: ready ? "True" : "False" }];
    return this.ours.nodes.flatMap(({ name, address, controlPlane, ready }): object[] => {
      if (pathname.endsWith("/leases")) {
        return [{ metadata: { name }, spec: { renewTime: new Date().toISOString() } }];
      }
      if (pathname.endsWith("/pods")) {
        return COMPONENTS.map((component) => ({
          metadata: { name: `${component}-${name}`, labels: { "k8s-app": component } },
          spec: { nodeName: name },
          status: { phase: "Running", conditions: readiness(true) },
        }));
      }
      const labels = controlPlane ? { "node-role.kubernetes.io/control-plane": "" } : {};
      const status = {
        addresses: [{ type: "InternalIP", address }],
        conditions: readiness(ready),
        nodeInfo: { kubeletVersion: `v${KUBERNETES_VERSION}` },
      };
      return pathname.endsWith("/nodes") ? [{ metadata: { name, labels }, status }] : [];
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#opened.disposeAsync();
  }
}

function encode({ output }: DescMethod, message: Record<string, unknown>): Uint8Array {
  return toBinary(output, create(output, message));
}
