/**
 * The messages between machined and the process `workloads`, which reads the objects of users for
 * it. Each is one line of JSON on the standard input or output of that process.
 */
import type { SecureTarget } from "$lib/http/mod.ts";

/** The methods of `ClusterService` that the process answers. */
export type ReaderMethod = "workloads" | "placement" | "ports" | "condition";

export interface ReaderCall {
  readonly id: number;
  readonly method: ReaderMethod;
  /** The request of the method, as protobuf in base64. */
  readonly request: string;
  /** The API servers. The first one that is ready is used, or else one that answers. */
  readonly targets: readonly SecureTarget[];
}

/** Cancels a call. The process still sends an answer to it. */
export interface ReaderCancel {
  readonly cancel: number;
}

/**
 * `response` is that of the method, as protobuf in base64. `isDown` says that no API server is
 * ready.
 */
export type ReaderAnswer =
  | { readonly id: number; readonly response: string }
  | { readonly id: number; readonly error: string; readonly isDown?: boolean };

/** The time after which the process gives up a call. Clients wait for a minute. */
export const READER_CALL_MS = 50_000;
