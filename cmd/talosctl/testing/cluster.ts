import { create, type DescMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { stringify } from "yaml";
import {
  createCa,
  hoursMs,
  issueClientLeaf,
  issueLeaf,
  issueServerLeaf,
  type PemPair,
  sans,
  tlsKey,
} from "$lib/pki/mod.ts";
import {
  CallRegistry,
  CONTROL_PLANE_ORGANIZATIONS,
  DEADLINES,
  dispatch,
  type GrpcServer,
  MESSAGE_LIMIT_BYTES,
  type Routes,
  ServedMethods,
  serveStreams,
} from "$lib/grpc/mod.ts";
import { type Client, makeClient } from "../client/client.ts";
import { DEFAULT_NETWORK, planNetwork } from "../cluster/network.ts";
import type { CreateOptions } from "../cluster/plan.ts";

export interface TestPki {
  readonly ca: PemPair;
  readonly client: PemPair;
}

export async function testPki(now = new Date()): Promise<TestPki> {
  const ca = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
  return { ca, client: await issueClientLeaf({ ca, now, lifetimeMs: hoursMs(1) }) };
}

/** Returns a client of these endpoints with the administrator's certificate. */
export function clientOf(
  pki: TestPki,
  endpoints: readonly string[],
  options: { nodes?: string[]; dialMs?: number; signal?: AbortSignal } = {},
): Client {
  return makeClient({
    endpoints,
    nodes: options.nodes ?? [],
    ca: pki.ca.crt,
    cert: pki.client.crt,
    key: pki.client.key,
  }, {
    dialMs: options.dialMs ?? 60_000,
    signal: options.signal ?? new AbortController().signal,
  });
}

/** A gRPC server with mutual TLS like apid, on a loopback port. */
export class TestNode implements AsyncDisposable {
  readonly #registry: CallRegistry;

  private constructor(
    readonly server: GrpcServer,
    readonly endpoint: string,
    registry: CallRegistry,
  ) {
    this.#registry = registry;
  }

  /**
   * Starts a server with these routes. Default: a random port. In maintenance mode, clients need no
   * certificate.
   */
  static async start(
    pki: TestPki,
    routes: Routes,
    host = "127.0.0.1",
    port = 0,
    mode: "node" | "worker" | "maintenance" = "node",
  ): Promise<TestNode> {
    const now = new Date();
    const request = { ca: pki.ca, sans: sans([host]), now, lifetimeMs: hoursMs(1) };
    const leaf = mode === "worker"
      // This is all that trustd signs.
      ? await issueLeaf({ ...request, kind: "ecdsa-p256", usages: ["serverAuth"] })
      : await issueServerLeaf({
        ...request,
        subject: { organization: CONTROL_PLANE_ORGANIZATIONS },
      });
    const registry = new CallRegistry();
    const server = await serveStreams({
      listen: { host, port },
      tls: {
        identity: { ca: pki.ca.crt, cert: leaf.crt, key: tlsKey(leaf.key) },
        ...mode !== "maintenance" ? { clientFault: () => undefined } : {},
      },
      onStream: dispatch({
        methods: new ServedMethods(routes),
        registry,
        deadlines: DEADLINES,
        messageBytes: MESSAGE_LIMIT_BYTES,
        onError: () => {},
      }),
    });
    return new TestNode(server, `${host}:${server.port}`, registry);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#registry.close();
    await this.server.close();
  }
}

/** Returns a talosconfig with the context `test`. */
export function testTalosconfig(
  pki: TestPki,
  target: { readonly endpoints: readonly string[]; readonly nodes?: readonly string[] },
): string {
  const base64 = (text: string): string => Buffer.from(text).toString("base64");
  return stringify({
    context: "test",
    contexts: {
      test: {
        endpoints: target.endpoints,
        nodes: target.nodes ?? [],
        ca: base64(pki.ca.crt),
        crt: base64(pki.client.crt),
        key: base64(pki.client.key),
      },
    },
  });
}

/** Returns the nodes that a request is addressed to. */
export function targetNodes(headers: Headers): string[] {
  return (headers.get("nodes") ?? "").split(",").map((node) => node.trim()).filter((n) => n !== "");
}

/** A node that is always down. */
export const DEAD_NODE = "10.0.0.9";

/** Returns a response per addressed node with metadata, like apid. */
export function responsesPerNode<T extends object>(
  headers: Headers,
  message: T,
): (T | { metadata: { hostname: string; error?: string } })[] {
  const nodes = targetNodes(headers);
  if (nodes.length === 0) return [message];
  return nodes.map((hostname) =>
    hostname === DEAD_NODE
      ? { metadata: { hostname, error: "rpc error: code = Unavailable desc = no route to host" } }
      : { ...message, metadata: { hostname } }
  );
}

/** Like responsesPerNode(), for a stream in which each node sends all messages. */
export function* streamPerNode<T extends object>(
  headers: Headers,
  messages: readonly T[],
): Generator<T | { metadata: { hostname: string; error?: string } }> {
  for (const message of messages) yield* responsesPerNode(headers, message);
}

export const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

/** Encodes an event like machined. */
export function payload<D extends DescMessage>(
  type: D,
  init: MessageInitShape<D>,
): { typeUrl: string; value: Uint8Array } {
  return { typeUrl: `talos/runtime/${type.typeName}`, value: toBinary(type, create(type, init)) };
}

/**
 * Returns options for a small cluster that boots `kernel`. All its files are in the directory
 * `home`.
 */
export function testCreateOptions(
  home: string,
  kernel: string,
  more: Partial<CreateOptions> = {},
): CreateOptions {
  return {
    name: "c",
    directory: join(home, "c"),
    arch: "amd64",
    accelerator: "tcg",
    masters: 1,
    workers: 0,
    cpus: 1,
    memoryMib: 16,
    diskMib: 1,
    userDisks: [],
    boot: {
      source: { kind: "kernel", kernel, initrd: kernel },
      configDelivery: "api",
      uefi: false,
      bootloader: false,
    },
    initNode: false,
    network: planNetwork(DEFAULT_NETWORK),
    config: {},
    patch: [],
    inputDirectory: undefined,
    talosconfig: join(home, "talosconfig"),
    kubeconfig: undefined,
    crashdump: false,
    until: "healthy",
    limitMs: undefined,
    signal: new AbortController().signal,
    say: () => {},
    ...more,
  };
}
