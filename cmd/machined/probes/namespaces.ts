/** Finds namespaces whose deletion fails, or waits for a finalizer. */
import { type Namespace, TYPES } from "$lib/kube/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";

const WAITING_MS = 60_000;
const MAX_NAMESPACES = 20;

export async function stuckNamespaces({ kube, signal }: ProbeContext): Promise<Problem[]> {
  const select = { fieldSelector: "status.phase=Terminating", limit: `${MAX_NAMESPACES}` };
  const { items } = await kube.list<Namespace>(TYPES.namespaces, select, { signal });
  return items.flatMap((namespace) => namespaceProblems(namespace, Date.now()));
}

/**
 * Returns the names that a condition lists, as in "configmaps. has 1 resource instances" or
 * "db.example/cleanup in 2 resource instances".
 */
function namesIn({ status }: Namespace, type: string): string[] {
  const message = status?.conditions?.find((one) => one.type === type)?.message ?? "";
  const matches = [...message.matchAll(/ ([\w./-]*\w)\.? (?:has|in) \d+ resource/g)];
  return matches.map(([, name = ""]) => name);
}

export function namespaceProblems(namespace: Namespace, nowMs: number): Problem[] {
  const { name, deletionTimestamp = "" } = namespace.metadata;
  if (nowMs - Date.parse(deletionTimestamp) < WAITING_MS) return [];
  const problem = { code: "kubernetes.namespaceStuck", subject: name } as const;
  const deletion = `namespace ${name} was deleted at ${deletionTimestamp}`;
  const failure = namespace.status?.conditions
    ?.find(({ type, status }) => type.endsWith("Failure") && status === "True");
  if (failure) {
    return [{
      ...problem,
      detail: `${deletion}, but its cleanup is failing: ${failure.message}`,
    }];
  }
  const resources = namesIn(namespace, "NamespaceContentRemaining");
  const finalizers = namesIn(namespace, "NamespaceFinalizersRemaining");
  // Pods can take hours to end, and finalizers protect their volumes until then.
  const isWaiting = finalizers.length > 0 && resources.length > 0 && !resources.includes("pods");
  if (!isWaiting) return [];
  return [{
    ...problem,
    detail: `${deletion}, but still contains ${resources.join(", ")} with finalizers ` +
      finalizers.join(", "),
    remedy: advice("namespace.removeFinalizer", { namespace: name, kinds: resources.join() }),
  }];
}
