/** Keeps the requests of `talosctl why` apart from those that decide whether a change is undone. */
import type { KubeCall } from "$lib/kube/mod.ts";
import type { Kube, Request } from "./limits.ts";
import { readReadiness } from "./read.ts";
import { type Failures, readFailures } from "./survey.ts";

export async function readWorkloads(
  kube: Kube,
  request: Request,
  call: KubeCall,
): Promise<Failures> {
  if (request.reasons && (request.allKinds || request.changes)) {
    return await readFailures(kube, request, call);
  }
  return { ...await readReadiness(kube, request, call), changes: [], checked: [] };
}
