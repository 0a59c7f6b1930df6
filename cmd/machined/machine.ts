/** The parts of a running node. Sequences and the API use them; assembly.ts creates them. */
import type { Problem } from "$lib/problems/mod.ts";
import type { Catalog, NetworkStatus, ProblemChecks } from "$lib/resources/mod.ts";
import type { Controller, ControllerEngine, State } from "$lib/cosi/mod.ts";
import type { EventRing, Latest, LogStore, ServiceManager, Wake } from "$lib/service/mod.ts";
import type { Setting, Settings } from "./settings/setting.ts";
import type { ConfigStore } from "./config/store.ts";
import type { Containers } from "./containers/containers.ts";
import type { ProbeFailures } from "$lib/workloads/mod.ts";
import type { BootLogs } from "./disk/boot_logs.ts";
import type { Trimmer } from "./disk/trim.ts";
import type { Volumes } from "./disk/volumes.ts";
import type { EtcdParts } from "./etcd/access.ts";
import type { Backups } from "./etcd/backups.ts";
import type { HandOver } from "./etcd/handover.ts";
import type { SharedAddresses } from "./etcd/shared_addresses.ts";
import type { EtcdStalls } from "./etcd/stalls.ts";
import type { ApiIdentity } from "./identity/certificate.ts";
import type { ControlPlaneNames } from "./identity/trust.ts";
import type { Sequencer } from "./init/sequencer.ts";
import type { Host } from "./init/host.ts";
import type { Metadata } from "./platform/metadata.ts";
import type { DaemonInputs } from "./process/daemons.ts";
import type { Releases } from "./release/releases.ts";
import type { Stage } from "./init/console.ts";
import type { kernelLogSource } from "./process/kmsg.ts";
import type { KnownNodes } from "./kubernetes/approval/known_nodes.ts";
import type { CloudParts } from "./platform/host.ts";
import type { RequestedProbes } from "./probes/on_request.ts";
import type { ControlPlaneSwitch } from "./kubernetes/control_plane/pod_switch.ts";
import type { ApiReadiness } from "./kubernetes/endpoint/api_readiness.ts";
import type { PodSpecs } from "./kubernetes/node/pod_specs.ts";
import type { WorkloadReader } from "./kubernetes/workload_reader.ts";
import type { RestoreController } from "./kubernetes/restore/controller.ts";

export interface Machine {
  readonly host: Host;
  /** Writes a line to the kernel log and to the log of machined. */
  readonly log: (line: string) => void;
  readonly logs: LogStore;
  /** The failed readiness and liveness probes of this node's pods. */
  readonly probeFailures: ProbeFailures;
  /** The logs of this and earlier boots on STATE. */
  readonly bootLogs: BootLogs;
  readonly events: EventRing;
  readonly services: ServiceManager;
  readonly sequencer: Sequencer;
  readonly config: ConfigStore;
  /** Applies the running configuration. */
  readonly settings: Settings;
  readonly daemonInputs: DaemonInputs;
  /** The resources, and the controllers that update them. */
  readonly runtime: {
    readonly state: State;
    readonly catalog: Catalog;
    readonly controllers: ControllerEngine;
    /** The last report of networkd. */
    readonly network: Latest<NetworkStatus>;
  };
  /** The API certificate. */
  readonly identity: ApiIdentity;
  /** Undefined outside of clouds. */
  readonly metadata?: Metadata | undefined;
  readonly volumes: Volumes;
  readonly trimmer: Trimmer;
  readonly containers: Containers;
  readonly podSpecs: PodSpecs;
  /** Stops the pods of the control plane while its etcd member stops or is in no cluster. */
  readonly controlPlane: ControlPlaneSwitch;
  readonly restore: RestoreController;
  /** etcd, and what the control planes have in common. */
  readonly etcd: EtcdParts & {
    readonly controlPlaneNames: ControlPlaneNames;
    readonly knownNodes: KnownNodes;
    /** The API servers as `host:port`. */
    readonly apiServers: ControlPlaneNames;
    /** Virtual IPs (`vip`). Each belongs to one control plane at a time. */
    readonly sharedAddresses: Pick<SharedAddresses, "held" | "release" | "stepAside" | "want">;
    readonly handOver: HandOver;
    readonly stalls: EtcdStalls;
  };
  readonly backups: Backups;
  readonly workloadReader: WorkloadReader;
  /** The releases on the disk that the machine was started from. */
  readonly releases: Releases;
  /** The checks for problems that no event announces. */
  readonly checks: ProblemChecks;
  /** The probes that run when a client asks. */
  readonly probes: RequestedProbes;
  /** How the previous start ended, if it failed. */
  readonly lastFailure: string | undefined;
}

/** A feature that has both a setting and a controller. */
export interface Feature {
  readonly setting: Setting;
  readonly controller: Controller;
}

/** The parts that only the lists of controllers and settings, and the console, use. */
export interface Parts {
  readonly stage: Stage;
  /** Notified after each step of a sequence, and when a controller fails or recovers. */
  readonly progress: Wake;
  readonly rootCauses: Latest<readonly Problem[]>;
  readonly readiness: ApiReadiness;
  /** Undefined in a container. */
  readonly kmsg: ReturnType<typeof kernelLogSource> | undefined;
  /** Returns the URLs that lead to a configuration, which logs must not show. */
  readonly configUrls: () => Promise<string[]>;
  readonly apiCertificateLifetimeMs: number;
  readonly cloud: CloudParts | undefined;
  readonly metrics: Feature;
  readonly kubePrism: Feature;
}
