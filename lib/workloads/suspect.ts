/** An object of any kind that may be failing. */
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { type Metadata, type OwnerReference, quotable } from "$lib/kube/mod.ts";
import {
  type FailingPodSchema,
  type Workload,
  Workload_History as History,
  type Workload_Symptom as Symptom,
  WorkloadSchema,
} from "$proto/cluster/cluster_pb.ts";
import type { Unavailable } from "./explain.ts";
import { secondsSince } from "./workload.ts";

export interface Suspect {
  /** Its entry in the response. It has turned out to be healthy if `failing` stays empty. */
  readonly workload: Workload;
  /** Set if its pods say what is wrong. */
  readonly details?: Unavailable;
  /** Where the search for its top-level controller starts. */
  readonly controller?: OwnerReference | undefined;
  /** Set if the Events of the object with this UID say more than its state does. */
  readonly eventsOf?: string | undefined;
  /** When the failure was last seen, if only a record of it remains. */
  readonly lastSeenMs?: number | undefined;
}

/** How long an object may wait for a controller before it counts as stuck. */
export const STUCK_MS = 60_000;
/** An older failure of something that doesn't run again is only a leftover. */
export const LEFTOVER_MS = 86_400_000;

/** How many objects with the same minor symptom are reported for one namespace. */
export const MAX_ALIKE = 10;

export type Failure = Omit<MessageInitShape<typeof FailingPodSchema>, "$typeName">;

/** Returns the entry for an object whose own state is the problem. */
export function failingObject(
  kind: string,
  { namespace = "", name }: Pick<Metadata, "namespace" | "name">,
  symptom: Symptom,
  { sinceMs, reason = "", ...failure }: Failure & { readonly sinceMs: number },
  nowMs: number,
): Workload {
  const ageSeconds = secondsSince(sinceMs, nowMs);
  const failing = [{ ...failure, reason: quotable(reason), ageSeconds }];
  const history = History.UNCHANGED;
  return create(WorkloadSchema, { kind, namespace, name, symptom, history, failing });
}
