import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { Health } from "$proto/health/health_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { CallRegistry, deadlineMs, isStreaming, type OpenCall } from "./request.ts";

const SERVICES = [
  ClusterService,
  Health,
  InspectService,
  MachineService,
  NetworkService,
  ResourceService,
  SecurityService,
  State,
  StorageService,
  TimeService,
];

Deno.test("isStreaming() matches the schema of every method of the API", () => {
  for (const service of SERVICES) {
    for (const method of service.methods) {
      const path = `/${service.typeName}/${method.name}`;
      assert.equal(isStreaming(path), method.methodKind === "server_streaming", path);
    }
  }
});

Deno.test("isStreaming() returns true for any method named …Stream", () => {
  assert.equal(isStreaming("/some.Service/CopyStream"), true);
  assert.equal(isStreaming("/some.Service/StreamCopy"), false);
  assert.equal(isStreaming("/some.Service/Stream"), false);
});

Deno.test("deadlineMs() has a default for each unary method of the API, and none for streams", () => {
  const rules = { unaryMs: 1, imagePullMs: 1, maxMs: 1 };
  for (const service of SERVICES) {
    for (const method of service.methods) {
      const path = `/${service.typeName}/${method.name}`;
      const expected = method.methodKind === "unary" ? 1 : undefined;
      assert.equal(deadlineMs(undefined, path, rules), expected, path);
    }
  }
});

Deno.test("CallRegistry at its limit ends a call of the busiest network and connection to admit another client", () => {
  const ended: string[] = [];
  const client = (name: string, remoteAddress: string) => {
    const stream = { session: { socket: { remoteAddress } } } as unknown as OpenCall["stream"];
    return () => {
      const call: OpenCall = {
        waitingSince: undefined,
        deadlineMs: undefined,
        stream,
        fail() {
          ended.push(name);
          registry.delete(call);
        },
      };
      return registry.add(call)?.code;
    };
  };
  const registry = new CallRegistry({ maxCalls: 6 });
  const busy = client("busy", "10.0.0.1");
  for (let call = 0; call < 6; call++) assert.equal(busy(), undefined);
  assert.equal(busy(), Code.ResourceExhausted);
  const elsewhere = client("elsewhere", "10.0.0.2");
  const neighbor = client("neighbor", "10.0.0.1");
  for (const call of [elsewhere, neighbor, neighbor]) assert.equal(call(), undefined);
  assert.deepEqual(ended, ["busy", "busy", "busy"]);
  registry.close();
});
