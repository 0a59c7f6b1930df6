/** The effect of API calls on the polls of a node at rest. */
import { isPrivileged } from "$lib/access/mod.ts";
import type { Polls } from "$lib/clock/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import { wrapHandlers } from "./handlers.ts";

/** The methods with which a client looks for failures, as `why`, `health` and runs do. */
const DIAGNOSES = ["/inspect.InspectService/Problems", "/cluster.ClusterService/HealthCheck"];
/** The services that return resources. Polls keep some of those up to date. */
const RESOURCE_SERVICES = ["cosi.resource.State", "resource.ResourceService"];

/**
 * Makes a diagnosis end the rest. A call that reads resources or may change the node runs the
 * overdue polls once, so that a client that repeats it sees each change as early as without rest.
 */
export function pollingRoutes(
  routes: Routes,
  polls: Pick<Polls, "endRest" | "runOverdue">,
): Routes {
  return wrapHandlers(routes, (handler, method, path) => {
    const isDiagnosis = DIAGNOSES.includes(path);
    const needsPolls = RESOURCE_SERVICES.includes(method.parent.typeName) || isPrivileged(path);
    return (request, context) => {
      if (isDiagnosis) polls.endRest();
      else if (needsPolls) polls.runOverdue();
      return handler(request, context);
    };
  });
}
