/** Checks a configuration with all rules. */
import { type Document, isAlias, isMap, isNode, isScalar, isSeq, type LineCounter } from "yaml";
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
import { keyText } from "../yaml.ts";
import {
  clusterSecrets,
  cni,
  dnsDomain,
  endpoint,
  extraArgs,
  manifestNames,
  nodeSubnets,
  overlappingSubnets,
  subnets,
  volumePaths,
} from "./cluster_rules.ts";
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
import { metrics } from "./metrics_rules.ts";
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
import { knownFlags } from "./program_rules.ts";
import { formats, matchingKeys, pem, unsupported, withoutEffect } from "./value_rules.ts";

/** Options for validating a configuration. */
export interface ValidateOptions extends RuleContext {
  readonly mode: Mode;
  /** Treats warnings as errors. */
  readonly strict?: boolean;
}

/** The errors and warnings of a configuration. */
export interface ValidationResult {
  readonly errors: readonly Finding[];
  readonly warnings: readonly Finding[];
}

/** Maximum number of findings with line and column. Later ones have only a path. */
const MAX_LOCATED = 200;

/** Maximum number of findings by one rule. With aliases a small file can have millions. */
const MAX_VIOLATIONS = 100;

/** Returns all errors and warnings of a parsed configuration, each with its place in the file. */
export function validateConfig(parsed: ParsedConfig, options: ValidateOptions): ValidationResult {
  const { raw, document, lines, unsupported: ignored = [] } = parsed;
  if (!raw?.machine || !raw.cluster || !document || !lines) {
    return resultOf([...parsed.errors, ...ignored], parsed.warnings, options);
  }
  let located = 0;
  const place = (found: Violation): Finding =>
    ++located > MAX_LOCATED ? found : { ...found, ...locate(document, lines, found.path) };
  const { machine, cluster } = raw;
  const found = checkRules({ ...raw, machine, cluster }, options);
  // An unreadable value has its zero value, so a rule's finding about it would be misleading.
  const unread = parsed.errors.filter(({ path }) => path.length > 0);
  const isReadable = ({ path }: Violation): boolean =>
    !unread.some((error) => isUnder(path, error.path) || isUnder(error.path, path));
  return resultOf(
    [...parsed.errors, ...ignored, ...found.errors.filter(isReadable).map(place)],
    [...parsed.warnings, ...found.warnings.filter(isReadable).map(place)],
    options,
  );
}

/** Checks a configuration that is not in a file against the rules. */
export function checkRules(
  config: MachineConfig,
  options: ValidateOptions,
): { readonly errors: readonly Violation[]; readonly warnings: readonly Violation[] } {
  const errors: Violation[] = [];
  const warnings: Violation[] = [];
  for (const rule of RULES) {
    const into = rule.level === "error" ? errors : warnings;
    let found = 0;
    for (const violation of rule.check(config, options)) {
      if (++found > MAX_VIOLATIONS) break;
      into.push(withoutSecrets(violation));
    }
  }
  return { errors, warnings };
}

function resultOf(
  errors: readonly Finding[],
  warnings: readonly Finding[],
  options: ValidateOptions,
): ValidationResult {
  return options.strict ? { errors: [...errors, ...warnings], warnings: [] } : { errors, warnings };
}

/** All rules, in the order in which Talos 0.9 reports them, followed by those that it lacks. */
export const RULES: readonly Rule[] = [
  version,
  endpoint,
  installDisk,
  cni,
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
  mountpoints,
  mountSources,
  clusterSecrets,
  kubernetesImage,
  olderSettings,
  addresses,
  addressing,
  wireguardKeys,
  missingVlans,
  vipAddresses,
  bonds,
  formats,
  subnets,
  nodeSubnets,
  overlappingSubnets,
  manifestNames,
  volumePaths,
  pem,
  matchingKeys,
  metrics,
  unsupported,
  withoutEffect,
];

/** Returns line and column of the value at `path`, or of its nearest existing parent. */
export function locate(
  document: Document,
  lines: LineCounter,
  path: Path,
): { readonly line: number; readonly column: number } {
  let node: unknown = document.contents;
  let offset = offsetOf(node) ?? 0;
  for (const part of path) {
    if (isAlias(node)) node = node.resolve(document);
    const next = child(node, part);
    if (!next) break;
    node = next.node;
    offset = next.offset ?? offset;
  }
  const { line, col } = lines.linePos(offset);
  return { line, column: col };
}

function child(
  node: unknown,
  part: string | number,
): { node: unknown; offset: number | undefined } | undefined {
  if (typeof part === "number") {
    if (!isSeq(node) || part >= node.items.length) return undefined;
    const item = node.items[part];
    return { node: item, offset: offsetOf(item) };
  }
  if (!isMap(node)) return undefined;
  const pair = node.items.find((item) => keyText(item.key) === part);
  if (!pair) return undefined;
  // Point at a single value itself, and at the key of a list or mapping.
  const place = isScalar(pair.value) ? offsetOf(pair.value) : offsetOf(pair.key);
  return { node: pair.value, offset: place };
}

function offsetOf(node: unknown): number | undefined {
  return isNode(node) ? node.range?.[0] : undefined;
}
