/** The methods that read the user's workloads, so that a rollout needs no kubeconfig. */
import { type DescMessage, fromBinary, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { callOrigin, hasRole } from "$lib/access/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import type { ReaderMethod } from "$lib/workloads/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { precondition } from "../config/refusals.ts";
import type { Machine } from "../machine.ts";

/** Returns the methods that the process `workloads` answers. */
export function workloadsApi(
  machine: Pick<Machine, "config" | "workloadReader">,
): Pick<ServiceImpl<typeof ClusterService>, ReaderMethod> {
  async function forward<I extends DescMessage, O extends DescMessage>(
    name: ReaderMethod,
    { input, output }: { readonly input: I; readonly output: O },
    request: MessageShape<I>,
    signal: AbortSignal,
  ): Promise<MessageShape<O>> {
    const running = machine.config.running.value?.config;
    if (!running || !isControlPlane(running)) {
      throw precondition("Cannot read Kubernetes objects: this node is not a control plane node");
    }
    try {
      const response = await machine.workloadReader.call(name, toBinary(input, request), signal);
      return fromBinary(output, response);
    } catch (error) {
      throw ConnectError.from(error, Code.Unavailable);
    }
  }
  const { method } = ClusterService;
  return {
    async workloads(request, context) {
      // A dry run of each workload calls all admission webhooks.
      if (request.admission && !hasRole(callOrigin(context).roles, ["os:operator"])) {
        const message = "Cannot test pod admission: this requires the os:operator role";
        throw new ConnectError(message, Code.PermissionDenied);
      }
      return await forward("workloads", method.workloads, request, context.signal);
    },
    placement: (request, { signal }) => forward("placement", method.placement, request, signal),
    ports: (request, { signal }) => forward("ports", method.ports, request, signal),
    condition: (request, { signal }) => forward("condition", method.condition, request, signal),
  };
}
