/** Finds namespaces whose deletion waits for a finalizer. */
import type { KubeCondition } from "$lib/health/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";

export interface Namespace {
  readonly metadata: { readonly name: string; readonly deletionTimestamp?: string };
  readonly status?: { readonly conditions?: readonly KubeCondition[] };
}

const WAITING_MS = 60_000;
const MAX_NAMESPACES = 20;

export async function stuckNamespaces({ kube, signal }: ProbeContext): Promise<Problem[]> {
  const select = { fieldSelector: "status.phase=Terminating", limit: `${MAX_NAMESPACES}` };
  const { items } = await kube.list<Namespace>(TYPES.namespaces, select, { signal });
  return items.flatMap((namespace) => namespaceProblems(namespace, Date.now()));
}

export function namespaceProblems({ metadata, status }: Namespace, nowMs: number): Problem[] {
  const { name, deletionTimestamp = "" } = metadata;
  // The controller writes lists such as "…: configmaps. has 1 resource instances, pods. has 2 …".
  const listed = (type: string) => {
    const { message = "" } = status?.conditions?.find((one) => one.type === type) ?? {};
    return [...message.matchAll(/([\w./-]*\w)\.? (?:has|in) \d+ resource/g)]
      .map(([, word = ""]) => word);
  };
  const resources = listed("NamespaceContentRemaining");
  const finalizers = listed("NamespaceFinalizersRemaining");
  // Pods can take hours to end, and finalizers protect their volumes until then.
  const isWaiting = finalizers.length > 0 && resources.length > 0 && !resources.includes("pods");
  if (!isWaiting || nowMs - Date.parse(deletionTimestamp) < WAITING_MS) return [];
  return [{
    code: "kubernetes.namespaceStuck",
    subject: name,
    detail: `the namespace ${name} was deleted at ${deletionTimestamp}, but still has ` +
      `${resources.join(", ")} with the finalizers ${finalizers.join(", ")}`,
    remedy: "wait for the operator that owns the finalizer, or start it; if it is gone for good, " +
      `skip its cleanup by removing the finalizer with "kubectl -n ${name} edit ${resources.join()}"`,
  }];
}
