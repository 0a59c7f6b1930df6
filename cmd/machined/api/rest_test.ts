import assert from "node:assert/strict";
import type { DescService } from "@bufbuild/protobuf";
import type { HandlerContext } from "@connectrpc/connect";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { pollingRoutes } from "./rest.ts";

const CALLS: readonly (readonly [DescService, string, string])[] = [
  [MachineService, "version", "leaves the polls alone"],
  [MachineService, "logs", "leaves the polls alone"],
  [MachineService, "serviceList", "leaves the polls alone"],
  [MachineService, "etcdRemoveMember", "runs overdue polls"],
  [ResourceService, "get", "runs overdue polls"],
  [State, "list", "runs overdue polls"],
  [InspectService, "problems", "ends the rest"],
  [ClusterService, "healthCheck", "ends the rest"],
];

for (const [service, name, expected] of CALLS) {
  Deno.test(`pollingRoutes() ${expected} for ${service.name}.${name}`, () => {
    let effect = "leaves the polls alone";
    let answer: unknown;
    const handlers = { [name]: () => ({}) } as never;
    const routes = pollingRoutes((router) => router.service(service, handlers), {
      endRest: () => effect = "ends the rest",
      runOverdue: () => effect = "runs overdue polls",
    });
    routes({
      service(_service, wrapped) {
        const handler = (wrapped as Record<string, (...args: unknown[]) => unknown>)[name];
        answer = handler?.({}, {} as HandlerContext);
      },
    });
    assert.deepEqual([effect, answer], [expected, {}]);
  });
}
