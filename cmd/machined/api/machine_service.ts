/** The handlers of the machine service and the storage service. */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { readdir, readFile } from "node:fs/promises";
import {
  type EventRing,
  type LogStore,
  OverrunError,
  type ServiceManager,
} from "$lib/service/mod.ts";
import type { BuildInfo } from "$lib/version/mod.ts";
import type { MachineService } from "$proto/machine/machine_pb.ts";
import type { DiskSchema, StorageService } from "$proto/storage/storage_pb.ts";
import type { ConfigChanges } from "../config/changes.ts";
import type { ConfigStore } from "../config/store.ts";
import type { ContainersDeps } from "../containers/inventory.ts";
import { NO_DISK } from "../disk/block_devices.ts";
import { CONTROLLER_LOG } from "../init/console.ts";
import type { KmsgSource } from "../init/kmsg.ts";
import type { PowerDeps } from "../init/power.ts";
import { AUDIT_LOG } from "./audit.ts";
import { configurationApi, generateApi } from "./config.ts";
import { containersApi } from "./containers.ts";
import { copyApi, diskUsageApi, listApi, readApi } from "./files.ts";
import type { MachineApi } from "./handlers.ts";
import { powerApi } from "./lifecycle.ts";
import { dmesgApi, logsApi, type LogsDeps } from "./logs.ts";
import { BlockingCalls } from "./open_file.ts";
import { servicesApi } from "./services.ts";
import {
  hostProc,
  hostStatfs,
  mountsApi,
  processesApi,
  type Statfs,
  statisticsApi,
} from "./statistics.ts";

/** Dependencies of `machineService`. */
export interface MachineServiceDeps extends PowerDeps, ContainersDeps, Pick<LogsDeps, "bootLogs"> {
  readonly build: BuildInfo;
  readonly platform: { readonly name: string; readonly mode: string };
  readonly hostname: () => string;
  readonly events: EventRing;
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
): Partial<ServiceImpl<typeof MachineService>> {
  const { services, kmsg } = deps;
  // Separate limits, so that a hanging filesystem cannot block reading /proc.
  const calls = new BlockingCalls();
  const proc = hostProc(new BlockingCalls());
  const statfs = deps.statfs ?? hostStatfs(new BlockingCalls({ deadlineMs: STATFS_DEADLINE_MS }));
  return {
    ...versionApi(deps),
    ...hostnameApi(deps),
    ...statisticsApi(proc),
    ...processesApi(proc),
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
    ...containersApi(deps),
    ...eventsApi(deps),
    ...servicesApi(deps),
    ...powerApi(deps),
    ...configurationApi(deps),
    ...generateApi(deps),
  };
}

/** Returns the running release. The field `go_version` contains the version of the runtime. */
function versionApi({ build, platform }: MachineServiceDeps): MachineApi<"version"> {
  const { tag, sha, built, runtime, os, arch } = build;
  const version = { tag, sha, built, goVersion: runtime, os, arch };
  return { version: () => ({ messages: [{ version, platform }] }) };
}

/** Returns the hostname of the kernel. */
function hostnameApi({ hostname }: MachineServiceDeps): MachineApi<"hostname"> {
  return { hostname: () => ({ messages: [{ hostname: hostname() }] }) };
}

/**
 * Streams events from the requested position until the client disconnects. Fails if the client reads so
 * slowly that it misses events.
 */
function eventsApi({ events }: MachineServiceDeps): MachineApi<"events"> {
  return {
    async *events(position, { signal }) {
      try {
        for await (const { id, typeUrl, value } of events.watch(position, signal)) {
          yield { id, data: { typeUrl, value } };
        }
      } catch (error) {
        if (error instanceof OverrunError) throw new ConnectError(error.message, Code.DataLoss);
        if (error instanceof RangeError) {
          throw new ConnectError(error.message, Code.InvalidArgument);
        }
        throw error;
      }
    },
  };
}

/** The unit of sizes in /sys/block, independent of the block size of the device. */
const SECTOR_BYTES = 512n;

/** Lists the disks that the system can be installed to. */
export function storageService(root = "/sys/block"): ServiceImpl<typeof StorageService> {
  return {
    async disks() {
      const names = (await readdir(root)).filter((name) => !NO_DISK.test(name)).sort();
      return { messages: [{ disks: await Promise.all(names.map((name) => disk(root, name))) }] };
    },
  };
}

async function disk(root: string, name: string): Promise<MessageInitShape<typeof DiskSchema>> {
  const read = (path: string) =>
    readFile(`${root}/${name}/${path}`, "utf8").then((text) => text.trim(), () => "");
  const vpdPage = () => readFile(`${root}/${name}/device/vpd_pg80`).catch(() => new Uint8Array());
  return {
    size: BigInt(await read("size") || 0) * SECTOR_BYTES,
    model: await read("device/model") || await read("device/name"),
    serial: await read("serial") || await read("device/serial") || vpdSerial(await vpdPage()),
    deviceName: `/dev/${name.replaceAll("!", "/")}`,
  };
}

/** Returns the serial number from page 0x80 of the SCSI vital product data (VPD), after its 4-byte header. */
function vpdSerial(page: Uint8Array): string {
  return new TextDecoder("latin1").decode(page.subarray(4)).replaceAll("\0", "").trim();
}
