/** The cluster service, and the methods of the machine service that only control planes serve. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import {
  type CallOptions,
  type Client,
  Code,
  ConnectError,
  createClient,
  type HandlerContext,
  type ServiceImpl,
  type Transport,
} from "@connectrpc/connect";
import { packTar } from "modern-tar";
import {
  type CallOrigin,
  callOrigin,
  LOCAL_ORIGIN,
  originHeaders,
  roleFault,
} from "$lib/access/mod.ts";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import {
  containerRunner,
  type ContainerRunnerOptions,
  type ContainerSpec,
  runToCompletion,
} from "$lib/containerd/mod.ts";
import { find, type StateReader } from "$lib/cosi/mod.ts";
import { claimKey } from "$lib/etcd/mod.ts";
import { unixTransport } from "$lib/grpc/mod.ts";
import {
  bootFinished,
  checkHealth,
  type Cluster,
  findMembers,
  kubeReader,
  type MachineReader,
  readUntilIdle,
  type SequenceMark,
  sequenceMarks,
  serviceState,
} from "$lib/health/mod.ts";
import { type KubeClient, kubeUrl, type Members } from "$lib/kube/mod.ts";
import { hoursMs, issueLeaf, NO_SANS } from "$lib/pki/mod.ts";
import { ROOT_K8S, type RootKubernetesSpec, RootSecrets } from "$lib/resources/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { LOCK_KEY } from "$lib/rollout/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ClusterInfo, ClusterService, HealthCheckRequest } from "$proto/cluster/cluster_pb.ts";
import type { Metadata } from "$proto/common/common_pb.ts";
import { type Event, MachineService } from "$proto/machine/machine_pb.ts";
import type { ConfigStore } from "../config/store.ts";
import type { DiskSnapshotDeps } from "../etcd/disk_snapshot.ts";
import { memberIdentity } from "../etcd/member.ts";
import { type RestoreRequest, restoreSnapshot } from "../etcd/restore.ts";
import { etcdImage, wasMember } from "../etcd/service.ts";
import type { HostNames } from "../identity/names.ts";
import { enabledAddons } from "../kubernetes/control_plane/config.ts";
import type { Machine } from "../machine.ts";
import { bootstrapApi } from "./bootstrap.ts";
import { etcdApi } from "./etcd.ts";
import type { MachineApi } from "./handlers.ts";
import { encodeKubeconfig } from "../kubernetes/secrets/pki.ts";

export interface ClusterDeps {
  /** Creates a Kubernetes client. Default endpoint: that of the control plane. */
  readonly kube: (endpoint?: string) => Promise<KubeClient>;
  /** Reads from the machines with the roles of the client `origin`. */
  readonly machines: (signal: AbortSignal, origin: CallOrigin) => MachineReader & Disposable;
  readonly addons: Cluster["addons"];
}

/** Default time limit of a health check. */
const WAIT_MS = 20 * 60_000;
/** The address at which this node queries its own services. */
const LOCAL_ADDRESS = "127.0.0.1";

/** Checks the health of the whole cluster from this node and streams the progress. */
export function clusterService(deps: ClusterDeps): Partial<ServiceImpl<typeof ClusterService>> {
  return {
    async *healthCheck(request, context) {
      try {
        for await (const message of healthLines(deps, request, context)) yield { message };
      } catch (error) {
        if (error instanceof ConnectError) throw error;
        const message = messageOf(error);
        throw new ConnectError(message, Code.Unavailable, undefined, undefined, error);
      }
    },
  };
}

/** Serves the lock of `talosctl sync`. It is in etcd, so it outlasts the reboot of any node. */
export function lockApi(
  access: Pick<Machine["etcd"]["access"], "local">,
): Pick<ServiceImpl<typeof ClusterService>, "lock"> {
  return {
    async lock({ holder, release }, { signal }) {
      if (holder === "" || holder.length > 400) {
        throw new ConnectError("holder must be 1 to 400 characters long", Code.InvalidArgument);
      }
      try {
        using etcd = await access.local();
        const claim = { name: LOCK_KEY, holder, ttlSeconds: release ? 0 : 20 };
        return { messages: [{ holder: await claimKey(etcd, claim, { signal }) ?? "" }] };
      } catch (error) {
        throw new ConnectError(`Cannot lock the cluster: ${messageOf(error)}`, Code.Unavailable);
      }
    },
  };
}

async function* healthLines(
  deps: ClusterDeps,
  { waitTimeout, clusterInfo }: HealthCheckRequest,
  context: Pick<HandlerContext, "signal" | "requestHeader">,
): AsyncGenerator<string> {
  const { signal } = context;
  const endMs = performance.now() + (waitTimeout ? durationMs(waitTimeout) : WAIT_MS);
  const options = () => ({ timeoutMs: Math.max(0, endMs - performance.now()), signal });
  const origin = callOrigin(context);
  using client = await deps.kube(endpointOf(clusterInfo, origin));
  using machine = deps.machines(signal, origin);
  const kube = kubeReader(client, signal);
  const requested = requestedMembers(clusterInfo);
  const members = requested.controlPlane.length > 0
    ? requested
    : yield* findMembers({ kube, services: () => machine.services(LOCAL_ADDRESS) }, options());
  yield* checkHealth({ members, machine, kube, addons: deps.addons }, options());
}

/**
 * Returns the URL of the requested API server, if there is one. Only administrators may choose it:
 * the errors show what runs in the network of this node, and a large response blocks PID 1 for a
 * minute.
 */
function endpointOf(info: ClusterInfo | undefined, { roles }: CallOrigin): string | undefined {
  if (!info?.forceEndpoint) return undefined;
  const denied = roleFault("Choosing the Kubernetes endpoint", ["os:admin"], roles);
  if (denied !== undefined) throw new ConnectError(denied, Code.PermissionDenied);
  try {
    // Without this check, the HTTP client would also open file URLs.
    return kubeUrl(info.forceEndpoint);
  } catch (error) {
    throw new ConnectError(messageOf(error), Code.InvalidArgument);
  }
}

/**
 * Returns the nodes that the client has named. Without a control plane, the check asks Kubernetes.
 */
function requestedMembers(info: ClusterInfo | undefined): Members {
  return { controlPlane: info?.controlPlaneNodes ?? [], workers: info?.workerNodes ?? [] };
}

/** The handlers for etcd, bootstrap and the kubeconfig. */
export function controlPlaneApi(
  machine: Machine,
  hostNames: () => HostNames,
): Partial<ServiceImpl<typeof MachineService>> {
  const { config, services, etcd, runtime, sequencer, log } = machine;
  const shared = {
    ...etcd,
    services,
    hostname: () => hostNames().hostname,
    isControlPlane: () => {
      const running = config.running.value?.config;
      return running !== undefined && isControlPlane(running);
    },
  };
  return {
    ...etcdApi({ ...shared, backups: machine.backups, disk: diskSnapshotDeps(machine) }),
    ...bootstrapApi({
      ...shared,
      hasEtcd: () => services.find("etcd") !== undefined,
      controlPlanes: () => etcd.controlPlaneNames.candidates(config.running.value?.config),
      wasMember: () => wasMember(etcd, config.running.value?.config.cluster.etcd?.ca.crt ?? ""),
      async beforeJoining(controlPlanes) {
        await machine.controlPlane.switchOff();
        const known = await etcd.controlPlaneNames.read();
        // If STATE is full, the addresses are kept in memory.
        await etcd.controlPlaneNames.save([...known, ...controlPlanes]).catch(() => {});
      },
      restoreFrom: restorer(machine, hostNames),
      sequencer,
      log,
    }),
    ...legacyApi(),
    ...kubeconfigApi({ state: runtime.state, config, clock: systemClock }),
  };
}

/** Returns the options of a container with the image of etcd, which writes to the log of etcd. */
function etcdTool(machine: Machine, id: string, spec: ContainerSpec): ContainerRunnerOptions {
  const image = () => etcdImage(machine);
  return { ...machine.containers, id, image, spec: () => spec, log: machine.logs.writer("etcd") };
}

/** Returns a function that creates the data of the first etcd member from the uploaded snapshot. */
function restorer(machine: Machine, hostNames: () => HostNames) {
  return async (request: RestoreRequest, signal: AbortSignal): Promise<void> => {
    await machine.controlPlane.switchOff();
    await restoreSnapshot({
      ...machine.etcd,
      identity: memberIdentity(hostNames(), machine.config.running.value?.config.cluster.etcd),
      image: etcdImage(machine).reference,
      nowMs: systemClock.now(),
      run: (spec) => runToCompletion(etcdTool(machine, "etcd-restore", spec), signal),
    }, request);
  };
}

function diskSnapshotDeps(machine: Machine): DiskSnapshotDeps {
  const { services, etcd: { data } } = machine;
  const ignored = { preparing() {}, running() {}, stopping() {} };
  return {
    data,
    async whileStopped(work) {
      try {
        await services.stop("etcd");
        await work();
      } finally {
        services.start("etcd");
      }
    },
    run: (spec, log, signal) =>
      containerRunner({ ...etcdTool(machine, "etcd-copy", spec), log })(signal, ignored),
  };
}

/**
 * Maximum size of a response of another node. That of ServiceList usually has less than 100 KB.
 * Decoded, a response can need a hundred times its size, and a compromised node could use up the
 * memory of PID 1.
 */
const ANSWER_BYTES = 512 * 1024;

export function clusterDeps(
  machine: Pick<Machine, "config" | "etcd">,
  hostNames: () => HostNames,
  sockets: { readonly machined: string; readonly apid: string } = SOCKETS,
): ClusterDeps {
  return {
    kube: (endpoint) => machine.etcd.access.kube(endpoint),
    addons() {
      const running = machine.config.running.value?.config;
      return Promise.resolve(running ? enabledAddons(running) : []);
    },
    machines(signal, origin) {
      const local = unixTransport(sockets.machined);
      const apid = unixTransport(sockets.apid, { messageBytes: ANSWER_BYTES });
      const isLocal = (node: string) => {
        const { hostname, addresses } = hostNames();
        return node === hostname || node.startsWith("127.") || addresses.includes(node);
      };
      return {
        ...machineReader({ local, apid, isLocal, origin }, signal),
        [Symbol.dispose]() {
          local.close();
          apid.close();
        },
      };
    },
  };
}

export interface KubeconfigDeps {
  readonly state: StateReader;
  readonly config: Pick<ConfigStore, "running">;
  readonly clock: Pick<Clock, "now">;
}

/** Default lifetime of the certificate: one year. */
const LIFETIME_MS = hoursMs(8760);

/** Creates a kubeconfig for an administrator, as the file `kubeconfig` in a tar.gz archive. */
export function kubeconfigApi(deps: KubeconfigDeps): MachineApi<"kubeconfig"> {
  return {
    async *kubeconfig() {
      const name = "kubeconfig";
      const body = await adminKubeconfig(deps);
      const header = { name, size: new TextEncoder().encode(body).length, mode: 0o600 };
      const archive = await packTar([{ header, body }]);
      const zipped = new Blob([new Uint8Array(archive)]).stream()
        .pipeThrough(new CompressionStream("gzip"));
      for await (const bytes of zipped) yield { bytes };
    },
  };
}

async function adminKubeconfig({ state, config, clock }: KubeconfigDeps): Promise<string> {
  const root = await find(state, RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
  if (!root) {
    throw new ConnectError(
      "Cannot generate a kubeconfig: this node does not have the cluster's CA; use a control " +
        "plane node",
      Code.FailedPrecondition,
    );
  }
  const { certLifetime } = config.running.value?.config.cluster.adminKubeconfig ?? {};
  const client = await issueLeaf({
    kind: "ecdsa-p256",
    ca: root.ca,
    subject: { commonName: "admin", organization: ["system:masters"] },
    sans: NO_SANS,
    usages: ["clientAuth"],
    now: new Date(clock.now()),
    lifetimeMs: certLifetime ?? LIFETIME_MS,
  });
  return encodeKubeconfig({
    cluster: root.name,
    server: root.endpoint,
    ca: root.acceptedCAs,
    client,
  });
}

/** Answers calls that only made sense for the self-hosted control planes of earlier releases. */
function legacyApi(): MachineApi<"recover"> {
  return {
    recover() {
      throw new ConnectError(
        "Cannot recover a self-hosted control plane: this release uses static pods; to restore " +
          "etcd, use 'talosctl etcd recover' or 'talosctl backup restore'",
        Code.Unimplemented,
      );
    },
  };
}

/** Transports to this node and to the other nodes. */
export interface MachinePaths {
  readonly local: Transport;
  /** The apid of this node, which forwards calls to other nodes. */
  readonly apid: Transport;
  readonly isLocal: (node: string) => boolean;
  /** The client on whose behalf other nodes are called. Default: this node. */
  readonly origin?: CallOrigin;
}

/** Deadline for one request to a node. */
const ANSWER_MS = 10_000;

/** Reads from the machine API of each node what the health checks need. */
export function machineReader(paths: MachinePaths, signal: AbortSignal): MachineReader {
  const local = createClient(MachineService, paths.local);
  const apid = createClient(MachineService, paths.apid);
  const origin = originHeaders(paths.origin ?? LOCAL_ORIGIN);
  const callOf = (node: string): [Client<typeof MachineService>, CallOptions] =>
    paths.isLocal(node)
      ? [local, { signal, timeoutMs: ANSWER_MS }]
      : [apid, { signal, timeoutMs: ANSWER_MS, headers: { ...origin, nodes: node } }];
  return {
    async ready(node) {
      const [client, call] = callOf(node);
      throwIfFailed((await client.version({}, call)).messages);
    },
    async services(node) {
      const [client, call] = callOf(node);
      const { messages } = await client.serviceList({}, call);
      return throwIfFailed(messages).flatMap(({ services }) => services.map(serviceState));
    },
    async booted(node) {
      const [client, call] = callOf(node);
      const marks: SequenceMark[] = [];
      for await (const event of pastEvents(client, call)) marks.push(...sequenceMarks(event));
      return bootFinished(marks);
    },
  };
}

/** Throws if apid reports in the metadata of a message that the node failed. */
function throwIfFailed<T extends { metadata?: Metadata | undefined }>(messages: T[]): T[] {
  for (const { metadata } of messages) {
    if (metadata?.error) throw new Error(metadata.status?.message || metadata.error);
  }
  return messages;
}

/** Returns the recent events that a node has kept. */
async function* pastEvents(
  client: Client<typeof MachineService>,
  call: CallOptions,
): AsyncGenerator<Event> {
  const open = (silence: AbortSignal) => {
    const signal = call.signal ? AbortSignal.any([call.signal, silence]) : silence;
    return client.events({ tailEvents: -1 }, { ...call, timeoutMs: 0, signal });
  };
  for await (const event of readUntilIdle(open)) {
    throwIfFailed([event]);
    yield event;
  }
}
