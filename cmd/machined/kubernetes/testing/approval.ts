/** Certificate requests and nodes for tests of their approval. */
import { createCsr, createKey, type Sans, type Subject } from "$lib/pki/mod.ts";
import { GONE_MS, type KnownNode, type SigningRequest } from "../approval/rules.ts";

export const HOUR_MS = 3_600_000;
export const NOW = new Date("2026-01-02T03:04:05Z");
export const CONTROL_PLANE_LABELS = { "node-role.kubernetes.io/control-plane": "" };

/** Creates a request of a kubelet for its client certificate, with the bootstrap token. */
export async function requestOf(
  name: string,
  { subject, sans, spec }: {
    subject?: Subject;
    sans?: Sans;
    spec?: Partial<SigningRequest["spec"]>;
  } = {},
): Promise<SigningRequest> {
  const csr = await createCsr({
    key: await createKey("ecdsa-p256"),
    subject: subject ?? { commonName: `system:node:${name}`, organization: ["system:nodes"] },
    ...(sans ? { sans } : {}),
  });
  return {
    metadata: { name: `csr-${name}`, resourceVersion: "7" },
    spec: {
      signerName: "kubernetes.io/kube-apiserver-client-kubelet",
      groups: ["system:bootstrappers", "system:bootstrappers:nodes", "system:authenticated"],
      usages: ["digital signature", "client auth"],
      request: btoa(csr),
      ...spec,
    },
    status: {},
  };
}

/** Creates a node whose condition Ready has had the status `ready` for `sinceMs`. */
export function node(
  name: string,
  ready: string,
  sinceMs: number,
  labels: Record<string, string> = {},
): KnownNode {
  const since = new Date(NOW.getTime() - sinceMs).toISOString();
  return {
    metadata: { name, labels },
    status: {
      addresses: [{ type: "InternalIP", address: `10.5.0.${name.length}` }],
      conditions: [{ type: "Ready", status: ready, lastTransitionTime: since }],
    },
  };
}

export const NODES = [
  node("running", "True", HOUR_MS),
  node("unready", "False", HOUR_MS),
  node("restarting", "Unknown", GONE_MS - 1_000),
  node("reset", "Unknown", GONE_MS),
  node("master-1", "Unknown", HOUR_MS, CONTROL_PLANE_LABELS),
  node("master-3.example.com", "True", HOUR_MS, CONTROL_PLANE_LABELS),
];
