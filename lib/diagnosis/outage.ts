/** Conclusions about a whole cluster, from the nodes that talosctl could not connect to. */
import type { StatusName } from "$lib/grpc/status_names.ts";
import { MAINTENANCE_HINT } from "$lib/role/maintenance.ts";

/** The fields of a `NodeReport` that say how a call has ended. */
interface Attempt {
  readonly answer?: object;
  readonly error?: string;
  readonly status?: StatusName | undefined;
  readonly isDirect?: boolean;
  readonly isProven?: boolean;
  readonly isControlPlane?: boolean;
}

/** The statuses of a call that has not got through TLS. Without a connection, there is none. */
const HANDSHAKE_STATUSES = [undefined, "Unavailable", "Unauthenticated"];

/**
 * Returns whether a call has failed because one side does not trust the certificate of the other.
 * Only the text tells that from a network error, because an endpoint forwards no more than that.
 */
export function isUntrusted({ error = "", status }: Attempt): boolean {
  return HANDSHAKE_STATUSES.includes(status) && /certificate/i.test(error);
}

/** Returns whether a call has failed at a certificate like the one of maintenance mode. */
export function mayBeInMaintenance(attempt: Attempt): boolean {
  return isUntrusted(attempt) && (attempt.error ?? "").includes(MAINTENANCE_HINT);
}

/** Whether talosctl has tried every node that it knows, and could not connect to any. */
export function isClientCutOff(cluster: readonly Attempt[]): boolean {
  return cluster.every(hasNoConnection);
}

/** Whether talosctl has tried every control plane node, and could not connect to any. */
export function areControlPlanesDown(cluster: readonly Attempt[]): boolean {
  const controlPlanes = cluster.filter(({ isControlPlane }) => isControlPlane);
  const isAnyProven = cluster.some(({ isProven }) => isProven);
  return controlPlanes.length > 0 && !isAnyProven && controlPlanes.every(hasNoConnection);
}

/** A status or a certificate shows that something is reachable at the node's address. */
function hasNoConnection(report: Attempt): boolean {
  const { isDirect = false, answer, status } = report;
  return isDirect && !answer && status === undefined && !isUntrusted(report);
}
