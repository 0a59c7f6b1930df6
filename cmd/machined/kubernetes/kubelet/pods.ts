/** Passes static pods to the kubelet and reports their state. */
import { dirname, join } from "node:path/posix";
import { stringify } from "yaml";
import type { Clock } from "$lib/clock/mod.ts";
import {
  type Controller,
  type ControllerRuntime,
  exclusive,
  oncePerSpec,
  type Pass,
  strong,
  weak,
} from "$lib/cosi/mod.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { KubeConnection, NAME_FIELDS, readList } from "$lib/kube/mod.ts";
import {
  BootstrapStatus,
  CONTROL_PLANE,
  K8S_CERTS,
  type KubernetesObject,
  KubernetesSecrets,
  ROOT_K8S,
  RootSecrets,
  Service,
  StaticPod,
  type StaticPodSpec,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { replaceFiles } from "../../process/files.ts";
import { secretPath } from "../control_plane/pods.ts";

/** How often to read the pods from the kubelet: until all are ready, and afterwards. */
const POLL_MS = { starting: 3_000, ready: 15_000 } as const;

/** Formats the manifest file of a pod. */
const manifestOf = oncePerSpec((pod: StaticPodSpec) =>
  stringify(pod, { aliasDuplicateObjects: false, lineWidth: 0 })
);

/** Lists the pods over the API of the kubelet. */
export type ListKubeletPods = (
  client: { readonly crt: string; readonly key: string },
  signal: AbortSignal,
) => Promise<readonly KubeletPod[]>;

/**
 * Trust anchors for the kubelet's API: the cluster's CA, or the kubelet's own certificate if it is
 * self-signed. With the flag `rotate-server-certificates=false`, the kubelet creates `kubelet.crt`.
 */
const KUBELET_CAS = [
  "/var/lib/kubelet/pki/kubelet-server.crt",
  "/var/lib/kubelet/pki/kubelet.crt",
  "/etc/kubernetes/pki/ca.crt",
];
const KUBELET_PORT = 10250;

/** Returns the certificates that may have signed that of the kubelet. */
export async function kubeletCas(read: (path: string) => Promise<string>): Promise<string> {
  const texts = await Promise.all(KUBELET_CAS.map((path) => read(path).catch(() => "")));
  return texts.filter((text) => text !== "").join("\n");
}

/** Lists the static pods of this node. Verifies the kubelet by the name in its certificate. */
export function kubeletPods(nodename: () => string): ListKubeletPods {
  const connection = new KubeConnection((target) => new SecureHttp(target));
  return async (client, signal) => {
    const ca = await kubeletCas((path) => Deno.readTextFile(path));
    const kubelet = connection.to({ url: `https://${nodename()}:${KUBELET_PORT}`, ca, client });
    return await kubelet.read("GET", "/pods", { signal }, readStaticPods);
  };
}

/** Returns the static pods in the kubelet's list, which also has the pods of all tenants. */
export async function readStaticPods({ body }: Response): Promise<readonly KubeletPod[]> {
  const fields = {
    metadata: { ...NAME_FIELDS, annotations: { [SOURCE]: true } },
    status: true,
  } as const;
  return (await readList<KubeletPod>(body ?? [], { fields, isNeeded: isStatic })).items;
}

function isStatic({ metadata }: KubeletPod): boolean {
  return metadata.annotations?.[SOURCE] === "file";
}

/** How long a new address from DHCP must last before the API server restarts with it. */
const REPLACED_MS = 5 * 60_000;
const MAX_REPORTED = 16;

/**
 * Detects that the API server advertises an address that DHCP or the configuration has replaced.
 * The API server reads its address only when it starts.
 */
export class AdvertisedAddress {
  /** The last addresses that the kubelet has reported for the node. Any other is from a flag. */
  #reported: readonly string[] = [];
  #replacement: { readonly address: string; readonly sinceMs: number } | undefined;

  constructor(
    readonly deps: {
      /** Returns the address that the API server advertises. Undefined if it does not run. */
      readonly advertised: () => Promise<string | undefined>;
      /** Returns the addresses of all interfaces. */
      readonly own: () => readonly string[];
      /** Whether the configuration of the network has changed since the boot. Default: false. */
      readonly isReconfigured?: () => boolean;
      readonly clock: Pick<Clock, "monotonic">;
    },
  ) {}

  /**
   * Returns whether `nodeAddress`, which the kubelet reports, has permanently replaced the
   * advertised address.
   */
  async isReplaced(nodeAddress: string): Promise<boolean> {
    const { advertised, own, clock } = this.deps;
    const present = await advertised();
    if (!this.#reported.includes(nodeAddress)) {
      this.#reported = [...this.#reported.slice(-MAX_REPORTED), nodeAddress];
    }
    const addresses = own();
    // On a machine with several networks, the kubelet may choose another address while the first
    // one still works.
    const isLost = present !== undefined && this.#reported.includes(present) &&
      !addresses.includes(present) && addresses.includes(nodeAddress);
    if (!isLost) this.#replacement = undefined;
    else if (this.#replacement?.address !== nodeAddress) {
      this.#replacement = { address: nodeAddress, sinceMs: clock.monotonic() };
    }
    const waitMs = this.deps.isReconfigured?.() ? 0 : REPLACED_MS;
    return this.#replacement !== undefined &&
      clock.monotonic() - this.#replacement.sinceMs >= waitMs;
  }
}

/**
 * Returns a function that reads the advertised address from the command line of this node's API
 * server.
 */
export function advertisedAddress(proc = "/proc"): () => Promise<string | undefined> {
  let last = "";
  const addressOf = async (pid: string) => {
    // Reading the command line of a process that waits for a dead disk or server can hang forever.
    const program = await Deno.readTextFile(`${proc}/${pid}/comm`).catch(() => "");
    if (program.trim() !== API_SERVER) return undefined;
    const command = await Deno.readTextFile(`${proc}/${pid}/cmdline`).catch(() => "");
    // Pods can run API servers of other clusters.
    if (!command.includes(secretPath("kube-apiserver", "apiserver.key"))) return undefined;
    return /\0--advertise-address=([^\0]+)/.exec(command)?.[1];
  };
  return async () => {
    const known = last === "" ? undefined : await addressOf(last);
    if (known !== undefined) return known;
    for await (const { name } of Deno.readDir(proc)) {
      const found = /^\d+$/.test(name) ? await addressOf(name) : undefined;
      if (found === undefined) continue;
      last = name;
      return found;
    }
    return undefined;
  };
}

export interface KubeletPodsDeps {
  /** Default: the API server never restarts because of its address. */
  readonly address?: Pick<AdvertisedAddress, "isReplaced">;
  /** Directory of the static pod manifests. */
  readonly manifests: string;
  readonly listPods: ListKubeletPods;
}

/**
 * Writes the StaticPod resources as manifests for the kubelet, and updates the StaticPodStatus
 * resources.
 */
export class KubeletStaticPodController implements Controller {
  readonly name = "k8s.KubeletStaticPodController";
  readonly inputs = [
    strong(StaticPod),
    weak(Service, "kubelet"),
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesSecrets, K8S_CERTS),
    weak(BootstrapStatus, CONTROL_PLANE),
  ];
  readonly outputs = [exclusive(StaticPodStatus)];
  #lastFault = "";
  /** The address with which the API server was restarted. */
  #nodeAddress: string | undefined;
  /** Errors from creating the directories of pods. Each is logged once. */
  readonly #volumeFaults = new Set<string>();

  constructor(readonly deps: KubeletPodsDeps) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const bootstrap = await pass.find(BootstrapStatus, CONTROL_PLANE);
      if (bootstrap?.selfHostedControlPlane) continue;
      const pods = await this.#writeManifests(pass, rt);
      const kubelet = await pass.find(Service, "kubelet");
      const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
      if (pods === 0 || !kubelet?.healthy || !certificates) continue;
      await this.#readStatuses(pass, { rt, client: certificates.apiServerKubeletClient, pods });
    }
  }

  /** Writes the manifests. Returns the number of pods. */
  async #writeManifests(pass: Pass, rt: ControllerRuntime): Promise<number> {
    const files: Record<string, string> = {};
    const leaving: string[] = [];
    for (const { metadata: { id, phase }, spec } of await pass.list(StaticPod)) {
      if (phase === "tearingDown") {
        leaving.push(id);
        continue;
      }
      await pass.addFinalizer(StaticPod, id, finalizerOf(id));
      await createVolumes(spec).catch((error: unknown) => {
        const fault = `${id}: ${messageOf(error)}`;
        if (!this.#volumeFaults.has(fault)) rt.log(fault);
        this.#volumeFaults.add(fault);
      });
      files[`talos-${id}.yaml`] = manifestOf(
        id === API_SERVER && this.#nodeAddress ? withAddress(spec, this.#nodeAddress) : spec,
      );
    }
    await replaceFiles({
      directory: this.deps.manifests,
      fileMode: 0o600,
      owns: isOurs,
    }, files);
    for (const id of leaving) await pass.removeFinalizer(StaticPod, id, finalizerOf(id));
    return Object.keys(files).length;
  }

  /** Restarts the API server when the machine has lost the address that it advertises. */
  async #followAddress(address: string, rt: ControllerRuntime): Promise<void> {
    const isReplaced = await this.deps.address?.isReplaced(address) ?? false;
    if (!isReplaced || address === this.#nodeAddress) return;
    rt.log(`this node's address changed to ${address}: restarting the API server`);
    this.#nodeAddress = address;
    rt.wake();
  }

  /** Updates the statuses. Keeps the last ones while the kubelet does not respond. */
  async #readStatuses(
    pass: Pass,
    { rt, client, pods }: {
      rt: ControllerRuntime;
      client: { readonly crt: string; readonly key: string };
      pods: number;
    },
  ): Promise<void> {
    try {
      const statuses = staticPodStatuses(await this.deps.listPods(client, rt.signal));
      for (const [id, { status }] of statuses) {
        await pass.put(StaticPodStatus, id, status);
        if (isPodOf(API_SERVER, id)) await this.#followAddress(String(status.hostIP ?? ""), rt);
      }
      const ready = [...statuses.values()].filter((status) => status.ready).length;
      if (ready < pods) pass.requeueAfter(POLL_MS.starting);
      else pass.pollAfter(POLL_MS.ready);
      this.#lastFault = "";
    } catch (error) {
      pass.keepOutputs();
      pass.requeueAfter(POLL_MS.starting);
      const fault = messageOf(error);
      // The kubelet asks the API server to authorize requests, so this fails until the API server
      // runs.
      if (fault !== this.#lastFault) rt.log(`Cannot read the kubelet's pods: ${fault}`);
      this.#lastFault = fault;
    }
  }
}

const API_SERVER = "kube-apiserver";

/** Adds the address of the node, so that the kubelet restarts the pod when it changes. */
function withAddress(pod: StaticPodSpec, address: string): StaticPodSpec {
  const { annotations, ...metadata } = pod.metadata as { readonly annotations: KubernetesObject };
  return {
    ...pod,
    metadata: { ...metadata, annotations: { ...annotations, "talos.dev/node-address": address } },
  };
}

/** The parts of a static pod that createVolumes() and shareAuditLog() use. */
interface PodWithVolumes {
  readonly spec?: {
    readonly securityContext: {
      readonly runAsUser: number;
      readonly runAsGroup: number;
      readonly supplementalGroups?: readonly number[];
    };
    readonly containers: readonly {
      readonly command?: readonly string[];
      readonly volumeMounts: readonly {
        readonly name: string;
        readonly mountPath: string;
        readonly readOnly: boolean;
      }[];
    }[];
    readonly volumes: readonly { readonly name: string; readonly hostPath: { path: string } }[];
  };
}

/**
 * Creates missing directories that a pod writes to, such as that of an audit log. containerd would
 * create them as root, and the API server does not start if it cannot write its log.
 */
async function createVolumes(pod: StaticPodSpec): Promise<void> {
  const { spec } = pod as PodWithVolumes;
  const mounts = spec?.containers.flatMap(({ volumeMounts }) => volumeMounts) ?? [];
  for (const { name, hostPath: { path } } of spec?.volumes ?? []) {
    const isWritten = mounts.some((mount) => mount.name === name && !mount.readOnly);
    if (!isWritten || await Deno.lstat(path).then(() => true, () => false)) continue;
    await Deno.mkdir(path, { recursive: true });
    await Deno.chown(path, spec!.securityContext.runAsUser, null);
  }
  await shareAuditLog(pod as PodWithVolumes);
}

const AUDIT_LOG_FLAG = "--audit-log-path=";

/**
 * Makes an existing audit log, and its directory, writable for the pod's group. They may belong to
 * root, for example because `machine.files` has created the directory.
 */
async function shareAuditLog({ spec }: PodWithVolumes): Promise<void> {
  const [container] = spec?.containers ?? [];
  const log = container?.command?.find((flag) => flag.startsWith(AUDIT_LOG_FLAG))
    ?.slice(AUDIT_LOG_FLAG.length);
  const mount = container?.volumeMounts.find(({ mountPath, readOnly }) =>
    !readOnly && log?.startsWith(join(mountPath, "/"))
  );
  const volume = spec?.volumes.find(({ name }) => name === mount?.name);
  if (!spec || !log || !mount || !volume) return;
  const { runAsUser, runAsGroup, supplementalGroups = [] } = spec.securityContext;
  const file = join(volume.hostPath.path, log.slice(mount.mountPath.length));
  await Deno.mkdir(dirname(file), { recursive: true });
  for (const [path, access] of [[dirname(file), 0o070], [file, 0o060]] as const) {
    const info = await Deno.lstat(path).catch(() => undefined);
    // A pod may have created a link to other files of the node.
    if (!info || await Deno.realPath(path) !== path) continue;
    const mode = info.mode! & 0o7777;
    const isShared = [runAsGroup, ...supplementalGroups].includes(info.gid!) && (mode & 0o020) > 0;
    if (info.uid === runAsUser || isShared || (mode & 0o002) > 0) continue;
    await Deno.chown(path, null, runAsGroup);
    await Deno.chmod(path, mode | access);
  }
}

/**
 * Removes the manifests of an earlier boot. The controllers write them again in the correct order.
 */
export async function dropStaticPods(directory: string): Promise<void> {
  await replaceFiles({ directory, fileMode: 0o600, owns: isOurs }, {});
}

/** The checkpoints of the kubelet's CPU and memory managers. */
export const ASSIGNMENT_FILES = ["cpu_manager_state", "memory_manager_state"] as const;

/**
 * Removes the state of the kubelet's CPU and memory managers. The kubelet does not start if
 * that state does not match its flags or the machine's CPUs.
 */
export async function dropAssignments(directory: string): Promise<void> {
  for (const name of ASSIGNMENT_FILES) {
    await Deno.remove(join(directory, name)).catch(() => {});
  }
}

function isOurs(name: string): boolean {
  return name.startsWith("talos-") && name.endsWith(".yaml");
}

function finalizerOf(id: string): string {
  return `k8s.StaticPodStatus(${JSON.stringify(id)})`;
}

/** The used fields of a pod. */
export interface KubeletPod {
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly annotations?: Readonly<Record<string, string>>;
  };
  readonly status?: KubernetesObject;
}

interface PodStatus {
  readonly status: KubernetesObject;
  readonly ready: boolean;
}

/** The annotation with the source of a pod. */
const SOURCE = "kubernetes.io/config.source";

/** Returns the statuses of the static pods, by `<namespace>/<name>`. */
function staticPodStatuses(pods: readonly KubeletPod[]): Map<string, PodStatus> {
  const statuses = new Map<string, PodStatus>();
  for (const { metadata, status = {} } of pods.filter(isStatic)) {
    const id = `${metadata.namespace ?? "default"}/${metadata.name}`;
    statuses.set(id, { status, ready: isReady(status) });
  }
  return statuses;
}

/**
 * Returns whether a StaticPodStatus with this ID belongs to a component. The ID ends with the
 * node's name.
 */
export function isPodOf(component: string, id: string): boolean {
  return id.startsWith(`kube-system/${component}-`);
}

export function isReady({ conditions }: KubernetesObject): boolean {
  return Array.isArray(conditions) &&
    conditions.some(({ type, status }) => type === "Ready" && status === "True");
}
