/** Strategic merge patches, by the rules of Talos 1.x. */
import type { Path } from "../finding.ts";
import { equal, isMapping } from "./splice.ts";

/** Values that a patch replaces. It adds its items to all other lists. */
const REPLACED = [
  "cluster.network.podSubnets",
  "cluster.network.serviceSubnets",
  "cluster.apiServer.auditPolicy",
  "KubeAuditPolicyConfig.configuration",
  "KubeAuthenticationConfig.configuration",
  "KubeEtcdEncryptionConfig.config",
  "KubeNetworkConfig.podSubnets",
  "KubeNetworkConfig.serviceSubnets",
  "NetworkRuleConfig.ingress",
  "NetworkRuleConfig.portSelector.ports",
];
/** Lists whose items with the same value of a key are merged. */
const MERGE_KEYS: Readonly<Record<string, string>> = {
  "machine.network.interfaces": "interface",
  "machine.network.interfaces.vlans": "vlanId",
  "cluster.apiServer.admissionControl": "name",
  "ExtensionServiceConfig.configFiles": "mountPath",
};

/** Whether a patch replaces the value at `path` instead of merging into it. */
export function isReplaced(path: string): boolean {
  return REPLACED.includes(path);
}

/** Merges `patch` into `value`. `null` changes nothing. In a document, `path` is its kind. */
export function merged(value: unknown, patch: unknown, path: string): unknown {
  if (isMapping(patch)) {
    const result: Record<string, unknown> = isMapping(value) && !isReplaced(path)
      ? { ...value }
      : {};
    for (const [key, item] of Object.entries(patch)) {
      const below = path === "" ? key : `${path}.${key}`;
      if (isDeletion(item)) delete result[key];
      else if (item !== null) result[key] = merged(result[key], item, below);
    }
    return result;
  }
  if (!Array.isArray(patch)) return patch;
  if (!Array.isArray(value) || isReplaced(path)) {
    return patch.filter((item) => !isDeletion(item));
  }
  let result = [...value];
  const key = MERGE_KEYS[path];
  for (const item of patch) {
    if (key === undefined && isDeletion(item)) {
      result = result.filter((one) => !isSelected(one, item));
      continue;
    }
    const id = key === "interface" && childOf(item, "deviceSelector") ? "deviceSelector" : key;
    const at = result.findIndex((one) =>
      id !== undefined && isMapping(one) && isMapping(item) && one[id] !== undefined
        ? equal(one[id], item[id])
        : equal(one, item)
    );
    if (isDeletion(item)) result.splice(at, at < 0 ? 0 : 1);
    else if (at < 0) result.push(item);
    else result[at] = merged(result[at], item, path);
  }
  return result;
}

/** Whether a part of a strategic merge patch removes the value in its place. */
export function isDeletion(item: unknown): boolean {
  return isMapping(item) && item["$patch"] === "delete";
}

/** Whether a list item has all fields of `deletion` but `$patch`. False without such fields. */
function isSelected(item: unknown, deletion: unknown): boolean {
  const fields = Object.entries(deletion ?? {}).filter(([key]) => key !== "$patch");
  return fields.length > 0 && fields.every(([key, value]) => equal(childOf(item, key), value));
}

export function childOf(value: unknown, key: string): unknown {
  if (typeof value !== "object" || value === null || !Object.hasOwn(value, key)) return undefined;
  return (value as Record<string, unknown>)[key];
}

export function valueAt(value: unknown, path: Path): unknown {
  return path.map(String).reduce(childOf, value);
}
