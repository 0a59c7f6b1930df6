/** The namespaces whose workloads cannot fail a trial, a run or the upgrade of a pool. */
import {
  eachObject,
  hasReason,
  type KubeCall,
  type KubeClient,
  NAME_FIELDS,
  type Namespace,
  TYPES,
} from "$lib/kube/mod.ts";

/**
 * The label of an exempt namespace. It is on the Namespace itself, which the roles `edit` and
 * `admin` cannot change.
 */
const EXEMPT_LABEL = "talos.dev/workload-check=false";

/** So many namespaces fit into the URL of a list. */
const MAX_IN_SELECTOR = 100;

export async function exemptNamespaces(
  kube: Pick<KubeClient, "list">,
  call: KubeCall,
): Promise<string[]> {
  const select = { labelSelector: EXEMPT_LABEL };
  const fields = { metadata: NAME_FIELDS };
  const namespaces = eachObject<Namespace>(kube, TYPES.namespaces, select, { ...call, fields });
  const names: string[] = [];
  try {
    for await (const { metadata } of namespaces) {
      names.push(metadata.name);
    }
  } catch (error) {
    // Talos' roles do not let workers list namespaces.
    if (!hasReason(error, "Forbidden")) throw error;
  }
  return names;
}

/** Returns the terms of a field selector that leave out the first 100 of these namespaces. */
export function outsideTerms(namespaces: readonly string[]): string[] {
  return namespaces.slice(0, MAX_IN_SELECTOR).map((name) => `metadata.namespace!=${name}`);
}

/** Returns the advice for a failed check. It has no command, so that any node may give it. */
export function exemptHint(namespace?: string): string {
  const which = namespace === undefined ? "a namespace" : `the namespace ${namespace}`;
  return `to exempt ${which} from this check, give it the label ${EXEMPT_LABEL}`;
}
