/**
 * Helpers for the tests of the machine service.
 *
 * @module
 */
import assert from "node:assert/strict";
import v8 from "node:v8";
import vm from "node:vm";
import {
  type Client,
  Code,
  ConnectError,
  createClient,
  createRouterTransport,
  type ServiceImpl,
} from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { serveUnix, unixTransport } from "$lib/grpc/mod.ts";
import type { DataSchema } from "$proto/common/common_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { MessageShape } from "@bufbuild/protobuf";

/** Creates a client that calls the handlers in memory. */
export function clientOf(
  handlers: Partial<ServiceImpl<typeof MachineService>>,
): Client<typeof MachineService> {
  return createClient(
    MachineService,
    createRouterTransport(({ service }) => {
      service(MachineService, handlers);
    }),
  );
}

/** Creates a client that calls the handlers over a unix socket, so that they see cancellations. */
export async function serve(
  handlers: Partial<ServiceImpl<typeof MachineService>>,
): Promise<{ client: Client<typeof MachineService>; socket: string } & AsyncDisposable> {
  const dir = await tempDir();
  const socket = `${dir.path}/machine.sock`;
  const server = await serveUnix(socket, (router) => router.service(MachineService, handlers));
  const client = createClient(MachineService, unixTransport(socket));
  return {
    client,
    socket,
    async [Symbol.asyncDispose]() {
      await server.close();
      await dir[Symbol.asyncDispose]();
    },
  };
}

/** Collects the bytes of a data stream, and the errors in its metadata. */
export async function collect(
  stream: AsyncIterable<MessageShape<typeof DataSchema>>,
): Promise<{ bytes: Uint8Array<ArrayBuffer>; text: string; errors: string[] }> {
  const parts: Uint8Array<ArrayBuffer>[] = [];
  const errors: string[] = [];
  for await (const { bytes, metadata } of stream) {
    parts.push(new Uint8Array(bytes));
    if (metadata?.error) errors.push(metadata.error);
  }
  const bytes = new Uint8Array(await new Blob(parts).arrayBuffer());
  return { bytes, text: new TextDecoder().decode(bytes), errors };
}

/** Asserts that a call fails with this code and message. */
export function assertRpcError(call: Promise<unknown>, code: Code, message: RegExp): Promise<void> {
  return assert.rejects(call, (error) => {
    assert.ok(error instanceof ConnectError);
    assert.equal(Code[error.code], Code[code], error.message);
    assert.match(error.rawMessage, message);
    return true;
  });
}

/** Returns the used heap and external memory after a garbage collection, in bytes. */
export function usedHeapBytes(): number {
  v8.setFlagsFromString("--expose-gc");
  const collect = vm.runInNewContext("gc") as () => void;
  collect();
  const { heapUsed, external } = Deno.memoryUsage();
  return heapUsed + external;
}
