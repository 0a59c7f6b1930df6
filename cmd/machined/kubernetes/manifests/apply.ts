/** Applies manifests to the cluster with server-side apply. */
import {
  type Controller,
  type ControllerRuntime,
  exclusive,
  inNamespace,
  type Pass,
  type Resource,
  sameValue,
  weak,
} from "$lib/cosi/mod.ts";
import { EtcdClient, type EtcdTarget, withMutex } from "$lib/etcd/mod.ts";
import { reasonOf, type SecureTarget } from "$lib/http/mod.ts";
import { KubeClient, type KubeObject, kubeObject } from "$lib/kube/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import {
  type ApiServerConfig,
  BootstrapStatus,
  CONTROL_PLANE,
  ETCD_SECRETS,
  EtcdSecrets,
  type ExtraManifest,
  type ExtraManifestsConfig,
  EXTRAS,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  Manifest,
  MANIFESTS_APPLIED,
  type ManifestSpec,
  ManifestStatus,
  ROOT_ETCD,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  Service,
  StaticPod,
  type SystemManifestsConfig,
  VERSION_MANIFEST,
} from "$lib/resources/mod.ts";
import { hideSecrets, messageOf } from "$lib/text/mod.ts";
import { etcdTarget, kubeTarget, localApiUrl } from "../../etcd/access.ts";
import { sourcesOf } from "../secrets/secret_files.ts";
import { recordsInEtcd } from "./applied_records.ts";
import { applyObjects } from "./apply_objects.ts";
import { applyOrder, systemManifests } from "./cluster.ts";
import { POLICIES_MANIFEST } from "./network_policies.ts";
import { readManifest } from "./parse.ts";
import { allowHostAccess } from "./pod_security.ts";
import { versionRecord } from "./version_record.ts";

/** The etcd mutex that allows only one control plane at a time to apply manifests. */
export const APPLY_MUTEX = "talos:v1:manifestApplyMutex";
/**
 * This pod is only created once the API server is ready. Until then, the controller sends no
 * requests.
 */
export const POD_AFTER_API_SERVER = "kube-scheduler";
/** How often to check whether the API server is ready. */
const POLL_MS = 2_000;

/** The cluster that manifests are applied to. */
export interface ManifestTarget {
  readonly api: SecureTarget;
  readonly etcd: EtcdTarget;
  /** The key for the digests in the records of applied objects. */
  readonly digestKey: string;
}

/** Throws if the API server is not ready. */
export type CheckReady = (target: SecureTarget, signal: AbortSignal) => Promise<void>;

export interface ManifestApplyDeps {
  readonly checkReady: CheckReady;
  /**
   * Applies objects in this order, under the mutex. Returns a line for each one that was not fully
   * applied.
   */
  readonly apply: (
    objects: readonly KubeObject[],
    target: ManifestTarget,
    signal: AbortSignal,
  ) => Promise<readonly string[]>;
  /** Deletes kube-network-policies. It is called when a change or a rollback has disabled it. */
  readonly removePolicies?: (target: ManifestTarget, signal: AbortSignal) => Promise<void>;
  /** Does what a restore of etcd needs before `objects` are applied. Returns further objects. */
  readonly finishRestore?: (
    present: { readonly objects: readonly KubeObject[]; readonly root: RootKubernetesSpec },
    target: ManifestTarget,
    call: { readonly signal: AbortSignal; readonly log: (line: string) => void },
  ) => Promise<readonly KubeObject[]>;
}

/** The resources that `targetOf()` reads. */
export const TARGET_INPUTS = [
  weak(KubernetesSecrets, K8S_CERTS),
  weak(RootSecrets, ROOT_K8S),
  weak(RootSecrets, ROOT_ETCD),
  weak(EtcdSecrets, ETCD_SECRETS),
  weak(KubernetesControlPlaneConfig, "kube-apiserver"),
];

/** Applies the Manifest resources to the cluster, and updates the ManifestStatus. */
export class ManifestApplyController implements Controller {
  readonly name = "k8s.ManifestApplyController";
  readonly inputs = [
    ...TARGET_INPUTS,
    weak(Manifest),
    weak(UserManifest),
    weak(BootstrapStatus, CONTROL_PLANE),
    weak(StaticPod, POD_AFTER_API_SERVER),
  ];
  readonly outputs = [exclusive(ManifestStatus)];
  /** The resource versions that were applied last. */
  #applied = "";
  #hasAppliedPolicies = false;

  constructor(readonly deps: ManifestApplyDeps) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const manifests = await manifestsOf(pass);
      const target = await targetOf(pass);
      const bootstrap = await pass.find(BootstrapStatus, CONTROL_PLANE);
      if (!target || manifests.length === 0 || bootstrap?.selfHostedControlPlane) continue;
      // The pod is created anew when this control plane enters another etcd cluster, which can
      // have been restored from a time before these manifests.
      const pod = await pass.resource(StaticPod, POD_AFTER_API_SERVER);
      const versions = `${pod?.metadata.createdMs}\n${versionsOf(manifests)}`;
      if (versions !== this.#applied) {
        pass.keepOutputs();
        if (!await pass.find(StaticPod, POD_AFTER_API_SERVER)) continue;
        if (!await this.#isReady(target, rt.signal)) {
          pass.requeueAfter(POLL_MS);
          continue;
        }
        const objects = manifests.flatMap(objectsOf);
        const ordered = applyOrder(allowHostAccess(objects));
        const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec;
        const call = { signal: rt.signal, log: (line: string) => rt.log(line) };
        const notice = await this.deps.finishRestore?.({ objects, root }, target, call) ?? [];
        await this.#followPolicies(manifests, target, rt.signal);
        const kept = await this.deps.apply([...ordered, ...notice], target, rt.signal);
        for (const line of kept) rt.log(line);
        rt.log(`applied ${manifests.length} manifests`);
        this.#applied = versions;
      }
      await pass.put(ManifestStatus, MANIFESTS_APPLIED, {
        manifestsApplied: manifests.map(({ metadata }) => hideSecrets(metadata.id)),
      });
    }
  }

  /**
   * Other add-ons stay when they are disabled. This one must go, or a rollback would not let the
   * traffic pass again that the change has blocked.
   */
  async #followPolicies(
    manifests: readonly Resource[],
    target: ManifestTarget,
    signal: AbortSignal,
  ): Promise<void> {
    const isEnabled = manifests.some(({ metadata }) => metadata.id === POLICIES_MANIFEST);
    if (this.#hasAppliedPolicies && !isEnabled) await this.deps.removePolicies?.(target, signal);
    this.#hasAppliedPolicies = isEnabled;
  }

  #isReady({ api }: ManifestTarget, signal: AbortSignal): Promise<boolean> {
    return this.deps.checkReady(api, signal).then(() => true, () => false);
  }
}

async function manifestsOf(pass: Pass): Promise<Resource<ManifestSpec>[]> {
  const all = [...await pass.list(Manifest), ...await pass.list(UserManifest)];
  return all.filter(({ metadata }) => metadata.phase === "running")
    .sort((a, b) => a.metadata.id < b.metadata.id ? -1 : 1);
}

function objectsOf({ metadata, spec }: Resource<ManifestSpec>): KubeObject[] {
  return spec.map((object) => kubeObject(object, `manifest "${metadata.id}"`));
}

function versionsOf(manifests: readonly Resource[]): string {
  return manifests.map(({ metadata: { namespace, id, version, createdMs } }) =>
    `${namespace}/${id} ${version} ${createdMs}`
  ).join("\n");
}

/** Returns undefined until this control plane has its secrets. */
export async function targetOf(pass: Pass): Promise<ManifestTarget | undefined> {
  const sources = await sourcesOf(pass);
  return sources && {
    api: kubeTarget(localApiUrl(sources), sources.root, sources.certificates),
    etcd: etcdTarget(sources.rootEtcd, sources.etcd),
    digestKey: digestKeyOf(sources.root),
  };
}

export function digestKeyOf(root: RootKubernetesSpec): string {
  return root.secretboxEncryptionSecret || root.aesCBCEncryptionSecret;
}

/** Applies objects to a cluster while holding the mutex in etcd. */
export async function applyToCluster(
  objects: readonly KubeObject[],
  target: ManifestTarget,
  signal: AbortSignal,
): Promise<string[]> {
  using etcd = new EtcdClient(target.etcd);
  using api = new KubeClient(target.api);
  return await withMutex(
    etcd,
    { name: APPLY_MUTEX, signal },
    (held) => applyObjects(api, objects, held, recordsInEtcd(etcd, target.digestKey, held)),
  );
}

export class ManifestController implements Controller {
  readonly name = "k8s.ManifestController";
  readonly inputs = [
    weak(KubernetesControlPlaneConfig, "system-manifests"),
    weak(KubernetesControlPlaneConfig, "kube-apiserver"),
    weak(RootSecrets, ROOT_K8S),
  ];
  readonly outputs = [exclusive(Manifest)];

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const config = await pass.find(KubernetesControlPlaneConfig, "system-manifests");
      const root = await pass.find(RootSecrets, ROOT_K8S);
      if (!config || !root) continue;
      const manifests = systemManifests(
        config as SystemManifestsConfig,
        root as RootKubernetesSpec,
      );
      for (const [id, objects] of Object.entries(manifests)) await pass.put(Manifest, id, objects);
      const apiServer = await pass.find(KubernetesControlPlaneConfig, "kube-apiserver");
      const record = apiServer && versionRecord((apiServer as ApiServerConfig).image);
      if (record) await pass.put(Manifest, VERSION_MANIFEST, record);
    }
  }
}

/** The manifests of the user. */
export const UserManifest = inNamespace(Manifest, EXTRAS);

export interface FetchOptions {
  readonly headers: Readonly<Record<string, string>>;
  readonly signal: AbortSignal;
  /** Has the proxy and the trusted certificates. Default: those of the runtime. */
  readonly client?: Deno.HttpClient;
}

/** Fetches the text at a URL. */
export type FetchText = (url: string, options: FetchOptions) => Promise<string>;

interface Fetched {
  readonly source: ExtraManifest;
  readonly objects: ManifestSpec;
}

/**
 * Creates the Manifest resources of the user. Fetches each URL in the configuration until it
 * succeeds.
 */
export class ExtraManifestController implements Controller {
  readonly name = "k8s.ExtraManifestController";
  readonly inputs = [
    weak(KubernetesControlPlaneConfig, "extra-manifests"),
    weak(Service, "networkd"),
  ];
  readonly outputs = [exclusive(UserManifest)];
  readonly #fetched = new Map<string, Fetched>();

  constructor(readonly deps: { fetchText: FetchText }) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const config = await pass.find(KubernetesControlPlaneConfig, "extra-manifests");
      if (!config) continue;
      const network = await pass.find(Service, "networkd");
      const faults: string[] = [];
      const { extraManifests } = config as ExtraManifestsConfig;
      const sources = new Map(extraManifests.map((one) => [`${one.priority}-${one.url}`, one]));
      // A server that does not respond must not delay the other manifests.
      await Promise.all([...sources].map(async ([id, source]) => {
        try {
          const known = source.text === undefined
            ? this.#known(id, source)
            : await readManifest(source.text, source.url);
          if (!known && !network?.healthy) return pass.keepOutputs();
          await pass.put(UserManifest, id, known ?? await this.#fetch(id, source, rt.signal));
        } catch (error) {
          faults.push(messageOf(error));
        }
      }));
      if (faults.length === 0) continue;
      // A failed pass keeps its outputs, but a dead URL must not keep a removed manifest alive.
      for (const { metadata: { id } } of await pass.list(UserManifest)) {
        if (!sources.has(id)) await pass.drop(UserManifest, id);
      }
      // The error makes the runtime retry with increasing delays.
      throw new ProblemError({
        code: "manifest.fetchFailed",
        subject: "",
        detail: faults.join("; "),
      });
    }
  }

  #known(id: string, source: ExtraManifest): ManifestSpec | undefined {
    const known = this.#fetched.get(id);
    return known && sameValue(known.source, source) ? known.objects : undefined;
  }

  async #fetch(id: string, source: ExtraManifest, signal: AbortSignal): Promise<ManifestSpec> {
    const { url, extraHeaders: headers } = source;
    const objects = await readManifest(await this.deps.fetchText(url, { headers, signal }), url);
    this.#fetched.set(id, { source, objects });
    return objects;
  }
}

const TIMEOUT_MS = 60_000;
/** Maximum size of a manifest. etcd limits each object to 1.5 MB. */
const MAX_BYTES = 16 * 1024 * 1024;

/** Fetches text over HTTP or HTTPS. */
export async function fetchText(
  url: string,
  { headers, signal, client }: FetchOptions,
): Promise<string> {
  const fail = (why: string, cause?: unknown) =>
    new Error(`Cannot fetch manifest "${url}": ${why}`, { cause });
  if (!/^https?:\/\//i.test(url)) throw fail("it is not an http:// or https:// URL");
  try {
    const deadline = AbortSignal.timeout(TIMEOUT_MS);
    const response = await fetch(url, {
      headers,
      signal: AbortSignal.any([signal, deadline]),
      ...(client ? { client } : {}),
    });
    if (!response.ok) throw new Error(`the server returned HTTP ${response.status}`);
    const chunks: Uint8Array<ArrayBuffer>[] = [];
    let size = 0;
    for await (const chunk of response.body ?? []) {
      size += chunk.length;
      if (size > MAX_BYTES) throw new Error(`the file is larger than ${MAX_BYTES / 2 ** 20} MiB`);
      chunks.push(chunk);
    }
    return await new Blob(chunks).text();
  } catch (error) {
    throw fail(reasonOf(error), error);
  }
}
