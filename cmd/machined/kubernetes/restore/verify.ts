/** Checks that a control plane works with the data of a restore of etcd. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { HttpError, SecureHttp } from "$lib/http/mod.ts";
import { type KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import { RESTORE_NOTICE } from "./cleanup.ts";

/**
 * Rejects until the controller manager and the scheduler have a leader. The backup has the leases
 * of their former leaders, and nothing is scheduled until those have expired.
 */
export async function verifyLeaders(
  kube: Pick<KubeClient, "find">,
  { cluster: { controllerManager, scheduler } }: Pick<MachineConfig, "cluster">,
  revision: number,
  signal: AbortSignal,
): Promise<void> {
  const programs = { "kube-controller-manager": controllerManager, "kube-scheduler": scheduler };
  for (const [name, settings] of Object.entries(programs)) {
    // With its own settings for the election, a program may use another lease, or none.
    if (/leader-?elect/i.test(JSON.stringify(settings ?? {}))) continue;
    const lease = await kube.find(TYPES.leases, { namespace: "kube-system", name }, { signal });
    const isRenewed = Number(lease?.metadata.resourceVersion) > revision;
    if (!isRenewed) throw new Error(`${name} has no leader yet`);
  }
}

/** Returns the revision of the last restore that Kubernetes announces, or 0. */
export async function readRestoreNotice(
  kube: Pick<KubeClient, "find">,
  signal: AbortSignal,
): Promise<number> {
  try {
    type ConfigMap = { readonly data?: { readonly revision?: string } };
    const notice = await kube.find<ConfigMap>(TYPES.configMaps, RESTORE_NOTICE, { signal });
    return Number(notice?.data?.revision) || 0;
  } catch (error) {
    // Kubelets get the right to read it together with the first notice.
    if (error instanceof KubeError && error.status === 403) return 0;
    throw error;
  }
}

/**
 * Rejects unless an API server has the data of the restore with this revision, has got the
 * manifests again, and accepts the present bootstrap token.
 */
export async function verifyApiServer(
  kube: Pick<KubeClient, "find" | "list">,
  login: { readonly url: string; readonly ca: string; readonly token: string },
  revision: number,
  signal: AbortSignal,
): Promise<void> {
  const select = { namespace: "default", limit: "1" };
  const { metadata } = await kube.list(TYPES.services, select, { signal });
  if (Number(metadata.resourceVersion) < revision) {
    throw new Error("the API server still lists the objects from before the restore");
  }
  if (await readRestoreNotice(kube, signal) !== revision) {
    throw new Error("the manifests have not been applied since the restore");
  }
  using http = new SecureHttp({ url: login.url, ca: login.ca });
  const headers = { authorization: `Bearer ${login.token}` };
  await http.text("GET", "/api", { headers, signal }).catch((error) => {
    const isRefused = error instanceof HttpError && error.status === 401;
    throw isRefused ? new Error("the API server does not accept cluster.token") : error;
  });
}
