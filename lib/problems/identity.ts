import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Problems of the CAs, and of the certificate of the node's API. */
export const IDENTITY_PROBLEMS = {
  "trustd.tokenRejected": {
    summary: "The control planes reject machine.token",
    remedy: "set the machine.token of the control planes",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "trustd.untrusted": {
    summary: "The certificate of the control planes is not trusted",
    remedy: "compare machine.ca and machine.certSANs with those of the control planes",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "trustd.unreachable": {
    summary: "No control plane answers the request for an API certificate",
    remedy: "check cluster.controlPlane.endpoint, and that port 50001 of the control planes is " +
      "reachable there",
    explains: ["service.down/apid"],
    graceMs: 60_000,
    followsControlPlaneOutage: true,
  },
  "certificate.notIssued": {
    summary: "The certificate of the API cannot be issued",
    remedy: "check machine.ca and machine.certSANs",
    explains: ["service.down/apid"],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "certificate.caExpiring": {
    summary: "A CA expires soon",
    remedy: ["replace it with ", talosctl("rotate-ca", "none"), " before that"],
    isMinor: true,
    // Control planes have all CAs, and a worker must not be able to prompt a rotation.
    reportedBy: "controlPlane",
  },
} as const satisfies ProblemTable;
