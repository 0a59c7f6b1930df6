/** Connects the takeover and the search for blocked changes to a running control plane. */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { get, sameValue, type StateReader } from "$lib/cosi/mod.ts";
import { fieldAt, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import {
  type ControlPlaneConfigs,
  Manifest,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import type { EtcdAccess } from "../../etcd/access.ts";
import { identifyByCertificate, type IdentifyHost } from "../../etcd/talos_members.ts";
import type { ApiIdentity } from "../../identity/certificate.ts";
import { controlPlaneConfigs } from "../control_plane/config.ts";
import { digestKeyOf, UserManifest } from "./apply.ts";
import { blockedChanges, type ManifestChange } from "./blocked_changes.ts";
import { addonObjects } from "./cluster.ts";
import { readManifest } from "./parse.ts";
import type { AddonCluster } from "./takeover.ts";

/** The first request's timeout is short, because the change may be the repair for Kubernetes. */
const ADMISSION_MS = { firstRequest: 8_000, all: 25_000 } as const;
const PROXY_KUBECONFIG = { namespace: "kube-system", name: "kubeconfig-in-cluster" };

export interface AddonHost {
  readonly runtime: { readonly state: StateReader };
  readonly etcd: { readonly access: Pick<EtcdAccess, "anyKube" | "local"> };
  readonly identity: Pick<ApiIdentity, "current">;
}

export function hostIdentifier({ identity }: Pick<AddonHost, "identity">): IdentifyHost {
  return identifyByCertificate(() => {
    const settings = identity.current.value;
    return settings?.mode === "node" ? settings.identity.ca : undefined;
  });
}

export async function readUserObjects(state: StateReader): Promise<KubeObject[]> {
  return (await state.list(UserManifest)).flatMap(({ spec }) => spec as KubeObject[]);
}

/** @throws {Error} until this control plane has its secrets */
export async function openAddonCluster(host: AddonHost): Promise<AddonCluster & Disposable> {
  const { runtime: { state }, etcd: { access } } = host;
  const root = await get(state, RootSecrets, ROOT_K8S) as RootKubernetesSpec;
  const systemObjects = (await state.list(Manifest)).flatMap(({ spec }) => spec as KubeObject[]);
  const userObjects = await readUserObjects(state);
  using stack = new DisposableStack();
  const kube = stack.use(await access.anyKube());
  const etcd = stack.use(await access.local());
  const clients = stack.move();
  return {
    kube,
    etcd,
    digestKey: digestKeyOf(root),
    identify: hostIdentifier(host),
    systemObjects,
    userObjects,
    [Symbol.dispose]: () => clients.dispose(),
  };
}

export interface AdmissionTerms {
  /** Whether the change applies at once. Its trial then checks the user's manifests. */
  readonly isImmediate: boolean;
  readonly afterTakeover: boolean;
}

/**
 * Returns a line for each object in which a new configuration would have no effect.
 *
 * @throws {Error} if Kubernetes or etcd doesn't respond
 */
export async function blockedByOwners(
  open: () => Promise<AddonCluster & Disposable>,
  configs: { readonly running: MachineConfig; readonly next: MachineConfig },
  { isImmediate, afterTakeover }: AdmissionTerms,
): Promise<string[]> {
  if (!isControlPlane(configs.running) || !isControlPlane(configs.next)) return [];
  const running = controlPlaneConfigs(configs.running) as ControlPlaneConfigs;
  const next = controlPlaneConfigs(configs.next) as ControlPlaneConfigs;
  const differs = (id: keyof ControlPlaneConfigs) => !sameValue(running[id], next[id]);
  const checksInline = !isImmediate && differs("extra-manifests");
  if (!differs("system-manifests") && !checksInline) return [];
  using cluster = await open();
  const signal = AbortSignal.timeout(ADMISSION_MS.all);
  const addons = await addonChange(cluster, running, next, signal);
  const before = [...addons.before, ...checksInline ? await inlineObjects(running) : []];
  const after = [...addons.after, ...checksInline ? await inlineObjects(next) : []];
  return await blockedChanges(cluster, { before, after }, signal, afterTakeover);
}

async function addonChange(
  { kube }: AddonCluster,
  { "system-manifests": running }: ControlPlaneConfigs,
  { "system-manifests": next }: ControlPlaneConfigs,
  signal: AbortSignal,
): Promise<ManifestChange> {
  // Talos' add-ons usually connect to KubePrism, and then a new endpoint doesn't concern them.
  const call = { signal, timeoutMs: ADMISSION_MS.firstRequest, isWhole: true };
  const kubeconfig = await kube.find(TYPES.configMaps, PROXY_KUBECONFIG, call);
  const usesEndpoint = `${fieldAt(kubeconfig, ".data.kubeconfig")}`.includes(running.server);
  const { server } = usesEndpoint ? next : running;
  // Switching an add-on on or off needs no change to the objects that it already has.
  const switches = {
    flannelEnabled: running.flannelEnabled && next.flannelEnabled,
    proxyEnabled: running.proxyEnabled && next.proxyEnabled,
    coreDNSDisabled: !!running.coreDNSDisabled || !!next.coreDNSDisabled,
  };
  return {
    before: addonObjects({ ...running, ...switches }),
    after: addonObjects({ ...next, ...switches, server }),
  };
}

async function inlineObjects(configs: ControlPlaneConfigs): Promise<KubeObject[]> {
  const objects: KubeObject[] = [];
  for (const { text, url } of configs["extra-manifests"].extraManifests) {
    if (text !== undefined) objects.push(...await readManifest(text, url));
  }
  return objects;
}
