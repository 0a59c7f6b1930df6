import { CLIENT_ROLES } from "$lib/access/mod.ts";
import { type Rule, shorten, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

const PATH = ["machine", "features", "kubernetesTalosAPIAccess"] as const;

/** Parts of the API access for pods that have no effect. */
export const apiAccess: Rule = {
  level: "warning",
  requirements: {
    [`${PATH.join(".")}.enabled`]: "Has an effect only on control planes.",
    [`${PATH.join(".")}.allowedRoles`]: `Of ${CLIENT_ROLES.join(", ")}.`,
  },
  *check(config) {
    const { enabled, allowedRoles = [] } = config.machine.features?.kubernetesTalosAPIAccess ?? {};
    if (enabled && !isControlPlane(config)) {
      yield violation([...PATH, "enabled"], "no effect on a worker; set it on the control planes");
    }
    for (const [i, role] of allowedRoles.entries()) {
      if (CLIENT_ROLES.some((known) => known === role)) continue;
      const what = `no pod gets "${shorten(role)}"; the roles are ${CLIENT_ROLES.join(", ")}`;
      yield violation([...PATH, "allowedRoles", i], what);
    }
  },
};
