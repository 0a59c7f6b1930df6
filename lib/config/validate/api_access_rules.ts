import { CLIENT_ROLES } from "$lib/access/mod.ts";
import { type Rule, shorten, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

const PATH = ["machine", "features", "kubernetesTalosAPIAccess"] as const;

/** Parts of the API access for pods that have no effect. */
export const apiAccess: Rule = {
  level: "warning",
  requirements: {
    [`${PATH.join(".")}.enabled`]: "Only takes effect on control plane nodes.",
    [`${PATH.join(".")}.allowedRoles`]: `Any of ${CLIENT_ROLES.join(", ")}.`,
  },
  *check(config) {
    const { enabled, allowedRoles = [] } = config.machine.features?.kubernetesTalosAPIAccess ?? {};
    if (enabled && !isControlPlane(config)) {
      yield violation(
        [...PATH, "enabled"],
        "has no effect on a worker; set it on the control plane nodes",
      );
    }
    for (const [i, role] of allowedRoles.entries()) {
      if (CLIENT_ROLES.some((known) => known === role)) continue;
      const what = `pods cannot be granted the role "${shorten(role)}"; valid roles are ` +
        `${CLIENT_ROLES.join(", ")}`;
      yield violation([...PATH, "allowedRoles", i], what);
    }
  },
};
