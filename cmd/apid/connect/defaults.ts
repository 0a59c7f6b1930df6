/**
 * The request fields whose default differs over Connect. Over gRPC, an absent field has to mean
 * false, because that's how Talos' clients send false. None of them speaks Connect.
 */
import { Buffer } from "node:buffer";
import { create, type DescMethod, toBinary } from "@bufbuild/protobuf";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Codec } from "./codec.ts";

const DEFAULTS = new Map<DescMethod, Record<string, unknown>>([
  [MachineService.method.reset, { graceful: true }],
  [MachineService.method.upgrade, { preserve: true }],
]);

/** Puts the defaults before each request's own fields. In protobuf, a field's last value wins. */
export function withDefaults(codec: Codec, method: DescMethod): Codec {
  const fields = DEFAULTS.get(method);
  if (!fields) return codec;
  const defaults = toBinary(method.input, create(method.input, fields));
  return { ...codec, request: (message) => Buffer.concat([defaults, codec.request(message)]) };
}
