/**
 * Roles of API clients, and the methods that each may call.
 *
 * The roles are in the organization field of a client certificate, with the names of current Talos.
 * The endpoint that receives a call checks them, and so does the node that answers it.
 *
 * @module
 */
import { ACCESS_ROLES, type AccessRole } from "./roles.ts";

export { type Backend, backendOf, isPrivileged, METHOD_ROLES, METHODS } from "./methods.ts";
export * from "./recipient.ts";
export type { AccessRole };

/** The roles that a client certificate can be created with. Only nodes are impersonators. */
export const CLIENT_ROLES = ACCESS_ROLES.filter((role) => role !== "os:impersonator");

/** Default validity of a client certificate in milliseconds: one year, as in current Talos. */
export const CLIENT_CERT_MS = 365 * 24 * 3_600_000;

/** The roles that each role includes. */
const INCLUDED: Readonly<Record<AccessRole, readonly AccessRole[]>> = {
  "os:admin": ["os:admin", "os:operator", "os:reader", "os:etcd:backup"],
  "os:operator": ["os:operator", "os:reader", "os:etcd:backup"],
  "os:reader": ["os:reader"],
  "os:etcd:backup": ["os:etcd:backup"],
  "os:impersonator": [],
};

/**
 * Returns the roles of a client certificate with these organizations. Certificates without
 * organization are those of administrators: clients of 0.9 create them.
 */
export function rolesOfOrganizations(organizations: readonly string[]): AccessRole[] {
  // Some programs in Go write an empty organization into certificates without one.
  const named = organizations.filter((name) => name !== "");
  return named.length === 0 ? ["os:admin"] : named.filter(isAccessRole);
}

function isAccessRole(name: string): name is AccessRole {
  return ACCESS_ROLES.some((role) => role === name);
}

/** Returns whether a client with `roles` has one of the `needed` roles, or one that includes it. */
export function hasRole(roles: readonly AccessRole[], needed: readonly AccessRole[]): boolean {
  return roles.some((role) => needed.some((one) => INCLUDED[role].includes(one)));
}

/** Returns the reason why a client with `roles` may not do `what`, which needs one of `needed`. */
export function roleFault(
  what: string,
  needed: readonly AccessRole[],
  roles: readonly AccessRole[],
): string | undefined {
  if (hasRole(roles, needed)) return undefined;
  const has = roles.length === 0 ? "no role" : roles.join(", ");
  return `${what} requires ${needed.join(" or ")}, but this certificate has ${has}`;
}

/** The client that a call is made for. */
export interface CallOrigin {
  readonly roles: readonly AccessRole[];
  /** IP address; "unix" for a process of this node. */
  readonly address: string;
  /** SHA-256 fingerprint of the client certificate, as openssl prints it; "" without one. */
  readonly fingerprint: string;
}

/** The origin of calls from a process of this node. Only root can reach its sockets. */
export const LOCAL_ORIGIN: CallOrigin = { roles: ["os:admin"], address: "unix", fingerprint: "" };

/** The header with the roles of the client, as in current Talos. */
export const ROLE_HEADER = "talos-role";
/** The header with the address of the client and the fingerprint of its certificate. */
const CLIENT_HEADER = "talos-client";

/** Returns the headers that tell the next component or node for whom a call is made. */
export function originHeaders({ roles, address, fingerprint }: CallOrigin): Record<string, string> {
  return { [ROLE_HEADER]: roles.join(","), [CLIENT_HEADER]: `${address} ${fingerprint}`.trim() };
}

/** Reads the headers of originHeaders(). Missing values are taken from `sender`. */
export function readOrigin(
  headers: Readonly<Record<string, string | undefined>>,
  sender: CallOrigin,
): CallOrigin {
  const roles = headers[ROLE_HEADER]?.split(",").map((name) => name.trim()).filter(isAccessRole);
  const [address, fingerprint = ""] = headers[CLIENT_HEADER]?.split(" ") ?? [];
  return {
    roles: roles ?? sender.roles,
    ...address === undefined
      ? { address: sender.address, fingerprint: sender.fingerprint }
      : { address, fingerprint },
  };
}

/**
 * Returns the original client of a call. For use in the handlers of the node's internal services.
 */
export function callOrigin({ requestHeader }: { readonly requestHeader: Headers }): CallOrigin {
  return readOrigin(Object.fromEntries(requestHeader), LOCAL_ORIGIN);
}
