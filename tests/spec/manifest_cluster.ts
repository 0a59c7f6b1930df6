/** A real API server to which a test applies manifests like a node, and edits them like a user. */
import { eventually } from "$lib/clock/testing.ts";
import { FIELD_MANAGER, type KubeClient, type KubeObject, type PatchKind } from "$lib/kube/mod.ts";
import { applyToCluster } from "../../cmd/machined/kubernetes/manifests/apply.ts";
import type { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";

/** @param path a name, or `namespace/name` */
export function object(apiVersion: string, kind: string, path: string, rest = {}): KubeObject {
  const [name = "", namespace] = path.split("/").reverse();
  const { metadata, ...fields } = rest as { readonly metadata?: object };
  const place = { name, ...namespace && { namespace } };
  return { apiVersion, kind, metadata: { ...place, ...metadata }, ...fields };
}

export function secret(name: string, stringData: Record<string, string>): KubeObject {
  return object("v1", "Secret", `default/${name}`, { stringData });
}

export function configMap(name: string, data: Record<string, string>): KubeObject {
  return object("v1", "ConfigMap", `default/${name}`, { data });
}

interface WorkloadSpec {
  readonly selector: object;
  readonly template: { readonly spec: object };
}

export function podTemplate(app: string, spec = {}): WorkloadSpec {
  const labels = { app };
  const containers = [{ name: "web", image: "web" }];
  const template = { metadata: { labels }, spec: { containers, ...spec } };
  return { selector: { matchLabels: labels }, template };
}

export class ManifestCluster implements Disposable {
  readonly kube: KubeClient;
  digestKey = "first";

  constructor(readonly plane: RealControlPlane) {
    this.kube = plane.client();
  }

  /** Applies objects like a node that has just booted, and returns what it would log. */
  applyOnNode(...objects: KubeObject[]): Promise<string[]> {
    const { api, member, etcd: { ca, leaf } } = this.plane;
    const etcd = { endpoints: [member.clientUrl], ca: ca.crt, client: leaf };
    const target = { api, etcd, digestKey: this.digestKey };
    return applyToCluster(objects, target, new AbortController().signal);
  }

  /** Like `applyOnNode()`, for custom resources, which have to wait for their definition. */
  applyUntilAccepted(...objects: KubeObject[]): Promise<string[]> {
    return eventually(() => this.applyOnNode(...objects), { pauseMs: 500 });
  }

  async create(wanted: KubeObject): Promise<KubeObject> {
    const { namespace } = wanted.metadata;
    return await this.kube.create(await this.#type(wanted), namespace ? { namespace } : {}, wanted);
  }

  /** Talos uses our field manager's name, but creates objects without server-side apply. */
  async createLikeTalos(wanted: KubeObject): Promise<void> {
    const entries = ((await this.create(wanted)).metadata["managedFields"] ?? []) as object[];
    const managedFields = entries.map((entry) => ({ ...entry, manager: FIELD_MANAGER }));
    await this.patch(wanted, { metadata: { managedFields } });
  }

  async read(wanted: KubeObject): Promise<KubeObject | undefined> {
    return await this.kube.find(await this.#type(wanted), wanted.metadata);
  }

  /** Returns a Secret's decoded values. */
  async readSecret(wanted: KubeObject): Promise<Record<string, string>> {
    const data = (await this.read(wanted))?.["data"] ?? {};
    return Object.fromEntries(Object.entries(data).map(([key, value]) => [key, atob(value)]));
  }

  async patch(wanted: KubeObject, patch: object, kind: PatchKind = "merge"): Promise<void> {
    await this.kube.patch(await this.#type(wanted), wanted.metadata, patch, { kind });
  }

  async delete(wanted: KubeObject): Promise<void> {
    await this.kube.delete(await this.#type(wanted), wanted.metadata);
  }

  async #type({ apiVersion, kind }: KubeObject) {
    const type = await this.kube.typeOf(apiVersion, kind);
    if (!type) throw new Error(`The API server has no kind ${kind}`);
    return type;
  }

  [Symbol.dispose](): void {
    this.kube[Symbol.dispose]();
  }
}
