/** Finds out whether a node runs at an address. This needs no credentials. */
import { X509Certificate } from "node:crypto";
import { NetworkService } from "$proto/network/network_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { maintenanceClient } from "../client/client.ts";
import { dial, parseEndpoint } from "../client/endpoints.ts";
import { humanBytes } from "../output/format.ts";
import type { Answer } from "./machines.ts";

const CONNECT_MS = 2_000;
const CALL_MS = 10_000;

/**
 * Returns what the node at `address` says about itself.
 *
 * @throws {Error} if no node runs there
 */
export async function askNode(address: string, signal: AbortSignal): Promise<Answer> {
  const { host, port } = parseEndpoint(address);
  // Try plain TCP first, because the runtime leaks memory for each tls.connect() that fails.
  (await Deno.connect({ hostname: host, port, signal: AbortSignal.timeout(CONNECT_MS) })).close();
  const socket = await dial({ host, port }, { accept: () => true }, CALL_MS);
  const { raw } = socket.getPeerCertificate();
  socket.destroy();
  // A node has a self-signed certificate only in maintenance mode.
  const { issuer, subject } = new X509Certificate(raw);
  if (issuer !== subject) return "configured";
  using client = maintenanceClient([address], [], { dialMs: CALL_MS, signal });
  const [links] = await client.unary(NetworkService.method.interfaces, {}, { timeoutMs: CALL_MS });
  const [storage] = await client.unary(StorageService.method.disks, {}, { timeoutMs: CALL_MS });
  return {
    macs: links!.message.interfaces.map(({ hardwareaddr }) => hardwareaddr),
    disks: storage!.message.disks.filter(({ readonly }) => !readonly)
      .map(({ deviceName, size, model }) => `${deviceName} ${humanBytes(size)} ${model}`.trim()),
  };
}
