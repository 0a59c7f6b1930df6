/** The handlers of the machine service. */
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import type { LogStore, ServiceManager } from "$lib/service/mod.ts";
import type { BuildInfo } from "$lib/version/mod.ts";
import type { MachineService } from "$proto/machine/machine_pb.ts";
import type { ConfigChanges } from "../trial/changes.ts";
import type { ConfigStore } from "../config/store.ts";
import type { ContainersDeps } from "../containers/inventory.ts";
import { CONTROLLER_LOG } from "../init/console.ts";
import type { KmsgSource } from "../process/kmsg.ts";
import type { PowerDeps } from "../init/power.ts";
import { AUDIT_LOG } from "./audit.ts";
import { configurationApi, generateApi } from "./config.ts";
import { containersApi } from "./containers.ts";
import { eventsApi, type EventsDeps } from "./events.ts";
import { copyApi, diskUsageApi, listApi, readApi } from "./files.ts";
import { isTalos1Client, type MachineApi, talos1Tag } from "./handlers.ts";
import { powerApi } from "./lifecycle.ts";
import { dmesgApi, logsApi, type LogsDeps } from "./logs.ts";
import { netstatApi } from "./netstat.ts";
import { BlockingCalls } from "./open_file.ts";
import { servicesApi } from "./services.ts";
import {
  frequencyApi,
  hostProc,
  hostStatfs,
  mountsApi,
  processesApi,
  type Statfs,
  statisticsApi,
} from "./statistics.ts";

export interface MachineServiceDeps
  extends PowerDeps, ContainersDeps, EventsDeps, Pick<LogsDeps, "bootLogs"> {
  readonly build: BuildInfo;
  readonly platform: { readonly name: string; readonly mode: string };
  readonly hostname: () => string;
  readonly logs: LogStore;
  readonly services: ServiceManager;
  readonly config: Pick<ConfigStore, "running">;
  readonly changes: Pick<ConfigChanges, "apply" | "try">;
  readonly kmsg: KmsgSource;
  /** Default: statfs(2). */
  readonly statfs?: Statfs;
}

/** Deadline for statfs(2). A slower filesystem is shown without a size. */
const STATFS_DEADLINE_MS = 2_000;

/** The handlers of the machine service, for `router.service(MachineService, …)`. */
export function machineService(
  deps: MachineServiceDeps,
):
  & Partial<ServiceImpl<typeof MachineService>>
  & MachineApi<"version" | "read" | "reboot" | "shutdown"> {
  const { services, kmsg } = deps;
  // Separate limits, so that a hanging filesystem cannot block reading /proc.
  const calls = new BlockingCalls();
  const proc = hostProc(new BlockingCalls());
  const statfs = deps.statfs ?? hostStatfs(new BlockingCalls({ deadlineMs: STATFS_DEADLINE_MS }));
  return {
    ...versionApi(deps),
    ...hostnameApi(deps),
    ...statisticsApi(proc),
    ...frequencyApi(),
    ...processesApi(proc),
    ...netstatApi(proc),
    ...mountsApi({ ...proc, statfs }),
    ...listApi({ calls }),
    ...diskUsageApi({ calls }),
    ...readApi({ calls }),
    ...copyApi({ calls }),
    ...dmesgApi({ ...proc, kmsg }),
    ...logsApi({
      ...deps,
      isService: (id) =>
        id === CONTROLLER_LOG || id === AUDIT_LOG || services.find(id) !== undefined,
    }),
    logsContainers: () => ({ messages: [{ ids: deps.logs.ids() }] }),
    ...containersApi(deps),
    ...eventsApi(deps),
    ...servicesApi(deps),
    ...powerApi(deps),
    ...configurationApi(deps),
    ...generateApi(deps),
  };
}

/** Returns the running release. The field `go_version` contains the version of the runtime. */
function versionApi(
  { build, platform }: Pick<MachineServiceDeps, "build" | "platform">,
): MachineApi<"version"> {
  const { sha, built, runtime, os, arch } = build;
  return {
    version(_request, context) {
      const tag = isTalos1Client(context) ? talos1Tag(build.tag) : build.tag;
      const version = { tag, sha, built, goVersion: runtime, os, arch };
      return { messages: [{ version, platform, features: { rbac: true } }] };
    },
  };
}

/**
 * Serves `Version` in maintenance mode. Clients of Talos 0.9 must get no answer, because they would
 * conclude that the node is configured.
 */
export function maintenanceVersion({ version }: MachineApi<"version">): MachineApi<"version"> {
  return {
    version(request, context) {
      if (isTalos1Client(context)) return version(request, context);
      const message = "Cannot call machine.MachineService/Version: this node is in maintenance " +
        "mode; apply a configuration first";
      throw new ConnectError(message, Code.Unimplemented);
    },
  };
}

function hostnameApi({ hostname }: MachineServiceDeps): MachineApi<"hostname"> {
  return { hostname: () => ({ messages: [{ hostname: hostname() }] }) };
}
