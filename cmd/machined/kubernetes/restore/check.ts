/**
 * Restarts the kubelet after a restore of etcd, and checks the result on a control plane. A kubelet
 * registers its Node only when it starts, and remembers which pod states it has already reported.
 */
import { type Clock, pollUntil, systemClock } from "$lib/clock/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import { HttpError, SecureHttp } from "$lib/http/mod.ts";
import { type KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import { ACTIVE_CONFIG, type ProblemCheck, Service } from "$lib/resources/mod.ts";
import type { ServiceManager } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { localApiPort } from "../../config/cluster_network.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { type EtcdParts, localApiUrl } from "../../etcd/access.ts";
import { PODS, type ProgramDeps, programFault } from "../control_plane/programs.ts";
import { bootstrapCredentials } from "../kubelet/plan.ts";
import { type KubeMachine, ownKube } from "../node/node.ts";
import { RESTORE_NOTICE } from "./cleanup.ts";

export interface RestoreCheckDeps {
  /** Returns the revision in the notice of the last restore, or 0. Rejects without an answer. */
  readonly readNotice: (config: MachineConfig, signal: AbortSignal) => Promise<number>;
  /** Returns the revision with which the etcd cluster of this control plane was restored, or 0. */
  readonly ownRestore: () => Promise<number>;
  readonly restartKubelet: () => Promise<void>;
  /** Rejects unless this control plane works with the restored data. */
  readonly verify: (config: MachineConfig, revision: number, signal: AbortSignal) => Promise<void>;
  readonly log: (line: string) => void;
}

/** How often to ask until the first answer, without which a restore would go unnoticed. */
const FIRST_ANSWER_MS = 5_000;
const PERIOD_MS = 30_000;
const CALL_MS = 10_000;
const UNCHECKED = "no API server has answered since the restore";

/** What this node has done about the last restore. */
export class RestoreProgress {
  /** The last restore that the kubelet knows. Undefined until an API server has answered. */
  #revision: number | undefined;
  /** The last restore for which this control plane has passed its checks. */
  #verified = 0;
  #fault = UNCHECKED;

  /**
   * Returns the message `inspect.RestoreProgress`.
   *
   * @param ownRestore the revision with which the etcd cluster of this node was restored, or 0
   */
  message(ownRestore: number): { readonly revision: bigint; readonly pending: string } {
    const pending = ownRestore > this.#verified ? this.#fault : "";
    return { revision: BigInt(this.#revision ?? 0), pending };
  }

  /**
   * Returns the check that updates this object. A client that waits for a restore repeats it. It
   * reports no problem, because other checks name the cause of whatever is pending.
   */
  check(deps: RestoreCheckDeps): ProblemCheck {
    return {
      name: "k8s.RestoreCheckController",
      inputs: [weak(MachineConfigResource, ACTIVE_CONFIG), weak(Service, "kubelet")],
      periodMs: { failing: PERIOD_MS, healthy: PERIOD_MS },
      find: async (pass, stopped) => {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        const kubelet = await pass.find(Service, "kubelet");
        if (config && kubelet?.running) await this.#update(config, deps, stopped);
        if (kubelet?.running && this.#revision === undefined) pass.pollAfter(FIRST_ANSWER_MS);
        return [];
      },
    };
  }

  async #update(config: MachineConfig, deps: RestoreCheckDeps, stopped: AbortSignal) {
    const limit = () => AbortSignal.any([stopped, AbortSignal.timeout(CALL_MS)]);
    const announced = await deps.readNotice(config, limit()).catch(() => undefined);
    if (announced === undefined) return;
    const own = isControlPlane(config) ? await deps.ownRestore() : 0;
    // If this is the first answer since the boot, the kubelet has no state from before the restore.
    // The notice can still be the one from the backup, but a control plane knows better.
    const known = this.#revision ?? Math.max(announced, own);
    if (announced > known) {
      deps.log("restarting the kubelet, because etcd was restored");
      await deps.restartKubelet();
    }
    if (own > this.#verified) {
      const fault = await deps.verify(config, own, limit()).then(() => undefined, messageOf);
      if (fault === undefined) this.#verified = own;
      this.#fault = fault ?? UNCHECKED;
    }
    this.#revision = Math.max(known, announced);
  }
}

/** How long the hook `postStart` of a new container is given, and how long a busy node waits. */
const HOOK_MS = 10_000;
const BUSY_MS = 45_000;

/**
 * Waits for a moment at which no container has just started. A kubelet that stops ends the hooks
 * `postStart` and never repeats them. flannel installs the pod network in such a hook.
 */
export async function untilNoContainerStarts(
  cri: Pick<ProgramDeps["cri"], "listContainers">,
  clock: Clock = systemClock,
): Promise<void> {
  const isCalm = async () => {
    const { containers } = await cri.listContainers({}, { timeoutMs: CALL_MS });
    const ageMs = (createdAt: bigint) => clock.now() - Number(createdAt / 1_000_000n);
    return containers.every(({ createdAt }) => ageMs(createdAt) >= HOOK_MS);
  };
  // Without containerd, no hook runs.
  await pollUntil(isCalm, { pauseMs: 1_000, limitMs: BUSY_MS, clock }).catch(() => {});
}

/** Returns the side effects of the check on a real node. */
export function hostRestoreCheck(
  machine: KubeMachine & {
    readonly etcd: Pick<EtcdParts, "clusterRecord">;
    readonly services: Pick<ServiceManager, "restartIfRunning">;
    readonly log: (line: string) => void;
  },
  programs: ProgramDeps,
): RestoreCheckDeps {
  const { etcd: { access, clusterRecord }, services, log } = machine;
  const localUrl = (config: MachineConfig) => localApiUrl({ localPort: localApiPort(config) });
  const askLikeKubelet = async (signal: AbortSignal) => {
    using own = await ownKube(machine);
    return await readRestoreNotice(own.kube, signal);
  };
  return {
    log,
    async readNotice(config, signal) {
      if (!isControlPlane(config)) return await askLikeKubelet(signal);
      // The endpoint can be a control plane that is lost.
      using kube = await access.kube(localUrl(config));
      return await readRestoreNotice(kube, signal).catch(() => askLikeKubelet(signal));
    },
    ownRestore: async () => (await clusterRecord.current())?.restoreRevision ?? 0,
    async restartKubelet() {
      await untilNoContainerStarts(programs.cri);
      await services.restartIfRunning("kubelet");
    },
    async verify(config, revision, signal) {
      for (const name of PODS) {
        const fault = await programFault(programs, { name, config }, signal);
        if (fault && !fault.isPulling) throw new Error(fault.text);
      }
      const url = localUrl(config);
      using kube = await access.kube(url);
      await verifyApiServer(kube, { ...bootstrapCredentials(config), url }, revision, signal);
      await verifyLeaders(kube, config, revision, signal);
    },
  };
}

/**
 * Rejects until the controller manager and the scheduler have a leader. The backup has the leases
 * of their former leaders, and nothing is scheduled until those have expired.
 */
export async function verifyLeaders(
  kube: Pick<KubeClient, "find">,
  { cluster: { controllerManager, scheduler } }: Pick<MachineConfig, "cluster">,
  revision: number,
  signal: AbortSignal,
): Promise<void> {
  const programs = { "kube-controller-manager": controllerManager, "kube-scheduler": scheduler };
  for (const [name, settings] of Object.entries(programs)) {
    // With its own settings for the election, a program may use another lease, or none.
    if (/leader-?elect/i.test(JSON.stringify(settings ?? {}))) continue;
    const lease = await kube.find(TYPES.leases, { namespace: "kube-system", name }, { signal });
    const isRenewed = Number(lease?.metadata.resourceVersion) > revision;
    if (!isRenewed) throw new Error(`${name} has no leader yet`);
  }
}

/** Returns the revision of the last restore that Kubernetes announces, or 0. */
export async function readRestoreNotice(
  kube: Pick<KubeClient, "find">,
  signal: AbortSignal,
): Promise<number> {
  try {
    type ConfigMap = { readonly data?: { readonly revision?: string } };
    const notice = await kube.find<ConfigMap>(TYPES.configMaps, RESTORE_NOTICE, { signal });
    return Number(notice?.data?.revision) || 0;
  } catch (error) {
    // Kubelets get the right to read it together with the first notice.
    if (error instanceof KubeError && error.status === 403) return 0;
    throw error;
  }
}

/**
 * Rejects unless an API server has the data of the restore with this revision, has got the
 * manifests again, and accepts the present bootstrap token.
 */
export async function verifyApiServer(
  kube: Pick<KubeClient, "find" | "list">,
  login: { readonly url: string; readonly ca: string; readonly token: string },
  revision: number,
  signal: AbortSignal,
): Promise<void> {
  const select = { namespace: "default", limit: "1" };
  const { metadata } = await kube.list(TYPES.services, select, { signal });
  if (Number(metadata.resourceVersion) < revision) {
    throw new Error("the API server still lists the objects from before the restore");
  }
  if (await readRestoreNotice(kube, signal) !== revision) {
    throw new Error("the manifests have not been applied since the restore");
  }
  using http = new SecureHttp({ url: login.url, ca: login.ca });
  const headers = { authorization: `Bearer ${login.token}` };
  await http.text("GET", "/api", { headers, signal }).catch((error) => {
    const isRefused = error instanceof HttpError && error.status === 401;
    throw isRefused ? new Error("the API server does not accept cluster.token") : error;
  });
}
