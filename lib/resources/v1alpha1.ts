import { define, type Definition } from "./definition.ts";

export interface ServiceSpec {
  readonly running: boolean;
  /** Whether it is healthy. False while unknown. */
  readonly healthy: boolean;
}

/** The running services by ID. */
export const Service = define<ServiceSpec>({
  type: "Services.v1alpha1.talos.dev",
  namespace: "runtime",
  aliases: ["svc"],
  printColumns: [
    { name: "Running", jsonPath: "{.running}" },
    { name: "Healthy", jsonPath: "{.healthy}" },
  ],
});

/** How the control plane was bootstrapped. */
export interface BootstrapStatusSpec {
  /** Whether Kubernetes runs its own control plane, as before 0.9. */
  readonly selfHostedControlPlane: boolean;
}

/** ID of the only resource of this kind. */
export const CONTROL_PLANE = "control-plane";

/** Whether this machine's control plane is self-hosted. */
export const BootstrapStatus = define<BootstrapStatusSpec>({
  type: "BootstrapStatuses.v1alpha1.talos.dev",
  namespace: "runtime",
  aliases: ["bootstrapStatus"],
  printColumns: [{ name: "Self Hosted", jsonPath: "{.selfHostedControlPlane}" }],
});

export interface TimeStatusSpec {
  readonly synced: boolean;
}

/** ID of the only resource of this kind. */
export const NODE_TIME = "node";

export const TimeStatus = define<TimeStatusSpec>({
  type: "TimeStatuses.v1alpha1.talos.dev",
  namespace: "runtime",
  printColumns: [{ name: "Synced", jsonPath: "{.synced}" }],
});

/** The running release and the result of the last upgrade. */
export interface UpgradeStatusSpec {
  /**
   * The running release and its slot: `A`, `B`, or empty if the machine did not boot from its disk.
   */
  readonly version: string;
  readonly slot: string;
  /**
   * `trial` until the release is confirmed, then `permanent`. `rolledBack` when it runs again
   * because a newer one failed.
   */
  readonly state: "trial" | "permanent" | "rolledBack";
  /** The release in the other slot, if any. */
  readonly other: string;
  /** Which release failed and why. */
  readonly message: string;
  /** Why the last upgrade failed. Unlike `message`, it stays the same after a reboot. */
  readonly cause?: string | undefined;
}

/** ID of the only resource of this kind. Missing on a machine without an installation. */
export const NODE_UPGRADE = "node";

/** The result of the last upgrade. */
export const UpgradeStatus = define<UpgradeStatusSpec>({
  type: "UpgradeStatuses.v1alpha1.talos.dev",
  namespace: "runtime",
  printColumns: [
    { name: "Release", jsonPath: "{.version}" },
    { name: "Slot", jsonPath: "{.slot}" },
    { name: "State", jsonPath: "{.state}" },
    { name: "Message", jsonPath: "{.message}" },
  ],
});

/** What the metadata of a cloud says about the machine. Unknown values are empty. */
export interface PlatformMetadataSpec {
  readonly platform: string;
  readonly hostname: string;
  /** Public addresses and names. They are in the certificates of the node. */
  readonly externalNames: readonly string[];
  readonly providerId: string;
}

/** ID of the only resource of this kind. */
export const PLATFORM_METADATA = "platformmetadata";

/** The metadata in use. The platforms `metal` and `container` have only their name. */
export const PlatformMetadata = define<PlatformMetadataSpec>({
  type: "PlatformMetadatas.runtime.talos.dev",
  namespace: "runtime",
  initials: false,
  printColumns: [
    { name: "Platform", jsonPath: "{.platform}" },
    { name: "Hostname", jsonPath: "{.hostname}" },
    { name: "External", jsonPath: "{.externalNames}" },
  ],
});

export const RUNTIME_DEFINITIONS: readonly Definition[] = [
  Service,
  BootstrapStatus,
  TimeStatus,
  UpgradeStatus,
  PlatformMetadata,
];
