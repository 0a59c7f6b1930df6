/** When the changes between two configurations take effect, according to the schema. */
import { isDeepStrictEqual } from "node:util";
import { formatPath, type Path } from "../finding.ts";
import { type Effect, type Field, now, type ObjectNode } from "../schema/builder.ts";
import { CONTROL_PLANE } from "../schema/cluster.ts";
import { document, isControlPlane, type MachineConfig } from "../schema/document.ts";

/** How a change of a field takes effect. */
export interface FieldEffect {
  readonly effect: Effect;
  /** Why a rollback cannot undo the change. */
  readonly lasting?: string;
}

/** A value that differs: a single value, a whole list, or one entry of a map. */
export interface PlannedChange extends FieldEffect {
  readonly path: Path;
}

/** A field that is not an object, with what it inherits. */
interface Leaf extends PlannedChange {
  readonly field: Field;
}

/** @throws {Error} for a field without an effect */
function* leaves(node: ObjectNode, above: Partial<PlannedChange> = {}): Generator<Leaf> {
  for (const [key, field] of Object.entries(node.fields)) {
    const path = [...above.path ?? [], key];
    const { effect = above.effect, lasting = above.lasting } = field;
    const own = { path, ...(lasting === undefined ? {} : { lasting }) };
    if (field.node.kind === "object") yield* leaves(field.node, effect ? { ...own, effect } : own);
    else if (effect) yield { ...own, effect, field };
    else {throw new Error(
        `Cannot plan changes: ${formatPath(path)} has no "effect" property in the schema`,
      );}
  }
}

/**
 * Returns the effect of each single value, list and map by its path, such as
 * `machine.time.servers`.
 *
 * @throws {Error} for a field without an effect
 */
export function fieldEffects(schema: ObjectNode = document): Map<string, FieldEffect> {
  return new Map(
    [...leaves(schema)].map(({ path, field: _, ...effect }) => [formatPath(path), effect]),
  );
}

/** Returns what differs, in the order of the schema. An absent value equals an empty one. */
export function planChange(before: MachineConfig, after: MachineConfig): PlannedChange[] {
  return [...leaves(document)].flatMap(({ field, ...leaf }) => {
    const values = [before, after].map((config) => valueAt(config, leaf.path));
    return differences(field, values[0], values[1]).map((below) => {
      const isAffected = (name: string) => {
        const use = field.uses?.[name];
        const parts = values.map((value) => use?.(valueAt(value, below) as never, `${below[0]}`));
        const runsHere = isControlPlane(after) || !NOT_ON_WORKERS.has(name);
        return runsHere && (!use || !isDeepStrictEqual(parts[0], parts[1]));
      };
      const { effect } = leaf;
      const own = effect.when === "now"
        ? now(...effect.restarts?.filter(isAffected) ?? [])
        : effect;
      return { ...leaf, effect: own, path: [...leaf.path, ...below] };
    });
  });
}

/** Returns whether a part of the change takes effect only after a reboot. */
export function needsReboot(before: MachineConfig, after: MachineConfig): boolean {
  return planChange(before, after).some(({ effect }) => effect.when === "reboot");
}

function valueAt(config: unknown, path: Path): unknown {
  return path.reduce((value, key) => (value as Record<string, unknown> | undefined)?.[key], config);
}

/** Returns the paths below a field at which two of its values differ. */
function differences(field: Field, before: unknown, after: unknown): Path[] {
  const { node } = field;
  if (node.kind === "list" && field.keepsZero) return isDeepStrictEqual(before, after) ? [] : [[]];
  if (node.kind !== "map") {
    const zero = node.kind === "scalar" ? field.default === "true" || node.scalar.zero : [];
    const empty = field.keepsZero ? Number(field.default) : zero;
    return isDeepStrictEqual(before ?? empty, after ?? empty) ? [] : [[]];
  }
  return Object.keys({ ...before as object, ...after as object }).map((key) => [key])
    .filter((path) => !isDeepStrictEqual(valueAt(before, path), valueAt(after, path)));
}

/** Programs that the configuration of a worker does not affect. */
const NOT_ON_WORKERS = new Set([...CONTROL_PLANE, "etcd", "kube-proxy", "coredns"]);
