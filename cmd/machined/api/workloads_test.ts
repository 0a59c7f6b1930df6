import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Code, type HandlerContext } from "@connectrpc/connect";
import { type AccessRole, originHeaders } from "$lib/access/mod.ts";
import { WorkloadsRequestSchema } from "$proto/cluster/cluster_pb.ts";
import { testConfig } from "../testing.ts";
import { workloadsApi } from "./workloads.ts";

Deno.test("workloadsApi() leaves the dry runs of pods to operators", async () => {
  const config = { running: { value: await testConfig() } };
  const workloadReader = { call: () => Promise.resolve(new Uint8Array()) };
  const api = workloadsApi({ config, workloadReader } as never);
  const call = async (role: AccessRole, admission: boolean) => {
    const requestHeader = new Headers(
      originHeaders({ roles: [role], address: "::1", fingerprint: "" }),
    );
    const request = create(WorkloadsRequestSchema, { admission });
    await api.workloads(request, { requestHeader } as HandlerContext);
  };
  await call("os:reader", false);
  await call("os:operator", true);
  await call("os:admin", true);
  await assert.rejects(call("os:reader", true), { code: Code.PermissionDenied });
});
