/** Asks an address whether a node runs there. That takes no credentials. */
import { X509Certificate } from "node:crypto";
import { NetworkService } from "$proto/network/network_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { maintenanceClient } from "../client/client.ts";
import { dial, parseEndpoint } from "../client/endpoints.ts";
import { humanBytes } from "../output/format.ts";
import type { Answer } from "./machines.ts";

const CONNECT_MS = 2_000;
const CALL_MS = 10_000;

/** @throws {Error} if none does */
export async function askNode(address: string, signal: AbortSignal): Promise<Answer> {
  const { host, port } = parseEndpoint(address);
  // The runtime leaks memory for each tls.connect() that fails to connect.
  (await Deno.connect({ hostname: host, port, signal: AbortSignal.timeout(CONNECT_MS) })).close();
  const socket = await dial({ host, port }, { accept: () => true }, CALL_MS);
  const { raw } = socket.getPeerCertificate();
  socket.destroy();
  // Only in maintenance mode is it self-signed.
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
