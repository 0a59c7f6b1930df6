import assert from "node:assert/strict";
import type { DescService } from "@bufbuild/protobuf";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import {
  type AccessRole,
  hasRole,
  isPrivileged,
  LOCAL_ORIGIN,
  METHOD_ROLES,
  originHeaders,
  readOrigin,
  roleFault,
  rolesOfOrganizations,
} from "./mod.ts";

const SERVICES: readonly DescService[] = [
  ClusterService,
  ConfigurationService,
  InspectService,
  MachineService,
  NetworkService,
  ResourceService,
  State,
  StorageService,
  TimeService,
];

Deno.test("METHOD_ROLES has an entry for each method of the API", () => {
  const methods = SERVICES.flatMap(({ typeName, methods }) =>
    methods.map(({ name }) => `/${typeName}/${name}`)
  );
  assert.deepEqual(Object.keys(METHOD_ROLES).sort(), methods.sort());
});

function allowed(...roles: AccessRole[]): string[] {
  return Object.keys(METHOD_ROLES).filter((path) => hasRole(roles, METHOD_ROLES[path] ?? []))
    .map((path) => path.slice(path.indexOf("/", 1) + 1));
}

Deno.test("METHOD_ROLES gives each role its methods", () => {
  assert.equal(allowed("os:admin").length, Object.keys(METHOD_ROLES).length);
  assert.deepEqual(allowed("os:impersonator"), []);
  assert.deepEqual(allowed(), []);
  assert.deepEqual(allowed("os:etcd:backup"), [
    "EtcdAlarmList",
    "EtcdMemberList",
    "EtcdSnapshot",
    "EtcdStatus",
  ]);
  const reader = new Set(allowed("os:reader"));
  assert.deepEqual(allowed("os:operator").filter((name) => !reader.has(name)), [
    "Lock",
    "Connect",
    "Probe",
    ...["EtcdAlarmDisarm", "EtcdBackup", "EtcdDefragment", "EtcdSnapshot"],
    ...["HoldDrain", "ImagePull", "PacketCapture"],
    ...["Reboot", "Restart", "ServiceRestart", "ServiceStart", "ServiceStop"],
    "Shutdown",
  ]);
  const privileged = Object.keys(METHOD_ROLES).filter(isPrivileged);
  assert.equal(allowed("os:reader").length + privileged.length, Object.keys(METHOD_ROLES).length);
  assert.ok(privileged.includes("/machine.MachineService/Read"));
});

for (
  const [organizations, roles] of [
    [[], ["os:admin"]],
    [["os:reader", "os:etcd:backup"], ["os:reader", "os:etcd:backup"]],
    [["example", "os:reader"], ["os:reader"]],
    [["example"], []],
  ] as const
) {
  Deno.test(`rolesOfOrganizations() gives [${roles}] for [${organizations}]`, () => {
    assert.deepEqual(rolesOfOrganizations(organizations), roles);
  });
}

Deno.test("rolesOfOrganizations() ignores an empty organization", () => {
  assert.deepEqual(rolesOfOrganizations([""]), ["os:admin"]);
  assert.deepEqual(rolesOfOrganizations(["", "os:reader"]), ["os:reader"]);
  assert.deepEqual(rolesOfOrganizations(["", "example"]), []);
});

Deno.test("roleFault() names the method, the missing role and the roles of the client", () => {
  assert.equal(
    roleFault("Reboot", ["os:operator"], ["os:reader"]),
    "Reboot requires os:operator, but this certificate has os:reader",
  );
  assert.equal(
    roleFault("EtcdStatus", ["os:reader", "os:etcd:backup"], []),
    "EtcdStatus requires os:reader or os:etcd:backup, but this certificate has no role",
  );
  assert.equal(roleFault("Reboot", ["os:operator"], ["os:reader", "os:admin"]), undefined);
});

Deno.test("readOrigin() parses the result of originHeaders()", () => {
  const origin = { roles: ["os:reader", "os:etcd:backup"], address: "fd00::2", fingerprint: "A:B" };
  const headers = originHeaders(origin as Parameters<typeof originHeaders>[0]);
  assert.deepEqual(readOrigin(headers, LOCAL_ORIGIN), origin);
  const none = { roles: [], address: "10.0.0.1", fingerprint: "" };
  assert.deepEqual(readOrigin(originHeaders(none), LOCAL_ORIGIN), none);
  assert.deepEqual(readOrigin({}, LOCAL_ORIGIN), LOCAL_ORIGIN);
});
