/** Finds the objects that a cluster would lose with the previous minor version of Kubernetes. */
import { programOptions } from "$lib/config/mod.ts";
import { eachObject, type KubeCall, type KubeClient, type KubeObject } from "$lib/kube/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { type KubernetesRelease, releaseText } from "$lib/version/kubernetes.ts";

/** Number of objects of one kind that are named. */
const EXAMPLES = 3;
/** The controller manager publishes a ClusterTrustBundle for this signer in each cluster. */
const BUILT_IN_SIGNER = "kubernetes.io/kube-apiserver-serving";

interface MaybeSigned extends KubeObject {
  readonly spec?: { readonly signerName?: string };
}

/** Returns one line for each kind that `release` has added, and that has objects of the user. */
export async function objectsOfNewKinds(
  kube: Pick<KubeClient, "list" | "typeOf">,
  release: KubernetesRelease,
  call: KubeCall = {},
): Promise<string[]> {
  const lines: string[] = [];
  for (const entry of programOptions("kube-apiserver", releaseText(release)).newKinds) {
    const slash = entry.lastIndexOf("/");
    const kind = entry.slice(slash + 1);
    const type = await kube.typeOf(entry.slice(0, slash), kind, call);
    if (!type) continue;
    const names: string[] = [];
    for await (const { metadata, spec } of eachObject<MaybeSigned>(kube, type, {}, call)) {
      if (kind === "ClusterTrustBundle" && spec?.signerName === BUILT_IN_SIGNER) continue;
      if (names.length === EXAMPLES) {
        names.push("...");
        break;
      }
      const { namespace, name } = metadata;
      names.push(quoted(namespace ? `${namespace}/${name}` : name));
    }
    if (names.length > 0) lines.push(`${kind} objects: ${names.join(", ")}`);
  }
  return lines;
}
