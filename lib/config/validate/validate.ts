/** Validates a configuration against all rules. */
import {
  type Finding,
  isUnder,
  type Mode,
  type Path,
  type Rule,
  type RuleContext,
  type Violation,
  withoutSecrets,
} from "../finding.ts";
import type { ParsedConfig } from "../parse.ts";
import type { MachineConfig } from "../schema/document.ts";
import { locate } from "../yaml.ts";
import { apiAccess } from "./api_access_rules.ts";
import {
  clusterSecrets,
  cni,
  dnsDomain,
  endpoint,
  extraArgs,
  manifestNames,
  networkPolicies,
  nodeSubnets,
  overlappingSubnets,
  subnets,
  volumePaths,
} from "./cluster_rules.ts";
import { defaults } from "./default_rules.ts";
import { firewallApi, firewallValues } from "./firewall_rules.ts";
import { bridgePorts, bridges, linkAliases } from "./link_rules.ts";
import {
  addressLists,
  authentication,
  kubeletConfig,
  nodeMetadata,
  podResources,
  policies,
} from "./kubernetes_rules.ts";
import {
  encryption,
  encryptionProvider,
  encryptionSupport,
  files,
  installDisk,
  kubernetesImage,
  mountpoints,
  mountSources,
  olderSettings,
  partitions,
  version,
} from "./machine_rules.ts";
import { logging } from "./logging_rules.ts";
import { backup, workerBackup } from "./backup_rules.ts";
import { kubePrism, metrics } from "./metrics_rules.ts";
import {
  addresses,
  addressing,
  bonds,
  devices,
  missingVlans,
  vipAddresses,
  vipOnWorker,
  wireguardKeys,
} from "./network_rules.ts";
import { HOST_RULES } from "./host_rules.ts";
import { NETWORK_DEFAULT_RULES } from "./network_default_rules.ts";
import { staticPods } from "./pod_rules.ts";
import { knownFlags } from "./program_rules.ts";
import { unusedServiceSettings } from "./service_rules.ts";
import {
  ignoredVolumeOptions,
  kernelModules,
  lastingKeys,
  secretStateKeys,
  specificSelectors,
  visibleDevices,
  volumes,
  wholeInstallDisk,
} from "./storage_rules.ts";
import { formats, matchingKeys, pem, unsupported, withoutEffect } from "./value_rules.ts";
import { compatibleVersions } from "./version_rules.ts";

export interface ValidateOptions extends RuleContext {
  readonly mode: Mode;
  /** Treats warnings as errors. */
  readonly strict?: boolean;
  /** Rules to check after `RULES`. */
  readonly extraRules?: readonly Rule[];
}

export interface ValidationResult {
  readonly errors: readonly Finding[];
  readonly warnings: readonly Finding[];
}

/** How many findings get a line and column. The rest only have a path. */
const MAX_LOCATED = 200;

/** The most findings to report per rule. With YAML aliases, a small file can produce millions. */
const MAX_VIOLATIONS = 100;

/** Longer messages are truncated. Some rules quote names, which can be as long as the file. */
const MAX_MESSAGE_LENGTH = 2_000;

/** Returns a parsed configuration's errors and warnings, each with its position in the file. */
export function validateConfig(parsed: ParsedConfig, options: ValidateOptions): ValidationResult {
  const { raw, document, lines, unsupported: ignored = [], isSplit = false } = parsed;
  // If one document has an error, none are merged, so the rules would miss all their settings.
  const isPartial = isSplit && ignored.some(({ path }) => path[0] === "documents");
  if (!raw?.machine || !raw.cluster || !document || !lines || isPartial) {
    return resultOf([...parsed.errors, ...ignored], parsed.warnings, options);
  }
  let located = 0;
  const place = (found: Violation): Finding =>
    ++located > MAX_LOCATED ? found : { ...found, ...placeOf(parsed, found.path) };
  const { machine, cluster } = raw;
  const isTalos1 = isSplit || document.hasIn(["cluster", "id"]);
  const found = checkRules({ ...raw, machine, cluster }, { ...options, isTalos1 });
  // A value that failed to parse is left at its zero value, so findings about it would mislead.
  const unread = parsed.errors.filter(({ path }) => path.length > 0);
  const isReadable = ({ path }: Violation): boolean =>
    !unread.some((error) => isUnder(path, error.path) || isUnder(error.path, path));
  return resultOf(
    [...parsed.errors, ...ignored, ...found.errors.filter(isReadable).map(place)],
    [...parsed.warnings, ...found.warnings.filter(isReadable).map(place)],
    options,
  );
}

/** Runs the rules on a configuration object. The results have no line numbers. */
export function checkRules(
  config: MachineConfig,
  options: ValidateOptions,
): { readonly errors: readonly Violation[]; readonly warnings: readonly Violation[] } {
  const errors: Violation[] = [];
  const warnings: Violation[] = [];
  for (const rule of [...RULES, ...options.extraRules ?? []]) {
    const into = rule.level === "error" ? errors : warnings;
    let found = 0;
    for (const violation of rule.check(config, options)) {
      if (++found > MAX_VIOLATIONS) break;
      const { path, message } = withoutSecrets(violation);
      into.push({ path, message: message.slice(0, MAX_MESSAGE_LENGTH) });
    }
  }
  return { errors, warnings };
}

function resultOf(
  found: readonly Finding[],
  warnings: readonly Finding[],
  options: ValidateOptions,
): ValidationResult {
  const causes = found.filter(({ isConsequence }) => !isConsequence);
  const errors = causes.length > 0 ? causes : found;
  return options.strict ? { errors: [...errors, ...warnings], warnings: [] } : { errors, warnings };
}

/** All rules: first Talos 0.9's, in the order it reports them, then our additions. */
export const RULES: readonly Rule[] = [
  version,
  endpoint,
  installDisk,
  cni,
  networkPolicies,
  vipOnWorker,
  devices,
  partitions,
  dnsDomain,
  encryption,
  encryptionProvider,
  encryptionSupport,
  extraArgs,
  knownFlags,
  files,
  staticPods,
  mountpoints,
  mountSources,
  volumes,
  lastingKeys,
  secretStateKeys,
  ignoredVolumeOptions,
  specificSelectors,
  visibleDevices,
  wholeInstallDisk,
  kernelModules,
  ...HOST_RULES,
  clusterSecrets,
  kubernetesImage,
  compatibleVersions,
  olderSettings,
  addresses,
  addressing,
  wireguardKeys,
  missingVlans,
  vipAddresses,
  bonds,
  bridges,
  bridgePorts,
  linkAliases,
  firewallValues,
  firewallApi,
  formats,
  subnets,
  nodeSubnets,
  overlappingSubnets,
  manifestNames,
  volumePaths,
  pem,
  matchingKeys,
  nodeMetadata,
  kubeletConfig,
  addressLists,
  podResources,
  policies,
  authentication,
  kubePrism,
  metrics,
  backup,
  workerBackup,
  logging,
  apiAccess,
  unsupported,
  withoutEffect,
  unusedServiceSettings,
  defaults,
  ...NETWORK_DEFAULT_RULES,
];

/** Returns a setting's line and column in the document that it came from. */
export function placeOf(
  { document, lines, origins = [] }: ParsedConfig,
  path: Path,
): Pick<Finding, "line" | "column"> {
  if (!document || !lines) return {};
  // Later origins belong to more specific settings.
  const origin = origins.findLast((one) => isUnder(path, one.path));
  if (!origin) return locate(document, lines, path);
  return locate(origin.document, lines, [...origin.key, ...path.slice(origin.path.length)]);
}
