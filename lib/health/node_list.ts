/** Lists the Nodes of a cluster in the form that `talosctl why` compares with the machines. */
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { systemClock } from "$lib/clock/mod.ts";
import {
  condition,
  isControlPlaneNode,
  type KubeClient,
  type KubeNode,
  type Lease,
  membersOf,
  nodeAddress,
  TYPES,
} from "$lib/kube/mod.ts";
import { type Members, MembersSchema } from "$proto/inspect/inspect_pb.ts";
import { kubeReader } from "./cluster.ts";

/** Returns the Node objects, and the `Members` message that describes them. */
export async function readNodeList(
  kube: Pick<KubeClient, "list">,
  signal: AbortSignal,
): Promise<{ listed: readonly KubeNode[]; members: Members }> {
  const [listed, leases] = await Promise.all([
    kubeReader(kube, signal).nodes(),
    kube.list<Lease>(TYPES.leases, { namespace: "kube-node-lease" }, { signal })
      .then(({ items }) => items, () => []),
  ]);
  const { controlPlane, workers } = membersOf(listed);
  const renewed = new Map(leases.map(({ metadata, spec }) => [metadata.name, spec?.renewTime]));
  const nodes = listed.map((node) => {
    const ageMs = systemClock.now() - Date.parse(renewed.get(node.metadata.name) ?? "");
    const taints = (node.spec?.taints ?? []).filter(({ key, effect }) =>
      effect !== "PreferNoSchedule" && !key.startsWith("node.kubernetes.io/")
    );
    return {
      name: node.metadata.name,
      address: nodeAddress(node),
      controlPlane: isControlPlaneNode(node),
      ready: condition(node.status?.conditions, "Ready"),
      cordoned: node.spec?.unschedulable ?? false,
      tainted: taints.length > 0,
      taints: taints.map(({ key }) => key),
      kubeletVersion: node.status?.nodeInfo?.kubeletVersion ?? "",
      osImage: node.status?.nodeInfo?.osImage ?? "",
      // A time in the future comes from a wrong clock, and says nothing.
      ...ageMs > -1_000 ? { heartbeatAge: durationFromMs(Math.max(0, ageMs)) } : {},
    };
  });
  const roles = { controlPlanes: [...controlPlane], workers: [...workers] };
  return { listed, members: create(MembersSchema, { ...roles, complete: true, nodes }) };
}
