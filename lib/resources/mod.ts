/**
 * The kinds of resources of a node: names, specs, output columns, and whether they are secret.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { aliasesOf, nodeCatalog, Service } from "$lib/resources/mod.ts";
 *
 * assert(aliasesOf(Service).includes("svc"));
 * assert(nodeCatalog().resolve("SVC").kind === "found");
 * assert(nodeCatalog().resolve("sps").kind === "ambiguous");
 * ```
 *
 * @module
 */
export {
  Catalog,
  definitionSpec,
  Namespace,
  NAMESPACES,
  type NamespaceSpec,
  NODE_DEFINITIONS,
  nodeCatalog,
  type Resolution,
  ResourceDefinition,
  type ResourceDefinitionSpec,
} from "./node_resources.ts";
export {
  aliasesOf,
  columnText,
  define,
  type Definition,
  definitionId,
  type DefinitionInit,
  displayType,
  type PrintColumn,
  specYaml,
  YamlText,
} from "./definition.ts";
export {
  ACTIVE_CONFIG,
  type ApiServerConfig,
  CONFIG_ON_REBOOT,
  CONFIG_ROLLBACK,
  ConfigChange,
  type ConfigChangeSpec,
  type ControllerManagerConfig,
  type ControlPlaneConfigs,
  type ExtraManifest,
  type ExtraManifestsConfig,
  type ExtraVolume,
  InvalidSetting,
  type InvalidSettingSpec,
  KubernetesControlPlaneConfig,
  type KubernetesControlPlaneConfigSpec,
  MACHINE_TYPE,
  MachineConfig,
  machineConfig,
  type MachineConfigSpec,
  MachineType,
  type MachineTypeSpec,
  PendingConfig,
  type PendingConfigSpec,
  type SchedulerConfig,
  type SystemManifestsConfig,
} from "./config.ts";
export {
  CA_STATUS_IDS,
  CaStatus,
  type CaStatusSpec,
  Endpoint,
  type EndpointSpec,
  ETCD_RESTART,
  ETCD_SECRETS,
  EtcdSecrets,
  type EtcdSecretsSpec,
  EXTRAS,
  K8S_CERTS,
  KUBERNETES_ENDPOINT,
  type KubernetesObject,
  KubernetesSecrets,
  type KubernetesSecretsSpec,
  Manifest,
  MANIFESTS_APPLIED,
  type ManifestSpec,
  ManifestStatus,
  type ManifestStatusSpec,
  type PrivateKey,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
  SecretStatus,
  type SecretStatusSpec,
  STATIC_POD_SECRETS,
  StaticPod,
  type StaticPodSpec,
  StaticPodStatus,
  type StaticPodStatusSpec,
} from "./kubernetes.ts";
export {
  AddressStatus,
  type AddressStatusSpec,
  CURRENT_ADDRESSES,
  DEFAULT_ADDRESS,
  HOSTNAME,
  HostnameStatus,
  type HostnameStatusSpec,
  LinkStatus,
  type LinkStatusSpec,
  type NetworkStatus,
  NodeAddress,
  type NodeAddressSpec,
  readNetworkStatus,
  RESOLVERS,
  ResolverStatus,
  type ResolverStatusSpec,
  RouteStatus,
  type RouteStatusSpec,
} from "./network.ts";
export {
  type CurrentProblem,
  currentProblems,
  type ProblemCheck,
  ProblemChecks,
  ProblemResource,
  putProblems,
} from "./problems.ts";
export {
  BootstrapStatus,
  type BootstrapStatusSpec,
  CONTROL_PLANE,
  NODE_TIME,
  NODE_UPGRADE,
  Service,
  type ServiceSpec,
  TimeStatus,
  type TimeStatusSpec,
  UpgradeStatus,
  type UpgradeStatusSpec,
} from "./v1alpha1.ts";
