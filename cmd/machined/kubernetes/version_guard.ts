/** Checks a change of the versions of Kubernetes against the cluster, for all clients. */
import {
  addedViolations,
  configuredMinor,
  downgradeFault,
  isControlPlane,
  type MachineConfig,
  minorOfImage,
  skewViolations,
  versionRecordName,
  versionViolations,
} from "$lib/config/mod.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";

/** Opens a client. It may fail, because the change can be the repair of Kubernetes. */
export type OpenKube = () => Promise<
  Disposable & { readonly kube: Pick<KubeClient, "find" | "version"> }
>;

const LIMIT_MS = 5_000;
/** How many minor versions above the running one are looked up. */
const RECORDS_ABOVE = 3;

/** Returns why a node refuses the versions in `next`, or undefined. */
export async function versionFault(
  running: MachineConfig,
  next: MachineConfig,
  open: OpenKube,
): Promise<string | undefined> {
  const tooOld = await apiServerFault(running, next, open);
  const added = addedViolations(versionViolations(running), versionViolations(next));
  const faults = [...tooOld === undefined ? [] : [tooOld], ...added.map(({ message }) => message)];
  return faults.length > 0 ? faults.join("\n") : undefined;
}

async function apiServerFault(
  running: MachineConfig,
  next: MachineConfig,
  open: OpenKube,
): Promise<string | undefined> {
  if (!isControlPlane(running) || !isControlPlane(next)) return undefined;
  const current = configuredMinor(running, "apiServer");
  const wanted = configuredMinor(next, "apiServer");
  if (current === undefined || wanted === undefined || wanted >= current) return undefined;
  const recorded = await recordedAbove(current, open).catch(() => undefined);
  const fault = downgradeFault(recorded ?? current, wanted);
  if (fault === undefined) return undefined;
  const source = recorded === undefined
    ? ""
    : ` (see the ConfigMap kube-system/${versionRecordName(recorded)})`;
  return `cluster.apiServer.image: ${fault}${source}`;
}

/** Returns the highest minor version that the cluster has run, if that is above `current`. */
async function recordedAbove(current: number, open: OpenKube): Promise<number | undefined> {
  using own = await open();
  const signal = AbortSignal.timeout(LIMIT_MS);
  for (let minor = current + RECORDS_ABOVE; minor > current; minor--) {
    const place = { namespace: "kube-system", name: versionRecordName(minor) };
    if (await own.kube.find(TYPES.configMaps, place, { signal })) return minor;
  }
  return undefined;
}

/**
 * Warns if the kubelet of a worker becomes newer than the API server. It is no refusal, because
 * Terraform sends new tags to all nodes at once.
 */
export async function kubeletWarnings(
  running: MachineConfig | undefined,
  next: MachineConfig,
  open: OpenKube,
): Promise<string[]> {
  if (!running || isControlPlane(next)) return [];
  if (configuredMinor(running, "kubelet") === configuredMinor(next, "kubelet")) return [];
  const apiServerMinor = await servedMinor(open).catch(() => undefined);
  if (apiServerMinor === undefined) return [];
  return skewViolations(next, apiServerMinor).map(({ message }) => message);
}

async function servedMinor(open: OpenKube): Promise<number | undefined> {
  using own = await open();
  return minorOfImage(`:${await own.kube.version({ timeoutMs: LIMIT_MS })}`);
}
