/** Finds what a cluster uses of the APIs that a newer Kubernetes no longer has. */
import { programOptions } from "$lib/config/mod.ts";
import type { KubeCall, KubeClient, KubeObject } from "$lib/kube/mod.ts";
import { type KubernetesRelease, releaseText } from "$lib/version/kubernetes.ts";

/** The API server sets this series at the first request, and keeps it until it restarts. */
const REQUESTED = "apiserver_requested_deprecated_apis";
/** Number of stored objects of one kind that are named. */
const EXAMPLES = 3;

/** Returns one line, with a remedy, for each removed API that has objects or clients. */
export async function removedApis(
  kube: Pick<KubeClient, "list" | "metric" | "types">,
  { from, to }: { readonly from: KubernetesRelease; readonly to: KubernetesRelease },
  call: KubeCall = {},
): Promise<string[]> {
  const found = requestedApis(await kube.metric(REQUESTED, call), to);
  const versionsIn = (release: KubernetesRelease) =>
    programOptions("kube-apiserver", releaseText(release)).apiVersions;
  const kept = versionsIn(to);
  for (const apiVersion of versionsIn(from).difference(kept)) {
    const group = apiVersion.replace(/\/.*/, "");
    for (const type of await kube.types(apiVersion, call)) {
      // The API server converts the objects of a kind that also has another version.
      const others = [...kept].filter((one) => one.startsWith(`${group}/`));
      const served = await Promise.all(others.map((one) => kube.types(one, call)));
      if (served.flat().some(({ plural }) => plural === type.plural)) continue;
      const { items, metadata } = await kube.list(type, { limit: `${EXAMPLES}` }, call);
      if (items.length === 0) continue;
      const names = [...items.map(nameOf), ...metadata.continue ? ["..."] : []].join(", ");
      found.push(
        `${type.plural} in ${apiVersion} will no longer be readable (${names}); ` +
          "back them up and delete them",
      );
    }
  }
  return found;
}

function nameOf({ metadata: { namespace, name } }: KubeObject): string {
  return namespace ? `${namespace}/${name}` : name;
}

function requestedApis(
  series: readonly Readonly<Record<string, string>>[],
  to: KubernetesRelease,
): string[] {
  const lines = series.flatMap(({ group, version, resource, removed_release: removed = "" }) => {
    const [major, minor = Infinity] = removed.split(".").map(Number);
    if (major !== to.major || minor > to.minor) return [];
    return `${resource} in ${group}/${version} will be removed in ${removed}, but clients have ` +
      "requested them since the API server started; update those clients, then use --force";
  });
  // Each subresource has its own series.
  return [...new Set(lines)];
}
