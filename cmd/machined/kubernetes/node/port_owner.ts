/** Finds the pod that has taken a port which a program of the node needs. */
import { ownerOf, type Pod, TYPES } from "$lib/kube/mod.ts";
import { type Advice, advice } from "$lib/problems/mod.ts";
import type { Containers } from "../../containers/containers.ts";
import { findListener } from "../../containers/running.ts";
import { type KubeMachine, ownKube } from "./node.ts";

const CALLS_MS = 3_000;
const EDITABLE_KINDS = ["Deployment", "DaemonSet", "StatefulSet"];

/** Returns the advice for Go's error about a port in use, if a pod of a workload has that port. */
export async function portRemedy(
  machine: KubeMachine & { readonly containers: Pick<Containers, "cri" | "pods"> },
  error: string,
): Promise<Advice | undefined> {
  const port = /:(\d+): bind: address already in use/.exec(error)?.[1];
  if (port === undefined) return undefined;
  const signal = AbortSignal.timeout(CALLS_MS);
  const { labels } = await findListener(machine.containers, Number(port), signal) ?? {};
  const namespace = labels?.["io.kubernetes.pod.namespace"];
  const name = labels?.["io.kubernetes.pod.name"];
  if (!namespace || !name) return undefined;
  using own = await ownKube(machine);
  const pod = await own.kube.find<Pod>(TYPES.pods, { namespace, name }, { signal });
  const owner = { pod: `${namespace}/${name}`, port };
  const workload = pod && ownerOf(pod);
  // The API server does not check the names of owners.
  const isEditable = workload && EDITABLE_KINDS.includes(workload.kind) &&
    /^\w[\w.-]*$/.test(workload.name);
  if (!isEditable) return advice("port.takenByPod", owner);
  const object = `${workload.kind.toLowerCase()}/${workload.name}`;
  return advice("port.takenByWorkload", { ...owner, namespace, workload: object });
}
