/** The ConfigMap that records a minor version of Kubernetes which the cluster has run. */
import { minorOfImage, versionRecordName } from "$lib/config/mod.ts";
import type { ManifestSpec } from "$lib/resources/mod.ts";

/** Returns the manifest for the image of an API server, unless its tag is no version. */
export function versionRecord(apiServerImage: string): ManifestSpec | undefined {
  const minor = minorOfImage(apiServerImage);
  if (minor === undefined) return undefined;
  return [{
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: versionRecordName(minor), namespace: "kube-system" },
    data: { purpose: `Control planes refuse an API server that is older than 1.${minor - 1}.` },
  }];
}
