import { define, type Definition, YamlText } from "./definition.ts";

/** The active configuration. Its type `Config` is defined elsewhere. */
export interface MachineConfigSpec<Config = unknown> {
  /** The text as submitted, including comments. */
  readonly text: string;
  readonly config: Config;
}

/** ID of the only resource of this kind. */
export const ACTIVE_CONFIG = "v1alpha1";

/** Returns the definition for configurations of type `Config`. */
export function machineConfig<Config>(): Definition<MachineConfigSpec<Config>> {
  return define({
    type: "MachineConfigs.config.talos.dev",
    namespace: "config",
    sensitive: true,
    view: ({ text }) => new YamlText(text),
  });
}

/** The active configuration. Its YAML is the submitted text. */
export const MachineConfig = machineConfig<unknown>();

/** A configuration that can replace the active one. */
export interface PendingConfigSpec {
  /** The text as submitted, including comments. */
  readonly text: string;
}

/** ID of the configuration that was saved for the next boot. */
export const CONFIG_ON_REBOOT = "on-reboot";

/** ID of the configuration that is restored unless the trial of the active one is confirmed. */
export const CONFIG_ROLLBACK = "rollback";

/** The configurations that can replace the active one. */
export const PendingConfig = define<PendingConfigSpec>({
  type: "PendingConfigs.config.talos.dev",
  namespace: "config",
  sensitive: true,
  initials: false,
  view: ({ text }) => new YamlText(text),
});

/** A configuration that the node has accepted, and what became of it. */
export interface ConfigChangeSpec {
  /** Counts up from 1. It is also the ID of the resource. */
  readonly number: number;
  /** When it was accepted, in the format of RFC 3339. Absent for one that a boot has found. */
  readonly time?: string;
  readonly mode: "boot" | "immediate" | "onReboot" | "reboot" | "try";
  /** The paths of the values that differ from the configuration that ran then. */
  readonly fields: readonly string[];
  /**
   * `staged`: waits for the next boot. `trial`: runs, and is being checked. `failed`: did not pass,
   * but cannot be undone. `replaced`: another change followed before the verdict.
   */
  readonly state: "staged" | "trial" | "kept" | "rolledBack" | "failed" | "replaced";
  /** What the trial waits for, why it failed, or a warning about a change that was kept. */
  readonly detail: string;
  /** The pods, as `namespace/name`, that the kubelet evicted during the trial or soon after it. */
  readonly evictedPods?: readonly string[];
  /** Set while all checks of the trial pass, and it only watches pods. */
  readonly watchesPods?: true;
}

/** The last changes of the configuration, without their values. */
export const ConfigChange = define<ConfigChangeSpec>({
  type: "ConfigChanges.config.talos.dev",
  namespace: "config",
  initials: false,
  printColumns: [
    { name: "Time", jsonPath: "{.time}" },
    { name: "State", jsonPath: "{.state}" },
    { name: "Detail", jsonPath: "{.detail}" },
  ],
});

/** A value of the configuration that the node ignores because it is invalid. */
export interface InvalidSettingSpec {
  /** Line in the configuration. Starts at 1. */
  readonly line?: number;
  /** The problem, with the remedy if there is one. */
  readonly problem: string;
}

/** The invalid values of the active configuration by their path. */
export const InvalidSetting = define<InvalidSettingSpec>({
  type: "InvalidSettings.config.talos.dev",
  namespace: "config",
  printColumns: [{ name: "Line", jsonPath: "{.line}" }, {
    name: "Problem",
    jsonPath: "{.problem}",
  }],
});

/** The role of the machine. `unknown` without a configuration. */
export type MachineTypeSpec = "unknown" | "init" | "controlplane" | "join";

/** ID of the only resource of this kind. */
export const MACHINE_TYPE = "machine-type";

export const MachineType = define<MachineTypeSpec>({
  type: "MachineTypes.config.talos.dev",
  namespace: "config",
  printColumns: [{ name: "Type", jsonPath: "{@}" }],
});

/** A host directory that is mounted into a static pod. */
export interface ExtraVolume {
  readonly name: string;
  readonly hostPath: string;
  readonly mountPath: string;
  readonly readonly: boolean;
}

/** Values in the format of another program. */
type FreeForm = Readonly<Record<string, unknown>>;

/** Settings of any static pod. They are absent unless the user has set them. */
export interface PodSettings {
  readonly env?: Readonly<Record<string, string>>;
  readonly resources?: {
    readonly requests?: Readonly<Record<string, string>>;
    readonly limits?: Readonly<Record<string, string>>;
  };
}

export interface ApiServerConfig extends PodSettings {
  readonly admissionControl?: readonly {
    readonly name?: string;
    readonly configuration?: FreeForm;
  }[];
  readonly auditPolicy?: FreeForm;
  readonly authentication?: FreeForm;
  readonly image: string;
  readonly cloudProvider: string;
  readonly controlPlaneEndpoint: string;
  readonly etcdServers: readonly string[];
  readonly localPort: number;
  readonly serviceCIDR: string;
  readonly extraArgs: Readonly<Record<string, string>>;
  readonly extraVolumes: readonly ExtraVolume[];
}

export interface ControllerManagerConfig extends PodSettings {
  readonly image: string;
  readonly cloudProvider: string;
  readonly podCIDR: string;
  readonly serviceCIDR: string;
  readonly extraArgs: Readonly<Record<string, string>>;
  readonly extraVolumes: readonly ExtraVolume[];
}

export interface SchedulerConfig extends PodSettings {
  readonly config?: FreeForm;
  readonly image: string;
  readonly extraArgs: Readonly<Record<string, string>>;
  readonly extraVolumes: readonly ExtraVolume[];
}

/** Values for the manifests of every cluster. */
export interface SystemManifestsConfig {
  /** URL of the API server. */
  readonly server: string;
  readonly clusterDomain: string;
  /** Comma-separated. */
  readonly podCIDRs: string;
  readonly firstPodCIDR: string;
  readonly proxyEnabled: boolean;
  readonly proxyImage: string;
  readonly proxyMode: string;
  readonly proxyExtraArgs: Readonly<Record<string, string>>;
  readonly coreDNSDisabled?: boolean;
  readonly coreDNSImage: string;
  readonly dnsServiceIP: string;
  readonly dnsServiceIPv6: string;
  readonly flannelEnabled: boolean;
  readonly flannelExtraArgs?: readonly string[];
  readonly flannelImage: string;
  /** Set if the cluster enforces NetworkPolicies. */
  readonly networkPoliciesImage?: string;
}

/** A manifest of the user. Those with lower priorities are applied first. */
export interface ExtraManifest {
  /** Where to download it, or its name if `text` is set. */
  readonly url: string;
  readonly text?: string;
  readonly priority: string;
  readonly extraHeaders: Readonly<Record<string, string>>;
}

/** Additional manifests from the configuration. */
export interface ExtraManifestsConfig {
  readonly extraManifests: readonly ExtraManifest[];
}

/** The specs of this kind by resource ID. */
export interface ControlPlaneConfigs {
  readonly "kube-apiserver": ApiServerConfig;
  readonly "kube-controller-manager": ControllerManagerConfig;
  readonly "kube-scheduler": SchedulerConfig;
  readonly "system-manifests": SystemManifestsConfig;
  readonly "extra-manifests": ExtraManifestsConfig;
}

/** The spec of any of these resources. */
export type KubernetesControlPlaneConfigSpec = ControlPlaneConfigs[keyof ControlPlaneConfigs];

/** The configuration of the control plane by component. */
export const KubernetesControlPlaneConfig = define<KubernetesControlPlaneConfigSpec>({
  type: "KubernetesControlPlaneConfigs.config.talos.dev",
  namespace: "config",
  // The headers for downloading manifests may contain tokens.
  sensitive: true,
  view: (spec) => "server" in spec ? systemManifestsView(spec) : spec,
});

/**
 * Returns the spec as clients see it. Talos 0.9 names the field `string` by mistake, and clients
 * expect that.
 */
function systemManifestsView({ server, ...rest }: SystemManifestsConfig): unknown {
  return { string: server, ...rest };
}

export const CONFIG_DEFINITIONS: readonly Definition[] = [
  MachineConfig,
  PendingConfig,
  ConfigChange,
  InvalidSetting,
  MachineType,
  KubernetesControlPlaneConfig,
];
