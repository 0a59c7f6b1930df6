/** Reports whether all programs of this machine use the CAs in its configuration. */
import { acceptedKeys, isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { type Controller, type ControllerRuntime, exclusive, weak } from "$lib/cosi/mod.ts";
import type { ApidSettings } from "$lib/daemon/mod.ts";
import { keyFingerprints, publicParts, signerOf } from "$lib/pki/mod.ts";
import {
  ACTIVE_CONFIG,
  CA_STATUS_IDS,
  CaStatus,
  type CaStatusSpec,
  ETCD_RESTART,
  type KubernetesObject,
  Service,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { kubeletTarget, localApiUrl } from "../../etcd/access.ts";
import { ETCD_PKI_DIR } from "../../etcd/data.ts";
import { acceptedCas } from "../../identity/names.ts";
import { localApiPort } from "../../config/cluster_network.ts";
import { type Component, secretPath } from "../control_plane/pods.ts";
import { isPodOf, isReady } from "../kubelet/pods.ts";
import type { CheckReady } from "../manifests/apply.ts";

export interface CaStatusDeps {
  /** The certificate and the accepted CAs of apid. */
  readonly apiSettings: () => ApidSettings | undefined;
  readonly read: (path: string) => Promise<string>;
  /** Modification time of a file, in milliseconds since 1970. */
  readonly modifiedMs: (path: string) => Promise<number>;
  readonly checkReady: CheckReady;
  readonly podTokens: () => Promise<Readonly<Record<string, string>>>;
}

const PERIOD_MS = { rotating: 2_000, waiting: 10_000, done: 60_000 } as const;

export class CaStatusController implements Controller {
  readonly name = "secrets.CaStatusController";
  readonly inputs = [
    weak(MachineConfigResource, ACTIVE_CONFIG),
    weak(StaticPodStatus),
    weak(Service, "etcd"),
  ];
  readonly outputs = [exclusive(CaStatus)];

  constructor(readonly deps: CaStatusDeps) {}

  async run(rt: ControllerRuntime): Promise<void> {
    let wasRotating = false;
    for await (const pass of rt.passes()) {
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      if (!config) continue;
      const pods = new Map(
        (await pass.list(StaticPodStatus)).map(({ metadata, spec }) => [metadata.id, spec]),
      );
      const { deps } = this;
      const kubernetes = await kubernetesCas(config, pods, deps, rt.signal);
      const isEtcdHealthy = (await pass.find(Service, "etcd"))?.healthy ?? false;
      const statuses = {
        [CA_STATUS_IDS.machine]: await machineCas(config, deps.apiSettings()),
        [CA_STATUS_IDS.cluster]: kubernetes,
        ...await controlPlaneKeys(config, { ...kubernetes, isEtcdHealthy }, deps),
      };
      for (const [id, status] of Object.entries(statuses)) await pass.put(CaStatus, id, status);
      const all = Object.values(statuses);
      const isDone = all.every(({ waitingFor }) => waitingFor === "");
      // After the last step of a rotation, nothing but the previous pass shows that there was one.
      const hasSeveral = all.some(({ accepted }) => accepted.length > 1);
      const isRotating: boolean = hasSeveral || (wasRotating && !isDone);
      wasRotating = isRotating;
      if (isRotating) pass.requeueAfter(PERIOD_MS.rotating);
      else pass.pollAfter(PERIOD_MS[isDone ? "done" : "waiting"]);
    }
  }
}

/** Returns the status of the machine API's CAs. */
export async function machineCas(
  { machine }: MachineConfig,
  settings: ApidSettings | undefined,
): Promise<CaStatusSpec> {
  const identity = settings?.mode === "node" ? settings.identity : undefined;
  // A worker of 0.9 has no CA in its configuration and learns it from trustd.
  const cas = acceptedCas(machine) || (identity?.ca ?? "");
  return await statusOf(cas, identity?.cert, {
    "the Talos API certificate": identity === undefined,
    "apid": identity?.ca !== cas,
  });
}

/** Returns the status of Kubernetes' CAs. */
export async function kubernetesCas(
  config: MachineConfig,
  pods: ReadonlyMap<string, KubernetesObject>,
  { checkReady, read, modifiedMs }: Omit<CaStatusDeps, "apiSettings" | "podTokens">,
  signal: AbortSignal,
): Promise<CaStatusSpec> {
  const cas = acceptedCas(config.cluster);
  const kubelet = await kubeletTarget(read);
  const waiting: Record<string, boolean> = {
    "the kubelet's certificate": kubelet === undefined,
    "the kubelet": kubelet?.ca !== cas,
  };
  if (isControlPlane(config)) {
    const isWritten = await Promise.all(
      Object.entries(apiServerKeys(config)).map(async ([name, text]) =>
        await read(secretPath("kube-apiserver", name)).catch(() => "") === text
      ),
    );
    // The files of all components are written before any pod is replaced.
    for (const [component, names] of Object.entries(keyFiles(config))) {
      const times = names.map((name) =>
        modifiedMs(secretPath(component as Component, name)).catch(() => Infinity)
      );
      // Kubernetes reports start times in whole seconds.
      const writtenMs = Math.floor(Math.max(...await Promise.all(times)) / 1000) * 1000;
      const pod = [...pods].find(([id]) => isPodOf(component, id))?.[1];
      waiting[component] = isWritten.includes(false) ||
        !(pod && isReady(pod) && startedMs(pod) >= writtenMs);
    }
    // The API server responds up to a minute after the start of its container.
    if (kubelet && Object.values(waiting).every((isWaiting) => !isWaiting)) {
      const url = localApiUrl({ localPort: localApiPort(config) });
      const isServing = await checkReady({ ...kubelet, url }, signal).then(() => true, () => false);
      waiting["kube-apiserver"] = !isServing;
    }
  }
  return await statusOf(cas, kubelet?.client?.crt, waiting);
}

/** Returns the files with the keys that a rotation replaces. A pod restarts only for its own. */
function keyFiles(config: MachineConfig): Record<Component, readonly string[]> {
  return {
    "kube-apiserver": Object.keys(apiServerKeys(config)),
    "kube-controller-manager": ["kubeconfig", "service-account.key"],
    "kube-scheduler": ["kubeconfig"],
  };
}

/** Returns the files with the keys that the API server accepts, by name. */
export function apiServerKeys({ cluster }: MachineConfig): Record<string, string> {
  return {
    "ca.crt": acceptedCas(cluster),
    "etcd-client-ca.crt": cluster.etcd?.ca.crt ?? "",
    "aggregator-ca.crt": cluster.aggregatorCA?.crt ?? "",
    "service-account.pub": publicParts(cluster.serviceAccount?.key ?? "").join(""),
  };
}

/**
 * Returns the status of the keys that only control planes have, by ID. Workers report only the
 * tokens of their pods.
 *
 * @param state.waitingFor what the CAs of Kubernetes wait for. The same programs use these keys
 */
export async function controlPlaneKeys(
  config: MachineConfig,
  state: { readonly waitingFor: string; readonly isEtcdHealthy: boolean },
  deps: Pick<CaStatusDeps, "read" | "podTokens">,
): Promise<Record<string, CaStatusSpec>> {
  const { waitingFor, isEtcdHealthy } = state;
  const accepted = isControlPlane(config) ? acceptedKeys(config, "serviceAccount") : [];
  const podTokens = await deps.podTokens();
  const accounts = {
    [CA_STATUS_IDS.serviceAccount]: {
      signedBy: accepted[0] ?? "",
      accepted,
      waitingFor,
      podTokens,
    },
  };
  if (!isControlPlane(config)) return accounts;
  const read = (path: string) => deps.read(path).catch(() => "");
  const { etcd, aggregatorCA } = config.cluster;
  const kubernetes = { [waitingFor]: waitingFor !== "" };
  const started = keyFingerprints(await read(`${ETCD_PKI_DIR}/ca.crt`)).toSorted();
  const peer = await read(`${ETCD_PKI_DIR}/peer.crt`);
  const proxy = await read(secretPath("kube-apiserver", "front-proxy-client.crt"));
  return {
    ...accounts,
    [CA_STATUS_IDS.etcd]: await statusOf(etcd?.ca.crt ?? "", peer, {
      [ETCD_RESTART]: started.length > 0 &&
        started.join() !== acceptedKeys(config, "etcd").toSorted().join(),
      "etcd": !isEtcdHealthy,
      ...kubernetes,
    }),
    [CA_STATUS_IDS.aggregator]: await statusOf(aggregatorCA?.crt ?? "", proxy, kubernetes),
  };
}

/**
 * Returns the status of some CAs.
 *
 * @param cas the CAs in the configuration (PEM)
 * @param certificate the current certificate, which the first CA should have signed
 * @param waiting whether each program or file still uses other CAs, in the order in which they are
 * replaced
 */
async function statusOf(
  cas: string,
  certificate: string | undefined,
  waiting: Readonly<Record<string, boolean>>,
): Promise<CaStatusSpec> {
  const accepted = keyFingerprints(cas);
  const signedBy = certificate ? await signerOf(certificate, cas) ?? "" : "";
  const first = Object.keys(waiting).find((name) => waiting[name]);
  const isOld = signedBy !== accepted[0];
  return {
    signedBy,
    accepted,
    waitingFor: first ?? (isOld ? "a certificate from the current CA" : ""),
  };
}

/** Returns the start time of the container of a static pod. */
function startedMs({ containerStatuses }: KubernetesObject): number {
  const [container] = (containerStatuses ?? []) as readonly {
    readonly state?: { readonly running?: { readonly startedAt?: string } };
  }[];
  return Date.parse(container?.state?.running?.startedAt ?? "");
}
