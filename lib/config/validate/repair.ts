/** Leaves out the invalid values of a configuration, so that a node can start. */
import { type Finding, isUnder, type Path, type Violation, violation } from "../finding.ts";
import type { ParsedConfig } from "../parse.ts";
import { type Field, type SchemaNode, zeroOf } from "../schema/builder.ts";
import { document as schema, type MachineConfig, type MachineSection } from "../schema/document.ts";
import { checkRules, placeOf, type ValidateOptions } from "./validate.ts";

/** A configuration that can be used, and what is missing from it. */
export interface RepairedConfig {
  /** Absent when a section is missing or the version is not `v1alpha1`. */
  readonly config?: MachineConfig;
  /** The values that were left out, or that no valid value could replace. */
  readonly invalid: readonly Finding[];
  readonly positions?: ListPositions;
}

/**
 * The original position of each list item, as leaving out an item moves the later ones. The key is
 * the path of the list in the repaired configuration, as JSON.
 */
export type ListPositions = ReadonlyMap<string, readonly number[]>;

/** Returns the place in the original configuration of a path in the repaired one. */
export function originalPath(path: Path, positions: ListPositions): Path {
  return path.map((part, i) =>
    typeof part === "number"
      ? positions.get(JSON.stringify(path.slice(0, i)))?.[part] ?? part
      : part
  );
}

/**
 * Maximum number of validation rounds. Removing a value can make the configuration violate another
 * rule.
 */
const MAX_ROUNDS = 10;

/**
 * Returns the configuration without the values that validation rejects. A node uses it for a
 * configuration that it already has: rejecting it would leave the machine without an API, and its
 * user without a way to correct it.
 */
export function repairConfig(parsed: ParsedConfig, options: ValidateOptions): RepairedConfig {
  const { raw } = parsed;
  if (!raw?.machine || !raw.cluster) return { invalid: parsed.errors };
  // The values of another version may have another meaning.
  if (raw.version !== "v1alpha1") {
    return { invalid: checkRules(raw as MachineConfig, options).errors };
  }
  const original: MachineConfig = { ...raw, machine: raw.machine, cluster: raw.cluster };
  const located = (one: Violation): Finding => ({ ...one, ...placeOf(parsed, one.path) });
  const invalid: Finding[] = [...parsed.errors];
  const removed = new Removals();
  for (let round = 0; round < MAX_ROUNDS; round++) {
    const { config, positions } = removed.apply(original);
    const before = removed.size;
    for (const { path: repairedPath, message } of checkRules(config, options).errors) {
      const path = originalPath(repairedPath, positions);
      const known = invalid.some((one) => one.path.length > 0 && isUnder(path, one.path));
      if (!known) invalid.push(located({ path, message }));
      removed.add(path);
    }
    if (removed.size === before) break;
  }
  const { config, positions } = removed.apply(original);
  const { interfaces, notes } = keepReachable(config, invalid, positions);
  const { machine } = config;
  return {
    config: interfaces
      ? { ...config, machine: { ...machine, network: { ...machine.network, interfaces } } }
      : config,
    invalid: [
      ...invalid.map((one) => withDefault(one, config)),
      ...notes.map(located),
      ...(parsed.unsupported ?? []).map((one) => ({ ...one, isUnsupported: true })),
    ],
    positions,
  };
}

type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];

/** Interfaces that cannot use DHCP. */
const WITHOUT_DHCP = /^(lo|dummy\d+)$/;

/**
 * Changes the interfaces so that the user can still reach the machine and correct the
 * configuration. Interfaces and VLANs whose addresses are all invalid use DHCP. Bonds with an
 * invalid mode use 802.3ad, which also works with a switch that does not support it.
 */
function keepReachable(
  { machine: { network } }: MachineConfig,
  invalid: readonly Finding[],
  positions: ListPositions,
): { readonly interfaces: Device[] | undefined; readonly notes: readonly Violation[] } {
  const notes: Violation[] = [];
  const isInvalid = (path: Path) => invalid.some((one) => isUnder(one.path, path));
  const withDhcp = <T extends Pick<Device, "cidr" | "addresses" | "dhcp">>(one: T, at: Path): T => {
    const path = originalPath(at, positions);
    const isLost = ["cidr", "addresses"].some((field) => isInvalid([...path, field]));
    if (!isLost || one.dhcp || one.cidr || one.addresses?.length) return one;
    notes.push(
      violation([...path, "dhcp"], "falling back to DHCP because none of the addresses is valid"),
    );
    return { ...one, dhcp: true };
  };
  const interfaces = network?.interfaces?.map((device, i): Device => {
    const path = ["machine", "network", "interfaces", i];
    const { interface: name, bond, dhcp, vlans, wireguard, dummy } = device;
    const isVirtual = wireguard || dummy || WITHOUT_DHCP.test(name);
    const usesDefault = dhcp === undefined && !vlans?.length && !device.bridge &&
      device.dhcpByDefault !== false;
    return {
      ...(isVirtual || usesDefault ? device : withDhcp(device, path)),
      ...(vlans && { vlans: vlans.map((vlan, j) => withDhcp(vlan, [...path, "vlans", j])) }),
      ...(bond && isInvalid([...originalPath(path, positions), "bond", "mode"]) &&
        { bond: { ...bond, mode: "802.3ad" } }),
    };
  });
  return { interfaces, notes };
}

/** Adds the default to the message if it replaces the invalid value. */
function withDefault(finding: Finding, config: MachineConfig): Finding {
  let node: SchemaNode = schema;
  let value: unknown = config;
  let used: string | undefined;
  for (const part of finding.path) {
    const field: Field | undefined = node.kind === "object" ? node.fields[part] : undefined;
    if (!field) break;
    node = field.node;
    value = (value as Readonly<Record<string, unknown>> | undefined)?.[part];
    if (!value || (Array.isArray(value) && value.length === 0)) used = field.default ?? used;
  }
  return used === undefined
    ? finding
    : { ...finding, message: `${finding.message}; using the default: ${used}` };
}

const PARTITION = /^machine\.disks\.\d+\.partitions\.\d+$/;

/** The paths that are left out of a configuration. */
class Removals {
  readonly #paths = new Set<string>();

  get size(): number {
    return this.#paths.size;
  }

  /**
   * Leaves out the value at `path`. Leaves out the object around it when that was not enough: the
   * value is required then. The two sections always stay, and so do the partitions of disks: nodes
   * mount them by their position in the list.
   */
  add(path: Path): void {
    if (path.length < 2 || PARTITION.test(path.join("."))) return;
    if (this.#has(path)) this.add(path.slice(0, -1));
    else this.#paths.add(JSON.stringify(path));
  }

  /** Returns `original` without the paths. */
  apply(original: MachineConfig): { config: MachineConfig; positions: ListPositions } {
    const positions = new Map<string, readonly number[]>();
    const config = this.#copy(original, schema, [], [], positions) as MachineConfig;
    return { config, positions };
  }

  #copy(
    value: unknown,
    node: SchemaNode,
    from: Path,
    to: Path,
    positions: Map<string, readonly number[]>,
  ): unknown {
    if (node.kind === "list" && Array.isArray(value)) {
      const kept = value.map((_, i) => i).filter((i) => !this.#has([...from, i]));
      positions.set(JSON.stringify(to), kept);
      return kept.map((i, j) =>
        this.#copy(value[i], node.item, [...from, i], [...to, j], positions)
      );
    }
    if (node.kind === "scalar" || typeof value !== "object" || value === null) return value;
    const copy: Record<string, unknown> = {};
    for (const [key, child] of Object.entries(value)) {
      const field = node.kind === "object" ? node.fields[key] : undefined;
      const below = node.kind === "map" ? node.value : field?.node;
      if (!below) continue;
      if (!this.#has([...from, key])) {
        copy[key] = this.#copy(child, below, [...from, key], [...to, key], positions);
      } else if (field?.always) copy[key] = zeroOf(below);
    }
    return copy;
  }

  #has(path: Path): boolean {
    return this.#paths.has(JSON.stringify(path));
  }
}
