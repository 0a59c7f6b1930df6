import assert from "node:assert/strict";
import { type Client, Code, ConnectError, createClient } from "@connectrpc/connect";
import { parse } from "yaml";
import {
  type Kind,
  MemoryState,
  type Resource,
  type ResourceEvent,
  type State,
  StateError,
  type StateReader,
  type WatchOptions,
} from "$lib/cosi/mod.ts";
import {
  type ConformanceFixture,
  type NoteSpec,
  readConformance,
} from "$lib/cosi/testing/conformance.ts";
import { tempDir } from "$lib/files/mod.ts";
import { Catalog, define, MachineConfig, NODE_DEFINITIONS, Service } from "$lib/resources/mod.ts";
import { serveUnix, unixTransport } from "$lib/grpc/mod.ts";
import {
  EventType,
  type Resource as Message,
  ResourceService,
} from "$proto/resource/resource_pb.ts";
import { resourceService } from "./resources.ts";
import { usedHeapBytes } from "./testing.ts";

const NOTE = define<NoteSpec>({
  type: "Notes.test.example.org",
  namespace: "runtime",
  initials: false,
});

interface TestNode extends AsyncDisposable {
  readonly state: State;
  readonly client: Client<typeof ResourceService>;
}

/** The resources of a node and its API on a unix socket. */
async function setUp(): Promise<TestNode> {
  const state = new MemoryState();
  const catalog = new Catalog([...NODE_DEFINITIONS, NOTE]);
  await catalog.publish(state);
  const dir = await tempDir();
  const socket = `${dir.path}/resource.sock`;
  const handlers = resourceService({ state, catalog });
  const server = await serveUnix(socket, (router) => router.service(ResourceService, handlers));
  return {
    state,
    client: createClient(ResourceService, unixTransport(socket)),
    async [Symbol.asyncDispose]() {
      await server.close();
      await dir[Symbol.asyncDispose]();
    },
  };
}

for (const { name, run } of readConformance) {
  Deno.test(`resourceService as a remote state ${name}`, async () => {
    await using node = await setUp();
    const parts: ConformanceFixture = {
      writer: node.state,
      reader: remoteState(node.client),
      history: 1000,
      kind: NOTE,
    };
    await run(parts);
  });
}

Deno.test("resourceService gets a resource by alias, with the definition of its kind", async () => {
  await using node = await setUp();
  const { messages } = await node.client.get({ type: "NS", id: "config" });
  assert.equal(messages.length, 1);
  assert.deepEqual(plain(messages[0]?.resource), {
    namespace: "meta",
    type: "Namespaces.meta.cosi.dev",
    id: "config",
    version: "1",
    phase: "running",
    finalizers: [],
    yaml: "description: This machine's configuration.\n",
  });
  const definition = plain(messages[0]?.definition);
  assert.equal(definition.type, "ResourceDefinitions.meta.cosi.dev");
  assert.equal(definition.id, "namespaces.meta.cosi.dev");
  assert.match(definition.yaml, /^type: Namespaces\.meta\.cosi\.dev\ndisplayType: Namespace\n/);
});

Deno.test("resourceService lists the definition first, then resources sorted by ID", async () => {
  await using node = await setUp();
  const ids: string[] = [];
  let first = true;
  for await (const { definition, resource } of node.client.list({ type: "rd" })) {
    assert.equal(definition !== undefined, first);
    assert.equal(resource === undefined, first);
    first = false;
    if (resource) ids.push(resource.metadata?.id ?? "");
  }
  assert.deepEqual(ids, [...ids].sort());
  assert.equal(ids.filter((id) => !id.startsWith("notes.")).length, NODE_DEFINITIONS.length);
});

Deno.test("resourceService returns the configuration with its comments, byte for byte", async () => {
  await using node = await setUp();
  const text = "version: v1alpha1 # The file format\n# last\n";
  await node.state.create(MachineConfig, "v1alpha1", { text, config: { version: "v1alpha1" } });
  const { messages } = await node.client.get({ type: "machineconfig", id: "v1alpha1" });
  assert.equal(plain(messages[0]?.resource).yaml, text);
});

Deno.test("resourceService lets only administrators read sensitive resources", async () => {
  await using node = await setUp();
  const request = { type: "MachineConfig", id: "v1alpha1" };
  await node.state.create(MachineConfig, request.id, { text: "token: x\n", config: {} });
  const headers = { "talos-role": "os:operator" };
  const denied = (error: unknown) =>
    error instanceof ConnectError && error.code === Code.PermissionDenied &&
    error.rawMessage ===
      "Reading MachineConfigs.config.talos.dev requires os:admin, but this certificate has " +
        "os:operator";
  await assert.rejects(node.client.get(request, { headers }), denied);
  await assert.rejects(drain(node.client.list(request, { headers })), denied);
  await assert.rejects(drain(node.client.watch(request, { headers })), denied);
  await node.client.get({ type: "NS", id: "config" }, { headers });
  await node.client.get(request, { headers: { "talos-role": "os:admin" } });
});

for (
  const [request, code, message] of [
    [{ type: "x", id: "" }, Code.NotFound, 'resource "x" is not registered'],
    [
      { type: "sps", id: "a" },
      Code.InvalidArgument,
      '"sps" matches several resource types; use one of: staticpods.kubernetes.talos.dev ' +
      "staticpodstatuses.kubernetes.talos.dev",
    ],
    [
      { type: "svc", id: "a", namespace: "x" },
      Code.NotFound,
      'namespace "x" is not registered',
    ],
    [
      { type: "svc", id: "a" },
      Code.NotFound,
      "resource Services.v1alpha1.talos.dev(runtime/a@undefined) doesn't exist",
    ],
  ] as const
) {
  Deno.test(`resourceService fails with: ${message}`, async () => {
    await using node = await setUp();
    const refused = (error: unknown) =>
      error instanceof ConnectError && error.code === code && error.rawMessage === message;
    await assert.rejects(node.client.get(request), refused);
    if (message.endsWith("exist")) return;
    const { type, namespace = "" } = { namespace: "", ...request };
    await assert.rejects(drain(node.client.list({ type, namespace })), refused);
    await assert.rejects(drain(node.client.watch(request)), refused);
  });
}

Deno.test("resourceService watches a missing id: first the definition and a tombstone, then changes", async () => {
  await using node = await setUp();
  const over = new AbortController();
  const stream = node.client.watch({ type: "svc", id: "timed" }, { signal: over.signal });
  const messages = stream[Symbol.asyncIterator]();
  const next = async () => (await messages.next()).value;
  const first = await next();
  assert.ok(first.definition && !first.resource);
  const second = await next();
  assert.equal(second.eventType, EventType.DESTROYED);
  assert.equal(second.resource.metadata.id, "timed");
  assert.equal(second.resource.spec.yaml.length, 0);
  await node.state.create(Service, "timed", { running: true, healthy: false });
  const third = await next();
  assert.equal(third.eventType, EventType.CREATED);
  assert.equal(plain(third.resource).yaml, "running: true\nhealthy: false\n");
  over.abort();
  await assert.rejects(messages.next(), { code: Code.Canceled });
});

Deno.test("resourceService fails a watch whose client does not read 100,000 events, and limits the memory", async () => {
  await using node = await setUp();
  await node.state.create(NOTE, "a", { text: "start" });
  const stream = node.client.watch({ type: "notes" })[Symbol.asyncIterator]();
  await stream.next();
  assert.equal((await stream.next()).value?.resource?.metadata?.version, "1");
  const text = "x".repeat(1_000);
  const before = usedHeapBytes();
  for (let i = 1; i <= 100_000; i++) {
    await node.state.update(NOTE, "a", { text: `${i} ${text}` });
    if (i % 100 === 0) await new Promise((resolve) => setTimeout(resolve, 0));
  }
  const grown = usedHeapBytes() - before;
  assert.ok(grown < 16 * 1024 * 1024, `grown by ${grown} bytes`);
  let version = 1;
  await assert.rejects(async () => {
    for (;;) {
      const { value, done } = await stream.next();
      assert.ok(!done, "the stream must end with an error");
      assert.equal(value.resource?.metadata?.version, String(++version), "no gap");
    }
  }, (error) => error instanceof ConnectError && error.code === Code.DataLoss);
  assert.ok(version < 100_000);
});

async function drain(stream: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of stream);
}

function plain(message: Message | undefined): Record<string, unknown> & { yaml: string } {
  const { namespace, type, id, version, phase, finalizers } = message!.metadata!;
  const yaml = new TextDecoder().decode(message!.spec?.yaml);
  return { namespace, type, id, version, phase, finalizers, yaml };
}

/** Reads the resources of a node over its API. */
function remoteState(client: Client<typeof ResourceService>): StateReader {
  return {
    async resource<Spec>({ namespace, type }: Kind<Spec>, id: string) {
      try {
        const { messages } = await client.get({ namespace, type, id });
        return messages[0]?.resource && fromMessage<Spec>(messages[0].resource);
      } catch (error) {
        if (error instanceof ConnectError && error.code === Code.NotFound) return undefined;
        throw error;
      }
    },
    async list<Spec>({ namespace, type }: Kind<Spec>) {
      const found: Resource<Spec>[] = [];
      for await (const { resource } of client.list({ namespace, type })) {
        if (resource) found.push(fromMessage(resource));
      }
      return found;
    },
    async *watch<Spec>(
      { namespace, type }: Kind<Spec>,
      { id = "", signal }: WatchOptions = {},
    ): AsyncGenerator<ResourceEvent<Spec>, void> {
      try {
        const stream = client.watch({ namespace, type, id }, signal ? { signal } : {});
        for await (const { resource, eventType } of stream) {
          if (resource) yield { type: EVENT_NAMES[eventType], resource: fromMessage(resource) };
        }
      } catch (error) {
        if (signal?.aborted) return;
        if (!(error instanceof ConnectError) || error.code !== Code.DataLoss) throw error;
        throw new StateError("overrun", error.rawMessage);
      }
    },
  };
}

const EVENT_NAMES = {
  [EventType.CREATED]: "created",
  [EventType.UPDATED]: "updated",
  [EventType.DESTROYED]: "destroyed",
} as const;

function fromMessage<Spec>({ metadata, spec }: Message): Resource<Spec> {
  const { namespace = "", type = "", id = "", version = "", finalizers = [] } = metadata ?? {};
  return {
    metadata: {
      namespace,
      type,
      id,
      version: version === "undefined" ? 0 : Number(version),
      owner: "",
      phase: metadata?.phase === "tearingDown" ? "tearingDown" : "running",
      finalizers,
      createdMs: 0,
      updatedMs: 0,
    },
    spec: parse(new TextDecoder().decode(spec?.yaml)) as Spec,
  };
}
