/** Decides what clients without credentials may ask the API server. */
import type { ApiServerConfig } from "$lib/resources/mod.ts";

/** Load balancers and KubePrism ask these paths without credentials. */
const HEALTH_PATHS = ["/livez", "/readyz", "/healthz"];

/**
 * With one of these flags, the API server would refuse or ignore our settings. It accepts the
 * `oidc-` flags with no authentication file at all, and no flag can limit the anonymous paths.
 */
const CONFLICTING_FLAG = /^(anonymous-auth$|authentication-config$|oidc-)/;

/**
 * Returns the fields of the API server's authentication file, or undefined if it gets none. Unless
 * the user has decided otherwise, anonymous requests reach only the health checks.
 */
export function authenticationSettings(
  { authentication, extraArgs = {} }: Partial<ApiServerConfig> = {},
): ApiServerConfig["authentication"] {
  const hasOwnFlags = Object.keys(extraArgs).some((flag) => CONFLICTING_FLAG.test(flag));
  if (hasOwnFlags || authentication?.anonymous) return authentication;
  const conditions = HEALTH_PATHS.map((path) => ({ path }));
  return { ...authentication, anonymous: { enabled: true, conditions } };
}
