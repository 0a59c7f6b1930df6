import assert from "node:assert/strict";
import { EXPECTED_NODE_HEADER, isPrivileged } from "$lib/access/mod.ts";
import { methodPath } from "$lib/grpc/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { recipientHeaders } from "./recipient.ts";

/** The privileged methods that only read, act on the whole cluster, or extend a drain. */
const FOR_ANY_NODE = [
  "Copy",
  "EtcdAlarmDisarm",
  "EtcdBackup",
  "EtcdRemoveMember",
  "EtcdRemoveMemberByID",
  "EtcdSnapshot",
  "GenerateClientConfiguration",
  "GenerateConfiguration",
  "HoldDrain",
  "Kubeconfig",
  "PacketCapture",
  "Read",
  "Recover",
  "RemoveBootkubeInitializedKey",
];

Deno.test("recipientHeaders() names the expected node for each method that changes one", () => {
  const unaddressed = MachineService.methods
    .filter((method) => isPrivileged(methodPath(method)))
    .filter((method) => recipientHeaders(method, "cp-1")[EXPECTED_NODE_HEADER] !== "cp-1");
  assert.deepEqual(unaddressed.map(({ name }) => name).toSorted(), FOR_ANY_NODE);
});
