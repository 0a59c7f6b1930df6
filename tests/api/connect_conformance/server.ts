/**
 * The server that Connect's conformance runner starts. Like on a node, calls pass through the
 * Connect adapter and the relay to a gRPC server on a unix socket.
 *
 * The arguments are a descriptor set with the runner's schemas, and a directory for the socket.
 */
import { Buffer } from "node:buffer";
import { setTimeout as sleep } from "node:timers/promises";
import {
  create,
  createFileRegistry,
  type DescMessage,
  fromBinary,
  type Message,
  toBinary,
} from "@bufbuild/protobuf";
import { type Any, anyPack, FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import { ConnectError, type HandlerContext } from "@connectrpc/connect";
import {
  acceptRequest,
  CallRegistry,
  Channel,
  DEADLINES,
  dialUnix,
  isGrpc,
  MESSAGE_LIMIT_BYTES,
  type OnStream,
  relay,
  serveStreams,
  serveUnix,
} from "$lib/grpc/mod.ts";
import { connectAdapter } from "../../../cmd/apid/connect/adapter.ts";

interface Header {
  readonly name: string;
  readonly value: readonly string[];
}

interface Failure {
  readonly code: number;
  readonly message?: string;
  readonly details: readonly Any[];
}

/** How the runner wants a call to be answered. Unary calls use `response`, streams the rest. */
interface Definition {
  readonly responseHeaders: readonly Header[];
  readonly responseTrailers: readonly Header[];
  readonly responseDelayMs: number;
  readonly response:
    | { readonly case: "responseData"; readonly value: Uint8Array }
    | { readonly case: "error"; readonly value: Failure }
    | { readonly case: undefined };
  readonly responseData: readonly Uint8Array[];
  readonly error?: Failure;
}

type TestRequest = Message & { readonly responseDefinition?: Definition };

interface Settings extends Message {
  readonly serverCreds?: { readonly cert: Uint8Array; readonly key: Uint8Array };
  readonly clientTlsCert: Uint8Array;
  readonly messageReceiveLimit: number;
}

const PACKAGE = "connectrpc.conformance.v1";
const [descriptors = "", directory = ""] = Deno.args;
const types = createFileRegistry(
  fromBinary(FileDescriptorSetSchema, await Deno.readFile(descriptors)),
);

function schemaOf(name: string): DescMessage {
  return types.getMessage(`${PACKAGE}.${name}`)!;
}

/** Returns what the server has received, which the runner compares with what it has sent. */
function describe(requests: readonly TestRequest[], context: HandlerContext) {
  const timeoutMs = context.timeoutMs() ?? Infinity;
  // Our servers give every call a default deadline, but the runner expects only its own.
  const isOwn = timeoutMs < DEADLINES.unaryMs / 2;
  return {
    requestHeaders: [...context.requestHeader].map(([name, value]) => ({ name, value: [value] })),
    timeoutMs: isOwn ? BigInt(Math.floor(timeoutMs)) : undefined,
    requests: requests.map((request) => anyPack(context.method.input, request)),
  };
}

function setMetadata(definition: Definition | undefined, context: HandlerContext): void {
  const append = (target: Headers, headers: readonly Header[] = []) => {
    for (const { name, value } of headers) value.forEach((one) => target.append(name, one));
  };
  append(context.responseHeader, definition?.responseHeaders);
  append(context.responseTrailer, definition?.responseTrailers);
}

function errorOf(failure: Failure, requestInfo?: ReturnType<typeof describe>): ConnectError {
  const error = new ConnectError(failure.message ?? "", failure.code);
  error.details = failure.details.map(({ typeUrl, value }) => ({
    type: typeUrl.replace(/^.*\//, ""),
    value,
  }));
  const desc = schemaOf("ConformancePayload.RequestInfo");
  if (requestInfo) error.details.push({ desc, value: requestInfo });
  return error;
}

async function answer(requests: readonly TestRequest[], context: HandlerContext) {
  const definition = requests[0]?.responseDefinition;
  const requestInfo = describe(requests, context);
  setMetadata(definition, context);
  await sleep(definition?.responseDelayMs ?? 0);
  const response = definition?.response;
  if (response?.case === "error") throw errorOf(response.value, requestInfo);
  return { payload: { requestInfo, data: response?.case ? response.value : undefined } };
}

const handlers = {
  unary: (request: TestRequest, context: HandlerContext) => answer([request], context),
  async clientStream(requests: AsyncIterable<TestRequest>, context: HandlerContext) {
    return await answer(await Array.fromAsync(requests), context);
  },
  async *serverStream(request: TestRequest, context: HandlerContext) {
    const definition = request.responseDefinition;
    if (!definition) return;
    setMetadata(definition, context);
    // Only the first message, or else the error, describes the request.
    let requestInfo: ReturnType<typeof describe> | undefined = describe([request], context);
    for (const data of definition.responseData) {
      await sleep(definition.responseDelayMs);
      yield { payload: { requestInfo, data } };
      requestInfo = undefined;
    }
    if (definition.error) throw errorOf(definition.error, requestInfo);
  },
};

/** Reads the runner's request, which follows its length in four bytes. */
async function readSettings(): Promise<Settings> {
  let input = Buffer.alloc(0);
  for await (const chunk of Deno.stdin.readable) {
    input = Buffer.concat([input, chunk]);
    if (input.length >= 4 && input.length >= 4 + input.readUInt32BE()) break;
  }
  return fromBinary(schemaOf("ServerCompatRequest"), input.subarray(4)) as Settings;
}

const { serverCreds, clientTlsCert, messageReceiveLimit } = await readSettings();
const service = types.getService(`${PACKAGE}.ConformanceService`)!;
const socket = `${directory}/${Deno.pid}.sock`;
const messageBytes = messageReceiveLimit || MESSAGE_LIMIT_BYTES;
await serveUnix(socket, (router) => router.service(service, handlers as object), { messageBytes });

const target = {
  channel: new Channel("the test service", dialUnix(socket)),
  registry: new CallRegistry(),
  deadlines: DEADLINES,
  messageBytes: MESSAGE_LIMIT_BYTES,
};
const grpc: OnStream = (stream, headers) => {
  if (acceptRequest(stream, headers)) relay(stream, headers, target);
};
const connect = connectAdapter({
  grpc,
  services: [service],
  anyTypes: types,
  requestBytes: () => messageBytes,
});
const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);
const tls = serverCreds && {
  identity: { ca: text(clientTlsCert), cert: text(serverCreds.cert), key: text(serverCreds.key) },
  ...clientTlsCert.length > 0 && { clientFault: () => undefined },
};
const { port } = await serveStreams({
  listen: { host: "127.0.0.1", port: 0 },
  ...tls && { tls },
  onStream: (stream, headers) =>
    (isGrpc(headers["content-type"]) ? grpc : connect)(stream, headers),
});

const schema = schemaOf("ServerCompatResponse");
const address = { host: "127.0.0.1", port, pemCert: serverCreds?.cert };
const response = toBinary(schema, create(schema, address));
const length = Buffer.alloc(4);
length.writeUInt32BE(response.length);
await Deno.stdout.write(Buffer.concat([length, response]));
