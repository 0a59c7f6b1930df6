/** Formats the state of services. */
import { formatDuration } from "$lib/cli/mod.ts";
import type { ServiceInfo } from "$proto/machine/machine_pb.ts";
import { agoMs } from "./format.ts";

/** Returns a row for the list of services, without the node. */
export function serviceRow(service: ServiceInfo, now: number): string[] {
  const last = service.events?.events.at(-1);
  const change = last ? `${formatDuration(agoMs(last.ts, now))} ago` : "";
  return [service.id, service.state, healthWord(service), change, last?.msg ?? "<none>"];
}

export function healthWord({ health }: ServiceInfo): "OK" | "Fail" | "?" {
  if (!health || health.unknown) return "?";
  return health.healthy ? "OK" : "Fail";
}
