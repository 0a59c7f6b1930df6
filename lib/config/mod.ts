/**
 * The v1alpha1 machine configuration: reading, validating, changing and generating it.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { parseConfig } from "$lib/config/mod.ts";
 *
 * const { config, errors } = parseConfig(`
 * version: v1alpha1
 * machine: { type: join, token: 328hom.uqjzh6jnn2eie9oi }
 * cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
 * `);
 * assert(errors.length === 0 && config?.machine.certSANs.length === 0);
 * ```
 *
 * @module
 */
export { configOfResource, INLINE_CONFIG_BYTES, MAX_CONFIG_BYTES } from "./yaml.ts";
export { encodeConfig, type EncodeOptions } from "./encode.ts";
export {
  isPhysical,
  kernelName,
  type LinkFacts,
  POD_LINK_KINDS,
  selectDevices,
} from "./device_selector.ts";
export { configurationMarkdown } from "./docs.ts";
export {
  encryptionFault,
  interfaceFault,
  isOtherCluster,
  trialFault,
  virtualIps,
  withVirtualIps,
} from "./edit/changes.ts";
export { applyPatch, mergeChanges, parsePatch, type PatchOperation } from "./edit/patch.ts";
export { patchSettings } from "./edit/settings.ts";
export { fieldEffects, needsReboot, planChange, type PlannedChange } from "./edit/plan.ts";
export {
  type Finding,
  formatFinding,
  formatPath,
  isUnder,
  type Mode,
  multierror,
  type Path,
} from "./finding.ts";
export {
  admits,
  closedApiFault,
  type Firewall,
  firewallOf,
  type FirewallRule,
  isClosed,
  type Port,
  rulesFor,
  tunnelPeers,
} from "./firewall.ts";
export {
  type ConfigKind,
  generateConfig,
  generateConfigs,
  type GenerateInput,
  POD_SECURITY,
} from "./generate/configs.ts";
export { encryptionKeys, type EncryptionSettings } from "./encryption_keys.ts";
export { checkEndpoint, parseRegistryMirror, splitUrl } from "./endpoint.ts";
export {
  COREDNS_VERSION,
  ETCD_VERSION,
  FLANNEL_VERSION,
  imageList,
  IMAGES,
  IMPLICIT_ETCD,
  IMPLICIT_ETCD_IMAGE,
  IMPLICIT_KUBERNETES,
  KUBERNETES_VERSION,
  type KubernetesImages,
  kubernetesImages,
  kubernetesVersionFault,
  NETWORK_POLICIES_VERSION,
  NEWER_ETCD,
  NEWER_ETCD_IMAGE,
  PAUSE_VERSION,
  SUPPORTED_KUBERNETES,
} from "./generate/images.ts";
export {
  existingClusterSecrets,
  hasFlannel,
  hasNetworkPolicies,
  newClusterSecrets,
  withNetworkPolicies,
} from "./generate/network_policies.ts";
export { kubePrismPort, kubePrismUrl } from "./kubeprism.ts";
export { programOptions } from "./kubernetes/options.ts";
export { lostSettings } from "./kubernetes/upgrade.ts";
export { parseQuantity, type Taint, taintOf } from "./kubernetes/values.ts";
export {
  addedViolations,
  configuredMinor,
  downgradeFault,
  minorOfImage,
  skewViolations,
  versionRecordName,
  versionViolations,
} from "./kubernetes/version_changes.ts";
export { KUBERNETES_RELEASES } from "./kubernetes/releases.ts";
export {
  configuredEtcd,
  configuredImages,
  configuredKubernetes,
  etcdImageFor,
  etcdMinorVersion,
  type EtcdRequirement,
  oldEtcdFault,
} from "./kubernetes/versions.ts";
export {
  contractOf,
  createAdminIdentity,
  createClientIdentity,
  createSecrets,
  decodeSecrets,
  encodeSecrets,
  randomToken,
  type SecretsBundle,
  secretsOf,
} from "./generate/secrets.ts";
export {
  type ClusterSection,
  isControlPlane,
  localApiPort,
  type MachineConfig,
  type MachineSection,
  type MachineType,
  machineType,
  nodeName,
  type RawConfig,
} from "./schema/document.ts";
export { parseConfig, type ParsedConfig, type ParseOptions } from "./parse.ts";
export { type Effect, parseByteSize } from "./schema/builder.ts";
export { type CurrentConfig, currentConfig, isBindMount } from "./compatibility.ts";
export { effectiveInstaller, effectiveKubelet, pinnedKubelet } from "./image_names.ts";
export {
  validateConfig,
  type ValidateOptions,
  type ValidationResult,
} from "./validate/validate.ts";
export {
  type ListPositions,
  originalPath,
  repairConfig,
  type RepairedConfig,
} from "./validate/repair.ts";
export { ETCD_FLAGS } from "./validate/cluster_rules.ts";
export {
  type Credential,
  credentialsOf,
  isClusterCredential,
  manifestUrls,
} from "./credentials.ts";
export { configDiff, encodeRedacted, hasSecret, redactConfig, replaceSecrets } from "./secrets.ts";
export { acceptedKeys, KEY_FIELDS, type KeyName } from "./keys.ts";
export type { BackupConfig } from "./schema/backup.ts";
export { CRYPT_OPTIONS } from "./schema/storage.ts";
export { parseSizeCondition, parseSizeLimit } from "./sizes.ts";
export {
  configuredVolumes,
  encryptedVolumes,
  type Encryption,
  type EncryptionKey,
  hasDiskSelector,
  keyKind,
  NO_DISK,
  type Provisioning,
  type VolumeConfig,
} from "./volumes.ts";
export { type LogEndpoint, logEndpoint } from "./validate/logging_rules.ts";
export { isMapping } from "./edit/splice.ts";
export { addressed, staticAddresses } from "./validate/network_rules.ts";
export { type ProbeName, PROBES, probesOf } from "./schema/probes.ts";
export { hasRisk } from "./schema/risks.ts";
export {
  applyOverrides,
  type OverrideFlag,
  type Overrides,
  type PreflightResult,
  refusal,
  warning,
} from "./preflight.ts";
export { stateKeyFault } from "./validate/storage_rules.ts";
