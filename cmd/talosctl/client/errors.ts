/** Errors of calls to one or several nodes. */
import type { ConnectError } from "@connectrpc/connect";
import { messageOf } from "$lib/text/mod.ts";
import { STATUS_NAMES, type StatusName } from "$lib/grpc/status_names.ts";

/** Failure of one node in a request to several. */
export interface NodeFailure {
  readonly node: string;
  readonly reason: string;
  /** Absent if the failure is not that of a call. */
  readonly status?: StatusName | undefined;
  /** Set if the call failed because the node runs Talos. */
  readonly talosVersion?: string;
  /** Set if no endpoint could forward the call, and talosctl couldn't connect to the node. */
  readonly lacksRoute?: true;
}

/** Returns the failure that an endpoint reports for a node, in the format of clients in Go. */
export function forwardedFailure(node: string, text: string): NodeFailure {
  const [, name, reason = text] = /^rpc error: code = (\w+) desc = (.*)/s.exec(text) ?? [];
  const status = STATUS_NAMES.find((one) => one === name);
  return { node, reason: reason || `${name}`, status };
}

/** Returns the failure of a call to one node. */
export function failureOf(node: string, error: unknown): NodeFailure {
  const [failure] = error instanceof NodesError ? error.failures : [];
  const status = error instanceof RpcError ? error.status : undefined;
  return failure ?? { node, reason: reasonOf(error), status };
}

/** Failures of one node or of several, one per line. */
export class NodesError extends Error {
  override readonly name = "NodesError";
  constructor(readonly failures: readonly NodeFailure[]) {
    super(errorText(failures.map(({ node, reason }) => `${node}: ${reason}`)));
  }
}

function errorText(errors: readonly string[]): string {
  const counted = [`${errors.length} errors occurred:`, ...errors.map((line) => `\t* ${line}`)];
  return (errors.length === 1 ? errors : counted).join("\n");
}

export type { StatusName };

/** A call failed, by the status of the node or for a local reason. */
export class RpcError extends Error {
  override readonly name = "RpcError";
  constructor(readonly status: StatusName, readonly reason: string, options?: ErrorOptions) {
    super(reason || status, options);
  }
}

/** Returns the name of a status code, or Unknown. */
export function statusName(code: number): StatusName {
  return STATUS_NAMES[code] ?? "Unknown";
}

/** Returns whether a call failed with the status NotFound, on all nodes if it has several. */
export function isNotFound(error: unknown): boolean {
  if (error instanceof RpcError) return error.status === "NotFound";
  return error instanceof NodesError &&
    error.failures.every(({ status }) => status === "NotFound");
}

/** Returns the message of any thrown value; for an RpcError, as the node has sent it. */
export function reasonOf(error: unknown): string {
  if (error instanceof RpcError) return error.reason;
  return messageOf(error);
}

export function rpcErrorOf({ code, rawMessage }: ConnectError): RpcError {
  return new RpcError(statusName(code), rawMessage);
}
