/**
 * Recognizes a machine in maintenance mode by its certificate. Anyone can create such a
 * certificate, so the result may only change a message, never what is sent to the machine.
 */
import { X509Certificate } from "node:crypto";
import { hostAndPort } from "$lib/codec/ip.ts";
import { shellWord } from "$lib/text/mod.ts";
import { APID_PORT } from "./paths.ts";

/** The common name of the self-signed certificate that a machine uses in maintenance mode. */
export const MAINTENANCE_NAME = "maintenance";

/** Appears in the error of every connection that has failed because of that certificate. */
export const MAINTENANCE_HINT = "the machine may be in maintenance mode";

/** @param certificate in DER format */
export function isMaintenanceCertificate(certificate: Uint8Array): boolean {
  const { issuer, subject } = new X509Certificate(certificate);
  return subject === `CN=${MAINTENANCE_NAME}` && issuer === subject;
}

/**
 * Explains why a connection to such a machine has failed. It never shows the fingerprint that the
 * machine has sent, because the user has to compare that with the console.
 */
export function maintenanceFailure({ host, port }: { host: string; port: number }): string {
  const name = hostAndPort(host, port);
  const node = shellWord(port === APID_PORT ? host : name);
  return `Cannot trust ${name}: its certificate is self-signed, so ${MAINTENANCE_HINT} or still ` +
    "installing; to configure it, use the fingerprint shown on its console in " +
    `"talosctl apply-config --insecure --cert-fingerprint FINGERPRINT -n ${node} --file FILE"`;
}
