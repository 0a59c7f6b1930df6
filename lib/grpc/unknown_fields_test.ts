import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { isPrivileged } from "$lib/access/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import {
  ListRequestSchema,
  MachineService,
  ResetRequestSchema,
} from "$proto/machine/machine_pb.ts";
import { frameOf } from "./frames.ts";
import { serveUnix } from "./serve_unix.ts";
import { RawClient } from "./testing.ts";
import { unknownFieldsFault } from "./unknown_fields.ts";

/** Field 99 with the value 1. */
const FIELD_99 = [0x98, 0x06, 1];

for (
  const [what, schema, bytes, named] of [
    ["a field", ResetRequestSchema, [8, 1, ...FIELD_99], "field 99 of machine.ResetRequest;"],
    ["a nested field", ResetRequestSchema, [26, 2, 24, 1], "field 3 of machine.ResetPartitionSpec"],
    ["an enum value", ResetRequestSchema, [40, 2], "value 2 of field 5 (mode) of"],
    ["an enum value in a list", ListRequestSchema, [34, 2, 1, 9], "value 9 of field 4 (types)"],
    ["a field with another type", ResetRequestSchema, [10, 1, 0], "this type of field 1 of"],
    ["several parts", ResetRequestSchema, [34, 0, 40, 2], "field 4 of machine.ResetRequest, value"],
  ] as const
) {
  Deno.test(`unknownFieldsFault() names ${what}`, () => {
    const fault = unknownFieldsFault(schema, Uint8Array.from(bytes));
    assert.ok(fault?.includes(`does not support ${named}`), fault);
  });
}

Deno.test("unknownFieldsFault() accepts known fields, nested messages and enum values", () => {
  const systemPartitionsToWipe = [{ label: "STATE", wipe: true }];
  const request = create(ResetRequestSchema, { graceful: true, systemPartitionsToWipe, mode: 1 });
  const bytes = toBinary(ResetRequestSchema, request);
  assert.equal(unknownFieldsFault(ResetRequestSchema, bytes), undefined);
  assert.equal(unknownFieldsFault(ListRequestSchema, Uint8Array.of(34, 2, 1, 2, 32, 0)), undefined);
});

Deno.test("serveUnix() refuses unknown fields for all privileged methods, and for no others", async () => {
  await using folder = await tempDir();
  const socket = `${folder.path}/api.sock`;
  const services = [MachineService, ConfigurationService];
  const server = await serveUnix(socket, (router) => {
    for (const service of services) {
      const handlers = service.methods.map(({ localName, methodKind }) => [
        localName,
        (request: AsyncIterable<unknown>) =>
          methodKind === "client_streaming" ? Array.fromAsync(request).then(() => ({})) : [],
      ]);
      router.service(service, Object.fromEntries(handlers));
    }
  });
  try {
    await using raw = await RawClient.connect(socket);
    for (const { parent, name } of services.flatMap(({ methods }) => methods)) {
      const path = `/${parent.typeName}/${name}`;
      const { status } = await raw.call(path, frameOf(Uint8Array.from(FIELD_99)));
      assert.equal(status?.code, isPrivileged(path) ? Code.InvalidArgument : 0, path);
      if (isPrivileged(path)) assert.match(status.message, /does not support field 99 of/);
    }
  } finally {
    await server.close();
  }
});
