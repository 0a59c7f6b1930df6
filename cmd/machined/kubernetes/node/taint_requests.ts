/**
 * Lets control planes change the taints of workers, which Kubernetes forbids to the workers. This
 * gives a worker no new rights: it may already delete its Node, and register with other taints.
 */
import { type KubeClient, KubeError, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { type NodeChange, nodeChanges, nodePatch } from "./changes.ts";

/**
 * The name of both an annotation and a label. The annotation has the wanted taints, and the label
 * lets control planes watch only the Nodes with a request.
 */
const REQUEST = "talos.dev/taint-request";

/** Asks for the changes of taints among `refused`. Without any, withdraws the last request. */
export async function requestTaints(
  kube: Pick<KubeClient, "patch">,
  { metadata: { name, annotations } }: KubeObject,
  refused: readonly NodeChange[],
  signal: AbortSignal,
): Promise<void> {
  const entries = refused.flatMap(({ kind, key, value }) =>
    kind === "taints" ? [[key, value]] : []
  );
  const text = entries.length > 0 ? JSON.stringify(Object.fromEntries(entries)) : null;
  if (text === (annotations?.[REQUEST] ?? null)) return;
  const metadata = { labels: { [REQUEST]: text && "" }, annotations: { [REQUEST]: text } };
  await kube.patch(TYPES.nodes, { name }, { metadata }, { signal });
}

function requestedChanges(node: KubeObject): NodeChange[] {
  const text = node.metadata.annotations?.[REQUEST] ?? "";
  try {
    // A long request was cut, and is no valid JSON any more.
    const taints = JSON.parse(text);
    return nodeChanges(node, { labels: {}, annotations: {}, taints }).filter((change) =>
      change.kind === "taints" && Object.hasOwn(taints, change.key) &&
      (change.value === null || typeof change.value === "string")
    );
  } catch {
    return [];
  }
}

/** Makes the requested changes until the API server ends the watch. */
export async function grantTaints(
  kube: Pick<KubeClient, "patch" | "watch">,
  signal: AbortSignal,
): Promise<void> {
  for await (
    const { type, object } of kube.watch(TYPES.nodes, { labelSelector: REQUEST, signal })
  ) {
    const changes = type === "DELETED" ? [] : requestedChanges(object);
    if (changes.length === 0) continue;
    const { name } = object.metadata;
    await kube.patch(TYPES.nodes, { name }, nodePatch(object, changes), { signal }).catch(
      (error) => {
        // After a conflict, the watch has the newer Node. The worker reports any other refusal,
        // which must not keep the requests of the others waiting.
        if (!(error instanceof KubeError)) throw error;
      },
    );
  }
}
