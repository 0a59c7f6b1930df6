import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Problems of the CAs, and of the certificate of the node's API. */
export const IDENTITY_PROBLEMS = {
  "trustd.tokenRejected": {
    summary: "The control plane is rejecting this node's machine.token",
    remedy: "set machine.token to the value that the control plane nodes use",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "trustd.untrusted": {
    summary: "The node does not trust the control plane's certificate",
    remedy: "check that machine.ca and machine.certSANs match the control plane nodes' " +
      "configuration",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "trustd.unreachable": {
    summary: "The node cannot reach the control plane to get its API certificate",
    remedy: "check cluster.controlPlane.endpoint, and that the control plane nodes are reachable " +
      "on port 50001 at that address",
    explains: ["service.down/apid"],
    graceMs: 60_000,
    followsControlPlaneOutage: true,
  },
  "trustd.rateLimited": {
    summary: "The control plane is rate-limiting requests for API certificates",
    remedy: "wait for the node to retry, which takes longer when many workers start at once or " +
      "share an address",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
  },
  "trustd.failed": {
    summary: "The control plane failed to process this node's request for an API certificate",
    remedy: ["see ", talosctl("logs trustd", "controlPlane")],
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
  },
  "certificate.notIssued": {
    summary: "The node's API certificate cannot be issued",
    remedy: "check machine.ca and machine.certSANs",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "certificate.caExpiring": {
    summary: "A CA expires soon",
    remedy: ["rotate the CA with ", talosctl("rotate-ca", "none"), " before it expires"],
    isMinor: true,
    // Control planes have all CAs, and a worker must not be able to prompt a rotation.
    reportedBy: "controlPlane",
  },
} as const satisfies ProblemTable;
