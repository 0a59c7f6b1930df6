import { type Apid, startApid } from "../../cmd/apid/server.ts";
import { createCa, hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS, serveUnix } from "$lib/grpc/mod.ts";
import { machinedRoutes, networkdRoutes, timedRoutes } from "./components.ts";

/** The API of a node on loopback: the real apid with fake components. */
export interface TestNode extends AsyncDisposable {
  /** `127.0.0.1:<port>`. Nodes without a port in their name are called on the same port. */
  readonly endpoint: string;
  readonly port: number;
  readonly ca: PemPair;
  /** Log of apid about rejected clients. */
  readonly log: readonly string[];
}

/** Starts the API of a node with its own CA. */
export async function startNode(): Promise<TestNode> {
  const dir = await Deno.makeTempDir();
  const now = new Date();
  const ca = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
  const names = sans(["127.0.0.1", "::1", "localhost"]);
  const subject = { organization: CONTROL_PLANE_ORGANIZATIONS };
  const server = await issueServerLeaf({ ca, subject, sans: names, now, lifetimeMs: hoursMs(1) });
  const log: string[] = [];
  const sockets = {
    machined: `${dir}/machined`,
    networkd: `${dir}/networkd`,
    timed: `${dir}/timed`,
  };
  const parts = [
    await serveUnix(sockets.machined, machinedRoutes),
    await serveUnix(sockets.networkd, networkdRoutes),
    await serveUnix(sockets.timed, timedRoutes),
  ];
  const apid: Apid = await startApid({
    host: "127.0.0.1",
    port: 0,
    socket: `${dir}/apid`,
    backends: sockets,
    nodePort: () => apid.port,
    identity: { ca: ca.crt, cert: server.crt, key: tlsKey(server.key) },
    log: (line) => log.push(line),
  });
  return {
    endpoint: `127.0.0.1:${apid.port}`,
    port: apid.port,
    ca,
    log,
    async [Symbol.asyncDispose]() {
      await apid.close();
      for (const part of parts.reverse()) await part.close();
      await Deno.remove(dir, { recursive: true });
    },
  };
}
