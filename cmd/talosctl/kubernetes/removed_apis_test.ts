import assert from "node:assert/strict";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { removedApis } from "./removed_apis.ts";

/** Returns the findings for an upgrade to 1.37. `stored` has names by API version and plural. */
function findings(
  stored: Record<string, Record<string, string[]>>,
  series: Record<string, string>[] = [],
): Promise<string[]> {
  const types = (apiVersion: string) =>
    Object.keys(stored[apiVersion] ?? {})
      .map((plural) => ({ apiVersion, plural, namespaced: true }));
  return removedApis({
    metric: () => Promise.resolve(series),
    types: (apiVersion) => Promise.resolve(types(apiVersion)),
    list<T>({ apiVersion, plural }: { apiVersion: string; plural: string }) {
      const items = stored[apiVersion]![plural]!
        .map((name) => ({ metadata: { namespace: "a", name } }) as T);
      return Promise.resolve({ items, metadata: { resourceVersion: "1" } });
    },
  }, { from: parseKubernetesRelease("1.36.8"), to: parseKubernetesRelease("1.37.3") });
}

Deno.test("removedApis() names stored objects that have no other version", async () => {
  const found = await findings({
    "scheduling.k8s.io/v1alpha2": { workloads: ["b", "c"], podgroups: [], priorityclasses: ["d"] },
    "scheduling.k8s.io/v1": { priorityclasses: ["d"] },
    "resource.k8s.io/v1alpha3": { devicetaintrules: ["e"] },
  });
  assert.deepEqual(found, [
    "workloads in scheduling.k8s.io/v1alpha2 will no longer be readable (a/b, a/c); " +
    "back them up and delete them",
  ]);
});

Deno.test("removedApis() names each requested API once, if the new version lacks it", async () => {
  const series = [["a", "1.37"], ["a", "1.37"], ["b", "1.38"], ["c", ""], ["d", "1.100"]]
    .map(([resource = "", removed_release = ""]) => (
      { group: "g", version: "v1beta1", resource, removed_release }
    ));
  const found = await findings({}, series);
  assert.equal(found.length, 1);
  assert.match(found[0]!, /^a in g\/v1beta1 will be removed in 1\.37, but clients have requested/);
});
