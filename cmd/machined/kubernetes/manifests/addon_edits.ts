/**
 * Finds what a user has changed in the objects of a failing add-on. The node never reverts that, so
 * it advises the command that does.
 */
import { FIELD_MANAGER, type KubeObject, type Metadata, type PodSpec } from "$lib/kube/mod.ts";
import { type Advice, advice } from "$lib/problems/mod.ts";

/** An object as the manifest has it, and as the cluster has it. */
export interface ObjectPair {
  readonly wanted: KubeObject;
  readonly actual: KubeObject;
}

interface Spec {
  readonly replicas?: number;
  readonly template?: { readonly spec: PodSpec };
}

/** A user's edit of an add-on, and how to revert it. */
export interface AddonEdit {
  readonly description: string;
  readonly remedy: Advice;
}

/** Returns the newest edit after `sinceMs`, or undefined without one. */
export function findEdit(pairs: readonly ObjectPair[], sinceMs: number): AddonEdit | undefined {
  const scaled = pairs.find(({ actual }) => specOf(actual).replicas === 0);
  if (scaled) {
    const object = nameOf(scaled.wanted);
    const remedy = advice("addon.scaleUp", {
      object,
      replicas: specOf(scaled.wanted).replicas ?? 1,
    });
    return { description: `${object} was scaled to zero`, remedy };
  }
  const [newest] = pairs.filter((pair) => editedMs(pair) > sinceMs && changes(pair).length > 0)
    .sort((a, b) => editedMs(b) - editedMs(a));
  if (!newest) return undefined;
  const time = `${new Date(editedMs(newest)).toISOString().slice(0, 19)}Z`;
  const fields = [...new Set(changes(newest))].join(", ");
  const description = `${nameOf(newest.wanted)} was edited at ${time} (${fields})`;
  return { description, remedy: revertAdvice(newest.wanted) };
}

function revertAdvice(wanted: KubeObject): Advice {
  const object = nameOf(wanted);
  if (specOf(wanted).template) return advice("addon.undoRollout", { object });
  return wanted.metadata.namespace
    ? advice("addon.recreate", { object })
    : advice("addon.recreateClusterWide", { object });
}

function specOf({ spec = {} }: KubeObject): Spec {
  return spec as Spec;
}

function nameOf({ kind, metadata }: KubeObject): string {
  return `${kind.toLowerCase()}/${metadata.name}`;
}

/** Returns when another client has last changed an object, in milliseconds since 1970, or 0. */
function editedMs({ actual }: ObjectPair): number {
  const { managedFields = [] } = actual.metadata as Metadata;
  const others = managedFields.filter((one) => one.manager !== FIELD_MANAGER && !one.subresource);
  return Math.max(0, ...others.map(({ time = "" }) => Date.parse(time) || 0));
}

/** Returns the names of the fields and flags that differ, without values, which may be secret. */
function changes({ wanted, actual }: ObjectPair): string[] {
  const ours = specOf(wanted).template?.spec;
  const theirs = specOf(actual).template?.spec ?? {};
  if (!ours) {
    return ["data", "rules", "subjects"]
      .flatMap((field) => lostFields(actual[field], wanted[field], field));
  }
  const addedFlags = flagsOf(theirs).filter((flag) => !flagsOf(ours).includes(flag));
  const hasOtherNodes = lostFields(ours.nodeSelector, theirs.nodeSelector, "").length > 0;
  return [
    ...lostFields(theirs, ours, "spec"),
    ...addedFlags.map((flag) => flag.replace(/=.*/s, "")),
    ...hasOtherNodes ? ["nodeSelector"] : [],
  ];
}

function flagsOf({ containers = [] }: PodSpec): string[] {
  return containers.flatMap(({ command = [], args = [] }) => [...command, ...args])
    .filter((word) => word.startsWith("-"));
}

/**
 * Returns the fields of `part` whose values `whole` lacks. The API server omits those that are
 * empty, and adds defaults.
 *
 * @param name the field that holds both
 */
function lostFields(whole: unknown, part: unknown, name: string): string[] {
  if (!part) return [];
  if (typeof part !== "object") return whole === part ? [] : [name];
  const fields = (whole ?? {}) as Readonly<Record<string, unknown>>;
  return Object.entries(part)
    .flatMap(([key, value]) => lostFields(fields[key], value, Array.isArray(part) ? name : key));
}
