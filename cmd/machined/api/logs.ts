/** `Logs` and `Dmesg`. */
import { Code, ConnectError } from "@connectrpc/connect";
import { parseBootLogId } from "$lib/role/paths.ts";
import type { LogStore } from "$lib/service/mod.ts";
import { type ContainersDeps, readLogFile } from "../containers/inventory.ts";
import type { BootLogs } from "../disk/boot_logs.ts";
import { bootTimeMs, type KmsgSource, readMessage, skipAll } from "../process/kmsg.ts";
import { findContainer } from "./containers.ts";
import type { MachineApi } from "./handlers.ts";
import type { ProcReader } from "./statistics.ts";

/** The namespace that stands for the services of the node. */
export const SYSTEM_NAMESPACE = "system";

export interface LogsDeps extends Pick<ContainersDeps, "inventory"> {
  readonly logs: LogStore;
  /** Default: no logs of earlier boots. */
  readonly bootLogs?: Pick<BootLogs, "read">;
  /** Whether a service with this id exists, even if it has not logged anything yet. */
  readonly isService: (id: string) => boolean;
}

/** Streams the log of a service, also of an earlier boot, or that of a container in a pod. */
export function logsApi({ logs, bootLogs, isService, inventory }: LogsDeps): MachineApi<"logs"> {
  return {
    async *logs({ namespace, driver, id, follow, tailLines }, { signal }) {
      const earlier = namespace === SYSTEM_NAMESPACE ? parseBootLogId(id) : undefined;
      if (earlier && bootLogs) {
        const log = await bootLogs.read(earlier.id, earlier.boot, signal);
        for await (const bytes of log.follow(signal, tailLines, log.writtenBytes)) yield { bytes };
        return;
      }
      if (namespace !== SYSTEM_NAMESPACE && id !== "kubelet") {
        const entry = await findContainer({ inventory }, { namespace, driver }, id);
        if (!entry.logPath) throw new ConnectError(`container "${id}" has no log`, Code.NotFound);
        const range = { lines: tailLines, follow };
        for await (const bytes of readLogFile(await entry.logPath(), range, signal)) {
          yield { bytes };
        }
        return;
      }
      if (!isService(id) && !logs.has(id)) {
        throw new ConnectError(`log "${id}" was not registered`, Code.NotFound);
      }
      const lines = follow ? logs.follow(id, signal, tailLines) : logs.read(id, signal, tailLines);
      for await (const bytes of lines) yield { bytes };
    },
  };
}

/**
 * Streams the kernel log from its oldest message, or only new messages (`tail`). Each response has
 * one message, because clients of 0.9 print the name of the node once per response.
 */
export function dmesgApi(
  { kmsg, readProc }: Pick<ProcReader, "readProc"> & { readonly kmsg: KmsgSource },
): MachineApi<"dmesg"> {
  return {
    async *dmesg({ follow, tail }, { signal }) {
      const bootMs = bootTimeMs(await readProc("uptime"));
      const reader = await kmsg.open();
      try {
        if (tail) await skipAll(reader);
        for (;;) {
          const text = await readMessage(reader, bootMs);
          if (text !== undefined) yield { bytes: new TextEncoder().encode(text) };
          else if (!follow || signal.aborted) return;
          else await reader.ready(signal);
        }
      } finally {
        await reader.close();
      }
    },
  };
}
