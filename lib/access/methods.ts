/** The policy for each API method: who may call it, its limits, and whether it is audited. */
import type { AccessRole } from "./roles.ts";

/** A daemon that implements gRPC services. */
export type Backend = "machined" | "networkd" | "timed";

/** How a node handles calls to one method. */
export interface MethodPolicy {
  readonly backend: Backend;
  /** A client needs one of these roles. */
  readonly roles: readonly AccessRole[];
  /** Which calls are audited. `secrets` means only those that read sensitive resources. */
  readonly audit: "all" | "secrets" | "none";
  /**
   * How many calls one client may have in flight. Additional calls wait. Without this,
   * low-privilege clients could exhaust PID 1's memory or CPU.
   */
  readonly concurrent?: number;
  /** The response is a stream, so there is no default deadline. */
  readonly stream?: true;
  /** The request contains a file. All other requests must be small. */
  readonly upload?: true;
  /** Gets a longer default deadline, for example to pull an image. */
  readonly slow?: true;
  /** In maintenance mode, clients without a certificate may call it. */
  readonly maintenance?: true;
}

type Row = Omit<MethodPolicy, "backend">;

const ADMIN: Row = { roles: ["os:admin"], audit: "all" };
const OPERATOR: Row = { roles: ["os:operator"], audit: "all" };
const BACKUP: Row = { roles: ["os:etcd:backup"], audit: "all" };
const READER: Row = { roles: ["os:reader"], audit: "none" };
const ETCD_READER: Row = { roles: ["os:reader", "os:etcd:backup"], audit: "none" };
/** Open to readers, because the handlers only return sensitive resources to administrators. */
const RESOURCES: Row = { roles: ["os:reader"], audit: "secrets", maintenance: true };
const RESOURCE_METHODS: Readonly<Record<string, Row>> = {
  Get: RESOURCES,
  List: { ...RESOURCES, stream: true },
  Watch: { ...RESOURCES, stream: true },
};

function service(name: string, backend: Backend, rows: Readonly<Record<string, Row>>) {
  return Object.entries(rows).map(([method, row]) =>
    [`/${name}/${method}`, { ...row, backend }] as const
  );
}

/** All methods, by gRPC path. Calls to any other path are rejected. */
export const METHODS: ReadonlyMap<string, MethodPolicy> = new Map([
  ...service("cluster.ClusterService", "machined", {
    // Lists the nodes and some pods from Kubernetes every two seconds.
    HealthCheck: { ...READER, stream: true, concurrent: 8 },
    // Not audited: it changes no node, and renewals would push real changes out of the log.
    Lock: { ...OPERATOR, audit: "none", concurrent: 4 },
    Forget: ADMIN,
    TalosAddons: { ...READER, concurrent: 2 },
    TakeOver: { ...ADMIN, concurrent: 1 },
    // These three can read all pods.
    Placement: { ...READER, concurrent: 1 },
    Ports: { ...READER, concurrent: 1 },
    Workloads: { ...READER, concurrent: 2 },
    // An expression can reveal any object's values. Not audited, as rollouts poll it.
    Condition: { ...ADMIN, audit: "none", concurrent: 1 },
  }),
  ...service("configuration.ConfigurationService", "machined", {
    Check: { ...ADMIN, upload: true },
    Confirm: ADMIN,
    Read: ADMIN,
    Try: { ...ADMIN, upload: true, slow: true },
  }),
  ...service("cosi.resource.State", "machined", RESOURCE_METHODS),
  ...service("inspect.InspectService", "machined", {
    ControllerRuntimeDependencies: READER,
    // These two can connect to any host the node can reach. Only administrators may probe URLs.
    Connect: { ...OPERATOR, concurrent: 4 },
    Probe: { ...OPERATOR, concurrent: 4 },
    // May list all nodes from Kubernetes.
    Problems: { ...READER, concurrent: 2, maintenance: true },
  }),
  ...service("machine.MachineService", "machined", {
    // The configuration is read in full and held in memory, even if the client disconnects.
    ApplyConfiguration: { ...ADMIN, upload: true, slow: true, concurrent: 1, maintenance: true },
    Bootstrap: { ...ADMIN, slow: true },
    CPUFreqStats: READER,
    CPUInfo: READER,
    Containers: READER,
    Copy: { ...ADMIN, stream: true },
    DiskStats: READER,
    // Like List, keeps up to 50,000 names in memory.
    DiskUsage: { ...READER, stream: true, concurrent: 8 },
    Dmesg: { ...READER, stream: true },
    EtcdAlarmDisarm: OPERATOR,
    EtcdAlarmList: ETCD_READER,
    // Not open to pods with os:etcd:backup, because each backup uses space in the bucket.
    EtcdBackup: { ...OPERATOR, slow: true, concurrent: 1 },
    EtcdDefragment: { ...OPERATOR, slow: true, concurrent: 1 },
    EtcdErase: ADMIN,
    EtcdForfeitLeadership: ADMIN,
    EtcdLeaveCluster: ADMIN,
    EtcdMemberList: ETCD_READER,
    EtcdRecover: { ...ADMIN, upload: true },
    EtcdRemoveMember: ADMIN,
    EtcdRemoveMemberByID: ADMIN,
    EtcdSnapshot: { ...BACKUP, stream: true },
    EtcdStatus: ETCD_READER,
    Events: { ...READER, stream: true },
    GenerateClientConfiguration: ADMIN,
    // Generates keys, which is expensive.
    GenerateConfiguration: { ...ADMIN, concurrent: 1, maintenance: true },
    // Not audited: rollouts call it every few seconds, which would flood the log.
    HoldDrain: { ...OPERATOR, audit: "none" },
    Hostname: READER,
    ImageList: { ...READER, stream: true, concurrent: 2 },
    ImagePull: { ...OPERATOR, slow: true, concurrent: 4 },
    Kubeconfig: { ...ADMIN, stream: true },
    List: { ...READER, stream: true, concurrent: 8 },
    LoadAvg: READER,
    Logs: { ...READER, stream: true },
    LogsContainers: READER,
    Memory: READER,
    Mounts: READER,
    // Reads every process's file descriptors.
    Netstat: { ...READER, concurrent: 1 },
    NetworkDeviceStats: READER,
    // The handler only returns packet payloads to administrators.
    PacketCapture: { ...OPERATOR, stream: true, concurrent: 4 },
    // Reads three files for each process.
    Processes: { ...READER, concurrent: 8 },
    Read: { ...ADMIN, stream: true },
    Reboot: OPERATOR,
    Recover: ADMIN,
    RemoveBootkubeInitializedKey: ADMIN,
    Reset: ADMIN,
    Restart: OPERATOR,
    Rollback: ADMIN,
    ServiceList: READER,
    ServiceRestart: OPERATOR,
    ServiceStart: OPERATOR,
    ServiceStop: OPERATOR,
    Shutdown: OPERATOR,
    Stats: READER,
    SystemStat: READER,
    Upgrade: { ...ADMIN, slow: true },
    Version: { ...READER, maintenance: true },
  }),
  ...service("network.NetworkService", "networkd", {
    Interfaces: { ...READER, maintenance: true },
    Routes: READER,
  }),
  ...service("resource.ResourceService", "machined", RESOURCE_METHODS),
  ...service("storage.StorageService", "machined", {
    BlockDeviceWipe: { ...ADMIN, slow: true, concurrent: 1 },
    Disks: { ...READER, maintenance: true },
  }),
  ...service("time.TimeService", "timed", {
    Time: READER,
    TimeCheck: READER,
  }),
]);

/** The roles that may call each method. */
export const METHOD_ROLES: Readonly<Record<string, readonly AccessRole[]>> = Object.fromEntries(
  [...METHODS].map(([path, { roles }]) => [path, roles]),
);

/** Returns whether a method is closed to readers, because it changes a node or reads secrets. */
export function isPrivileged(path: string): boolean {
  return METHODS.get(path)?.roles.includes("os:reader") === false;
}

const BACKENDS = new Map([...METHODS].map(([path, { backend }]) => [path.split("/")[1], backend]));

/** Returns the daemon that implements a gRPC service, or undefined if there is none. */
export function backendOf(service: string): Backend | undefined {
  return BACKENDS.get(service);
}
