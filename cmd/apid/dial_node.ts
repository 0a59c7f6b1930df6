/** Connects to another node's API, and says so if that machine seems to be in maintenance mode. */
import type { Duplex } from "node:stream";
import type { TLSSocket } from "node:tls";
import { dialTls, type TlsTarget } from "$lib/grpc/mod.ts";
import { isMaintenanceCertificate, maintenanceFailure } from "$lib/role/maintenance.ts";
import { messageOf } from "$lib/text/mod.ts";

export async function dialNode(target: TlsTarget, ms: number): Promise<Duplex> {
  try {
    return await dialTls(target)(ms);
  } catch (error) {
    const isRejected = /certificate/i.test(messageOf(error));
    if (!isRejected || !await hasMaintenanceCertificate(target, ms)) throw error;
    throw new Error(maintenanceFailure(target), { cause: error });
  }
}

/** Reads the certificate in a second handshake, without credentials, and sends nothing else. */
async function hasMaintenanceCertificate(target: TlsTarget, ms: number): Promise<boolean> {
  try {
    const socket = await dialTls({ ...target, identity: () => ({}) })(ms) as TLSSocket;
    const { raw } = socket.getPeerCertificate();
    socket.destroy();
    return isMaintenanceCertificate(raw);
  } catch {
    return false;
  }
}
