/** A real API server with add-ons like those that Talos creates, and a control plane of ours. */
import { eventually } from "$lib/clock/testing.ts";
import { deleteKey } from "$lib/etcd/mod.ts";
import { fieldAt, KubeClient, type KubeObject, withoutField } from "$lib/kube/mod.ts";
import type { SystemManifestsConfig } from "$lib/resources/mod.ts";
import type { MemberSystem } from "../../cmd/machined/etcd/talos_members.ts";
import { addonObjects } from "../../cmd/machined/kubernetes/manifests/cluster.ts";
import type { AddonCluster } from "../../cmd/machined/kubernetes/manifests/takeover.ts";
import { ManifestCluster } from "./manifest_cluster.ts";

const NAMESPACE = "kube-system";
const POD = ".spec.template.spec";

type Container = Record<string, unknown> & { readonly name: string };

/** Changes one of our objects in the ways that matter for a takeover. */
function talosVariant(object: KubeObject): KubeObject {
  const { kind, metadata: { name } } = object;
  if (kind === "ConfigMap") {
    const data = Object.entries(object["data"] as object).map(([key]) => [key, `Talos' ${key}`]);
    return { ...object, data: Object.fromEntries(data) };
  }
  // An object with only a name has no entry in `managedFields`.
  if (kind === "ServiceAccount" && name !== "flannel") return object;
  if (object.apiVersion !== "apps/v1") {
    return { ...object, metadata: { ...object.metadata, labels: { from: "talos" } } };
  }
  const variant = structuredClone(object);
  const pod = fieldAt(variant, POD) as { containers: Container[]; [field: string]: unknown };
  const env = ["POD_IP", "TUNING"].map((name) => ({ name, value: "1" }));
  pod.containers = pod.containers.map((one) => ({ ...one, image: `talos/${name}`, env }));
  pod["tolerations"] = ["NoSchedule", "NoExecute"].map((effect) => ({
    effect,
    operator: "Exists",
  }));
  if (name === "kube-flannel") pod["initContainers"] = [{ name: "install", image: "talos/init" }];
  return variant;
}

export class TakeoverCluster extends ManifestCluster {
  config: SystemManifestsConfig = this.plane.configs["system-manifests"];
  userObjects: KubeObject[] = [];
  /** What runs on etcd members other than our own. */
  otherMembers: MemberSystem = "talos";

  get ours(): KubeObject[] {
    return addonObjects(this.config);
  }

  /** Our objects that Talos has too. It has no admission policy for flannel. */
  get shared(): KubeObject[] {
    return this.ours.filter(({ kind }) => !kind.startsWith("ValidatingAdmission"));
  }

  /** Returns one of our objects. */
  object(kind: string, name: string): KubeObject {
    return this.ours.find((one) => one.kind === kind && one.metadata.name === name)!;
  }

  open(): AddonCluster & Disposable {
    const etcd = this.plane.etcdClient();
    return {
      kube: this.kube,
      etcd,
      digestKey: this.digestKey,
      identify: () => Promise.resolve(this.otherMembers),
      systemObjects: this.ours,
      userObjects: this.userObjects,
      [Symbol.dispose]: () => etcd[Symbol.dispose](),
    };
  }

  /** Replaces all add-ons with Talos'. */
  async reset(): Promise<void> {
    for (const object of this.ours) await this.delete(object);
    this.config = this.plane.configs["system-manifests"];
    this.userObjects = [];
    using etcd = this.plane.etcdClient();
    await deleteKey(etcd, "talos:v1:addonTakeover");
    for (const object of this.shared) await this.createLikeTalos(talosVariant(object));
  }

  /** Replaces all add-ons with those of Talos 1.13, which uses server-side apply. */
  async resetWithInventory(): Promise<void> {
    const annotations = { "config.k8s.io/owning-inventory": "talos-bootstrap-manifests-inventory" };
    for (const object of this.ours) {
      if (!await this.read(object)) continue;
      await this.delete(object);
      const variant = talosVariant(object);
      const marked = { ...variant, metadata: { ...variant.metadata, annotations } };
      await this.kube.apply(marked, { manager: "talos" });
    }
  }

  /** Returns the shared objects, without what Kubernetes changes with each write. */
  async copies(): Promise<unknown[]> {
    const maintained = [
      ".status",
      ".metadata.resourceVersion",
      ".metadata.generation",
      ".metadata.annotations.deprecated.daemonset.template.generation",
    ];
    const objects = await Promise.all(this.shared.map((one) => this.read(one)));
    return objects.map((object) => object && maintained.reduce(withoutField, object));
  }

  /** Returns a client with the token that Kubernetes gives to flannel's pod on a node. */
  async flannelClient(nodeName: string): Promise<KubeClient> {
    const name = `flannel-${nodeName}`;
    const containers = [{ name: "kube-flannel", image: "talos/kube-flannel" }];
    const spec = { nodeName, serviceAccountName: "flannel", containers };
    const pod = { apiVersion: "v1", kind: "Pod", metadata: { name, namespace: NAMESPACE }, spec };
    // The API server's cache may not have the service account yet.
    await eventually(() => this.create(pod));
    const { status } = await this.kube.create<{ status: { token: string } }>(
      { apiVersion: "v1", plural: "serviceaccounts", namespaced: true },
      { namespace: NAMESPACE, name: "flannel", subresource: "token" },
      {
        apiVersion: "authentication.k8s.io/v1",
        kind: "TokenRequest",
        spec: { boundObjectRef: { apiVersion: "v1", kind: "Pod", name } },
      },
    );
    const { client: _, ...server } = this.plane.api;
    return new KubeClient({ ...server, token: () => Promise.resolve(status.token) });
  }

  async field(kind: string, name: string, path: string): Promise<unknown> {
    return fieldAt(await this.read(this.object(kind, name)), path);
  }
}
