/** Finds the changes on a node that can have caused a problem. */
import { type Duration, durationMs } from "@bufbuild/protobuf/wkt";
import { canCause, problemType } from "$lib/problems/mod.ts";
import type { Change } from "$proto/inspect/inspect_pb.ts";
import type { NodeReport } from "./evidence.ts";

/** A change counts as just before a problem within this time. */
export const RECENT_MS = 5 * 60_000;
const MAX_CHANGES = 2;

export type EarlierChange = Change & { readonly beforeMs: number };

export function ageOf({ age }: { readonly age?: Duration | undefined }): number | undefined {
  return age && durationMs(age);
}

/** Returns the changes that the node has kept, the latest first, timed from a problem's start. */
export function keptChanges(report: NodeReport, ageMs: number): EarlierChange[] {
  return (report.answer?.changes ?? [])
    .filter(({ rolledBack }) => !rolledBack)
    .map((change) => ({ ...change, beforeMs: (ageOf(change) ?? 0) - ageMs }))
    .toSorted((a, b) => a.beforeMs - b.beforeMs);
}

/** Whether a change was made before the problem began. The time of a change has whole seconds. */
export function isEarlier({ beforeMs }: EarlierChange): boolean {
  return beforeMs > -1_000;
}

/** Returns the changes that the node has kept shortly before a problem, and that can cause it. */
export function changesBefore(report: NodeReport, code: string, ageMs: number): EarlierChange[] {
  return keptChanges(report, ageMs)
    .filter((change) => isRelevant(change, code))
    .filter((change) => isEarlier(change) && change.beforeMs <= RECENT_MS)
    .slice(0, MAX_CHANGES);
}

function isRelevant({ kind, fields }: Change, code: string): boolean {
  // Applying the same configuration again records a change without fields.
  if (fields.length === 0) return kind !== "configuration";
  return fields.some((field) => isRelevantField(field, code));
}

/** The installer image matters only while it's being installed. An upgrade is a separate change. */
function isRelevantField(field: string, code: string): boolean {
  if (field !== "machine.install.image") return canCause(field, code);
  return ["boot", "config", "extension", "image"].includes(problemType(code).area);
}
