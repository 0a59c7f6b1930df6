/**
 * Two nodes on loopback addresses for the tests of apid, each with apid and a machine service.
 *
 * @module
 */
import { create } from "@bufbuild/protobuf";
import { type ServiceImpl } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { type GrpcServer, type Identity, type Routes, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient, TestPki } from "$lib/grpc/testing.ts";
import { MachineService, VersionSchema } from "$proto/machine/machine_pb.ts";
import type { BackendSockets } from "./router.ts";
import { type Apid, type ApidOptions, startApid } from "./server.ts";

export interface TestNode {
  readonly host: string;
  readonly apid: Apid;
  readonly machine: GrpcServer;
  readonly log: string[];
  readonly socket: string;
}

/** Returns the machine service of the node at `host`. */
export type MachineOf = (host: string) => Partial<ServiceImpl<typeof MachineService>>;

/** Returns backends that are all served on one socket. */
export function backendsAt(socket: string): BackendSockets {
  return { machined: socket, networkd: socket, timed: socket };
}

/** Nodes that share a CA and a port. */
export class TestCluster implements AsyncDisposable {
  private constructor(
    readonly pki: TestPki,
    readonly client: Identity,
    readonly nodes: readonly TestNode[],
  ) {}

  /** The port that all nodes listen on. */
  get port(): number {
    return this.nodes[0]?.apid.port ?? 0;
  }

  /** Starts one node at 127.0.0.1 and one at 127.0.0.2. */
  static async start(
    folder: string,
    machineOf: MachineOf,
    { routesOf, ...options }: Partial<ApidOptions> & { routesOf?: (host: string) => Routes } = {},
  ): Promise<TestCluster> {
    const pki = await TestPki.create();
    const nodes: TestNode[] = [];
    // The first node uses a free port, and the others the same one.
    let port = 0;
    for (const host of ["127.0.0.1", "127.0.0.2"]) {
      const backend = `${folder}/backend-${host}.sock`;
      const socket = `${folder}/apid-${host}.sock`;
      const machine = await serveUnix(
        backend,
        (router) => {
          router.service(MachineService, machineOf(host));
          routesOf?.(host)(router);
        },
      );
      const log: string[] = [];
      const identity = await pki.server();
      const apid = await startApid({
        host,
        port,
        socket,
        backends: backendsAt(backend),
        nodePort: () => port,
        identity,
        log: (line) => log.push(line),
        ...options,
      });
      port = apid.port;
      nodes.push({ host, apid, machine, log, socket });
    }
    return new TestCluster(pki, await pki.client(), nodes);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { apid, machine } of this.nodes) {
      await apid.close();
      await machine.close();
    }
  }
}

/** A machine service that answers `version` and `dmesg` with the name of its node. */
export function plain(host: string): ReturnType<MachineOf> {
  return {
    version: () => ({ messages: [create(VersionSchema, { version: { tag: host } })] }),
    async *dmesg() {
      for (let line = 0; line < 3; line++) {
        yield { bytes: new TextEncoder().encode(`${host} ${line}`) };
      }
    },
  };
}

/** Runs `test` with two nodes and a client of the first one. */
export async function withCluster(
  test: (cluster: TestCluster, raw: RawClient) => Promise<void>,
  machineOf: MachineOf = plain,
  options: Partial<ApidOptions> = {},
): Promise<void> {
  await using folder = await tempDir();
  await using cluster = await TestCluster.start(folder.path, machineOf, options);
  await using raw = await connect(cluster, cluster.client);
  await test(cluster, raw);
}

/** Connects to the first node. */
export function connect(cluster: TestCluster, identity: Identity): Promise<RawClient> {
  return RawClient.connect({ host: "127.0.0.1", port: cluster.port, identity });
}
