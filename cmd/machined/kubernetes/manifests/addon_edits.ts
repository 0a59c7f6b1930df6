/**
 * Finds what a user has changed in the objects of a failing add-on. The node never reverts that, so
 * it advises the command that does.
 */
import type { KubeObject } from "$lib/kube/mod.ts";
import { FIELD_MANAGER } from "./apply.ts";

/** An object as the manifest has it, and as the cluster has it. */
export interface ObjectPair {
  readonly wanted: KubeObject;
  readonly actual: KubeObject;
}

interface Spec {
  readonly replicas?: number;
  readonly template?: { readonly spec: { readonly nodeSelector?: object } };
}

interface FieldManager {
  readonly manager: string;
  readonly subresource?: string;
  readonly time?: string;
}

/** An older edit has worked for too long to be blamed. */
const RECENT_MS = 86_400_000;
const KUBECTL = "kubectl -n kube-system";

/** Returns the advice to revert the newest edit, or undefined if there is no recent one. */
export function editRemedy(pairs: readonly ObjectPair[], nowMs: number): string | undefined {
  const scaled = pairs.find(({ actual }) => specOf(actual).replicas === 0);
  if (scaled) {
    const command = `scale ${nameOf(scaled.wanted)} --replicas=${specOf(scaled.wanted).replicas}`;
    return `it was scaled to zero: run "${KUBECTL} ${command}"`;
  }
  const [newest] = pairs.filter((pair) => nowMs - editedMs(pair) < RECENT_MS && differs(pair))
    .sort((a, b) => editedMs(b) - editedMs(a));
  if (!newest) return undefined;
  const { wanted } = newest;
  const name = nameOf(wanted);
  const edit = `${name} was edited at ${new Date(editedMs(newest)).toISOString().slice(0, 19)}Z`;
  if (specOf(wanted).template) {
    return `${edit}; to undo that, run "${KUBECTL} rollout undo ${name}"`;
  }
  const kubectl = wanted.metadata.namespace ? KUBECTL : "kubectl";
  return `${edit}; correct it, or let the node create the original again: save yours with ` +
    `"${kubectl} get ${name} -o yaml > edited.yaml", and run "${kubectl} delete ${name}"`;
}

function specOf({ spec = {} }: KubeObject): Spec {
  return spec as Spec;
}

function nameOf({ kind, metadata }: KubeObject): string {
  return `${kind.toLowerCase()}/${metadata.name}`;
}

/** Returns when another client has last changed an object, in milliseconds since 1970, or 0. */
function editedMs({ actual }: ObjectPair): number {
  const { managedFields = [] } = actual.metadata as { managedFields?: readonly FieldManager[] };
  const others = managedFields.filter((one) => one.manager !== FIELD_MANAGER && !one.subresource);
  return Math.max(0, ...others.map(({ time = "" }) => Date.parse(time) || 0));
}

function differs({ wanted, actual }: ObjectPair): boolean {
  const ours = specOf(wanted).template?.spec;
  const theirs = specOf(actual).template?.spec;
  if (ours) return !contains(theirs, ours) || !contains(ours.nodeSelector, theirs?.nodeSelector);
  return ["data", "rules", "subjects"].some((field) => !contains(actual[field], wanted[field]));
}

/** Returns whether `whole` has all values of `part`. The API server omits those that are empty. */
function contains(whole: unknown, part: unknown): boolean {
  if (!part) return true;
  if (typeof part !== "object") return whole === part;
  const fields = (whole ?? {}) as Readonly<Record<string, unknown>>;
  return Object.entries(part).every(([key, value]) => contains(fields[key], value));
}
