/**
 * The multi-call node binary. The first argument selects the role, such as machined or apid.
 * Modules are imported dynamically, so that each process evaluates only its own code.
 *
 * @module
 */
import type { Role } from "$lib/role/mod.ts";
import { dispatch, type RoleModule } from "./dispatch.ts";

const ROLES: Record<Role, () => Promise<RoleModule>> = {
  init: () => import("../init/main.ts"),
  machined: () => import("../machined/main.ts"),
  apid: () => import("../apid/main.ts"),
  networkd: () => import("../networkd/main.ts"),
  timed: () => import("../timed/main.ts"),
  trustd: () => import("../trustd/main.ts"),
  metricsd: () => import("../metricsd/main.ts"),
  backup: () => import("../backup/main.ts"),
  workloads: () => import("../workloads/main.ts"),
};

const WORKERS: Record<string, () => Promise<unknown>> = {
  launcher: () => import("$ffi/launcher_main.ts"),
  config: () => import("../machined/config/worker_main.ts"),
  manifest: () => import("../machined/kubernetes/manifests/worker_main.ts"),
};

await dispatch({
  role: (role) => ROLES[role](),
  worker(name) {
    const load = WORKERS[name];
    if (!load) throw new TypeError(`Cannot start worker "${name}": no such worker`);
    return load();
  },
});
