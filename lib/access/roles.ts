/** The names of the roles. */

/** The roles of API clients. `os:impersonator` passes on the roles of other clients. */
export const ACCESS_ROLES = [
  "os:admin",
  "os:operator",
  "os:reader",
  "os:etcd:backup",
  "os:impersonator",
] as const;
export type AccessRole = typeof ACCESS_ROLES[number];
