/** Errors of calls to one or several nodes. */
import type { ConnectError } from "@connectrpc/connect";
import { messageOf } from "$lib/text/mod.ts";

/** Failure of one node in a request to several. */
export interface NodeFailure {
  readonly node: string;
  readonly reason: string;
}

/** Failures of several nodes, one per line. */
export class NodesError extends Error {
  override readonly name = "NodesError";
  constructor(readonly failures: readonly NodeFailure[]) {
    super(multierror(failures.map(({ node, reason }) => `${node}: ${reason}`)));
  }
}

/** Formats several errors: their number, then one per line. */
function multierror(lines: readonly string[]): string {
  const count = lines.length === 1 ? "1 error" : `${lines.length} errors`;
  return `${count} occurred:\n${lines.map((line) => `\t* ${line}`).join("\n")}`;
}

/** Names of gRPC statuses by code, as clients in Go print them. */
const NAMES = [
  "OK",
  "Canceled",
  "Unknown",
  "InvalidArgument",
  "DeadlineExceeded",
  "NotFound",
  "AlreadyExists",
  "PermissionDenied",
  "ResourceExhausted",
  "FailedPrecondition",
  "Aborted",
  "OutOfRange",
  "Unimplemented",
  "Internal",
  "Unavailable",
  "DataLoss",
  "Unauthenticated",
] as const;

/** The name of a gRPC status. */
export type StatusName = typeof NAMES[number];

/** A call failed, by the status of the node or for a local reason. */
export class RpcError extends Error {
  override readonly name: string = "RpcError";
  constructor(readonly status: StatusName, readonly reason: string, options?: ErrorOptions) {
    super(`rpc error: code = ${status} desc = ${reason}`, options);
  }
}

/** A call failed for a local reason, which is the whole message. */
export class LocalRpcError extends RpcError {
  override readonly name = "LocalRpcError";
  constructor(status: StatusName, reason: string, options?: ErrorOptions) {
    super(status, reason, options);
    this.message = reason;
  }
}

/** Returns the name of a status code, or Unknown. */
export function statusName(code: number): StatusName {
  return NAMES[code] ?? "Unknown";
}

/** Returns whether a call failed with the status NotFound, on all nodes if it has several. */
export function isNotFound(error: unknown): boolean {
  if (error instanceof RpcError) return error.status === "NotFound";
  return error instanceof NodesError &&
    error.failures.every(({ reason }) => reason.startsWith("rpc error: code = NotFound "));
}

/** Returns the message of any thrown value; for an RpcError, without the gRPC prefix. */
export function reasonOf(error: unknown): string {
  if (error instanceof RpcError) return error.reason;
  return messageOf(error);
}

/** Converts the status of a node to an error. */
export function rpcErrorOf({ code, rawMessage }: ConnectError): RpcError {
  return new RpcError(statusName(code), rawMessage);
}
