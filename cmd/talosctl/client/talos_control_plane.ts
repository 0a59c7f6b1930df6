/**
 * Finds a Talos control plane that talosctl can read the cluster's state from. Its server
 * certificate looks like a worker's, so it has to show that it can issue an administrator's
 * certificate. This proof is only good for reading: Talos never gets a secret or forwards a call.
 */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { clientCertificateFault, organizationsOf, type Peer } from "$lib/grpc/mod.ts";
import { type GenerateClientConfiguration, MachineService } from "$proto/machine/machine_pb.ts";
import type { Connection } from "./balancer.ts";
import { Client, pkcs8 } from "./client.ts";
import { ENDPOINT_CHANGED } from "./route.ts";
import { talosVersionAt } from "./talos.ts";

const ADMIN = "os:admin";
const PROOF_MS = 10_000;
/** The certificate is checked halfway through its lifetime, in case the clocks differ. */
const LIFETIME_MS = 60 * 60_000;

export interface TalosControlPlane {
  readonly address: string;
  readonly talosVersion: string;
  /** Its calls fail if another server takes over the address after the proof. */
  readonly client: Client;
}

/**
 * Returns the first Talos control plane among the nodes of `clients`, or among the
 * endpoints of those without nodes. Returns undefined if there is none, or if the user isn't an
 * administrator.
 */
export async function findTalosControlPlane(
  clients: readonly Client[],
): Promise<TalosControlPlane | undefined> {
  const attempts = clients.flatMap((client) => {
    const { balancer, nodes } = client;
    if (nodes.length === 0) return balancer.connections.map((one) => prove(client, one));
    return nodes.map(async (node) => await prove(client, await balancer.direct(node)));
  });
  return await Promise.any(attempts).catch(() => undefined);
}

/** @throws {Error} unless the server on the connection is a Talos control plane */
async function prove(
  { balancer, signal }: Client,
  connection: Connection,
): Promise<TalosControlPlane> {
  await connection.channel.connect();
  const { peer } = connection;
  const talosVersion = await talosVersionAt(connection, signal);
  if (!talosVersion) throw new Error("the node doesn't run Talos");
  const peerFault = (current: Peer) => current === peer ? undefined : ENDPOINT_CHANGED;
  const router = () => Promise.resolve({ connection, peerFault });
  const client = new Client(balancer, [], signal, undefined, router);
  const [answer] = await client.unary(
    MachineService.method.generateClientConfiguration,
    { roles: [ADMIN], crtTtl: durationFromMs(LIFETIME_MS) },
    { timeoutMs: PROOF_MS },
  );
  if (!answer || !isAdministrator(answer.message, connection.identity.ca ?? "")) {
    throw new Error("the node cannot issue an admin certificate");
  }
  return { address: connection.endpoint.host, talosVersion, client };
}

function isAdministrator({ crt, key }: GenerateClientConfiguration, ca: string): boolean {
  const decoder = new TextDecoder();
  const certificate = new X509Certificate(decoder.decode(crt));
  const fault = clientCertificateFault(certificate.raw, ca, Date.now() + LIFETIME_MS / 2);
  return fault === undefined && organizationsOf(certificate.raw).includes(ADMIN) &&
    certificate.checkPrivateKey(createPrivateKey(pkcs8(decoder.decode(key))));
}
