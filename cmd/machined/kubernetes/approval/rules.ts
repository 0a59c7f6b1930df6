/** Decides which kubelet certificate signing requests can be approved. */
import type { ObjectMeta } from "$lib/kube/mod.ts";
import {
  covers,
  type CsrInfo,
  decodePem,
  encodePem,
  readCsr,
  requestedSans,
  type Sans,
  sans,
} from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { BOOTSTRAPPERS } from "../manifests/cluster.ts";
import { type ApiServerNames, apiServerNames } from "../secrets/pki.ts";

/** The fields of a CertificateSigningRequest that the rules read. */
export interface SigningRequest {
  readonly metadata: Pick<ObjectMeta, "name" | "resourceVersion">;
  readonly spec: {
    readonly signerName: string;
    /** The user who sent the request. The API server sets this, so it can be trusted. */
    readonly username?: string;
    readonly groups?: readonly string[];
    readonly usages?: readonly string[];
    /** PEM in base64. */
    readonly request: string;
  };
  readonly status?: {
    readonly conditions?: readonly { readonly type: string }[];
    /** PEM in base64. */
    readonly certificate?: string;
  };
}

/** The fields of a Node that the rules read. */
export interface KnownNode {
  readonly metadata: Pick<ObjectMeta, "name" | "labels">;
  readonly status?: {
    readonly addresses?: readonly { readonly type: string; readonly address: string }[];
    readonly conditions?: readonly {
      readonly type: string;
      readonly status: string;
      readonly lastTransitionTime?: string;
    }[];
  };
}

/** The signer for kubelet client certificates. */
export const SIGNER = "kubernetes.io/kube-apiserver-client-kubelet";
/** The signer for kubelet serving certificates. */
export const SERVING_SIGNER = "kubernetes.io/kubelet-serving";
const NODE_USER = "system:node:";
/** The characters that Kubernetes allows in a node name. */
const NODE_NAME = /^[a-z0-9.-]+$/;
/** How long a node must have been unreachable before another one may use its addresses. */
export const GONE_MS = 5 * 60_000;
/**
 * How long a control plane's name stays reserved after its Node is deleted. Otherwise a compromised
 * worker could claim the name and share an identity with the replacement, which doesn't need
 * approval itself.
 */
export const FORMER_MS = 60 * 60_000;

/**
 * Returns whether a request is undecided and needs our approval. Kubernetes itself approves client
 * certificate renewals, where the kubelet already has a certificate.
 */
export function isPending({ spec, status }: SigningRequest): boolean {
  const isFromKubelet = spec.signerName === SERVING_SIGNER ||
    spec.signerName === SIGNER && (spec.groups ?? []).includes(BOOTSTRAPPERS);
  return isFromKubelet &&
    !(status?.conditions ?? []).some(({ type }) => type === "Approved" || type === "Denied");
}

/** Returns whether the node runs the control plane. */
export function isControlPlaneNode({ metadata: { labels = {} } }: KnownNode): boolean {
  return ["control-plane", "master"].some((role) => `node-role.kubernetes.io/${role}` in labels);
}

/** Returns whether the node has been unreachable for `GONE_MS`. */
function isGone({ status }: KnownNode, now: Date): boolean {
  const ready = status?.conditions?.find(({ type }) => type === "Ready");
  const since = Date.parse(ready?.lastTransitionTime ?? "");
  return ready?.status === "Unknown" && now.getTime() - since >= GONE_MS;
}

/**
 * Returns why a client certificate request must wait, or undefined if it can be approved. Every
 * worker knows the bootstrap token, so the token doesn't prove a right to any name. The name must
 * therefore be unused: no Node has it, and no pod is bound to it. A kubelet can read the secrets of
 * the pods bound to it, even while they are being deleted.
 *
 * Any worker can request any name, so the result never advises deleting or approving anything.
 */
export async function approvalFault(
  { spec }: Pick<SigningRequest, "spec">,
  { nodes, controlPlanes, formerControlPlanes, findPod }: {
    readonly nodes: readonly KnownNode[];
    /** Control plane names, including any that Kubernetes doesn't list. */
    readonly controlPlanes: readonly string[];
    /** Names of control planes whose Node was deleted less than `FORMER_MS` ago. */
    readonly formerControlPlanes: readonly string[];
    /** Returns the name of a pod that is bound to this node name, if there is one. */
    readonly findPod: (node: string) => Promise<string | undefined>;
  },
): Promise<string | undefined> {
  const csr = await requestIn(spec.request).catch(() => undefined);
  const { commonName = "", organization = [] } = csr?.subject ?? {};
  const name = commonName.slice(NODE_USER.length);
  const isForKubelet = commonName.startsWith(NODE_USER) && NODE_NAME.test(name) &&
    organization.join() === "system:nodes" && csr?.sans.ips.length === 0 &&
    csr.sans.dns.length === 0 && isFor("client auth", spec.usages);
  if (!isForKubelet) return "the request is not for a kubelet client certificate";
  const node = nodes.find(({ metadata }) => metadata.name === name);
  if (controlPlanes.includes(name) || (node && isControlPlaneNode(node))) {
    return `"${name}" is a control plane node`;
  }
  if (!node && formerControlPlanes.includes(name)) {
    return `"${name}" was a control plane node less than ${FORMER_MS / 60_000} minutes ago`;
  }
  if (node) {
    return `Node "${name}" already exists, and the request cannot be verified as coming ` +
      "from that node";
  }
  const pod = await findPod(name);
  return pod === undefined ? undefined : `pod ${pod} is still bound to "${name}"`;
}

/**
 * Returns why a serving certificate request must wait, or undefined if it can be approved. These
 * certificates are signed by the same CA as the API server's. A compromised node can report any
 * addresses, and must not get a certificate for the API server's or another node's.
 */
export async function servingFault(
  { spec }: Pick<SigningRequest, "spec">,
  { nodes, controlPlanes, apiServer, now }: {
    readonly nodes: readonly KnownNode[];
    /** Control plane names and addresses, including any that Kubernetes doesn't list. */
    readonly controlPlanes: readonly string[];
    readonly apiServer: ApiServerNames;
    readonly now: Date;
  },
): Promise<string | undefined> {
  const csr = await requestIn(spec.request).catch(() => undefined);
  const { commonName = "", organization = [] } = csr?.subject ?? {};
  const isOwn = commonName.startsWith(NODE_USER) && spec.username === commonName &&
    organization.join() === "system:nodes" && isFor("server auth", spec.usages);
  if (!csr || !isOwn) {
    return "the request is not for the requesting kubelet's own serving certificate";
  }
  const name = commonName.slice(NODE_USER.length);
  const node = nodes.find(({ metadata }) => metadata.name === name);
  if (!node) return `node "${name}" does not exist`;
  // The sender could be a worker that took this name before the control plane joined.
  if (isControlPlaneNode(node)) return "control plane nodes sign their own kubelet certificates";
  let wanted: string[];
  try {
    wanted = listOf(requestedSans(csr.sans));
  } catch (error) {
    return messageOf(error);
  }
  if (wanted.length === 0) return "the request does not list any addresses";
  const own = canonical(addressesOf(node));
  // A replacement machine often reuses its predecessor's address while the old Node still exists.
  const present = nodes.filter((other) =>
    other !== node && (isControlPlaneNode(other) || !isGone(other, now))
  );
  const names = nodes.filter((other) => other !== node).map(({ metadata }) => metadata.name);
  const others = canonical([...controlPlanes, ...names, ...present.flatMap(addressesOf)]);
  const api = [...canonical(apiServerNames(apiServer))].map((name) => sans([name]));
  for (const address of wanted) {
    // A node can report a wildcard as its own name, and it could match the API server's name.
    if (address.startsWith("*.")) return `the wildcard ${address} is not allowed`;
    if (!own.has(address)) return `node "${name}" does not have the address ${address}`;
    if (others.has(address)) {
      return `another node also uses the address ${address}; if that machine is gone, delete its ` +
        "Node";
    }
    // certSANs can contain wildcards.
    if (api.some((name) => covers(name, address)) || isService(address, apiServer.dnsDomain)) {
      return `${address} belongs to the API server or a Service; if it is listed in ` +
        "cluster.apiServer.certSANs, remove it from that list";
    }
  }
  return undefined;
}

/**
 * Returns whether a certificate is limited to this usage. The other two values that are allowed
 * have no effect with TLS 1.3.
 */
function isFor(usage: "client auth" | "server auth", usages: readonly string[] = []): boolean {
  const allowed = [usage, "digital signature", "key encipherment"];
  return usages.includes(usage) && usages.every((one) => allowed.includes(one));
}

function isService(name: string, dnsDomain: string): boolean {
  return name.endsWith(".svc") || name.endsWith(`.svc.${dnsDomain}`);
}

function listOf({ ips, dns }: Sans): string[] {
  return [...ips, ...dns];
}

/** Normalizes names and addresses to their form in certificates, dropping invalid ones. */
function canonical(names: readonly string[]): ReadonlySet<string> {
  return new Set(names.flatMap((name) => {
    try {
      return listOf(sans([name]));
    } catch {
      return [];
    }
  }));
}

/**
 * Parses a request. Kubernetes signs the first one that its own parser finds, so to be sure we see
 * the same one, the input must be exactly one PEM block, formatted the way kubelets write it.
 */
async function requestIn(base64: string): Promise<CsrInfo> {
  const text = atob(base64);
  if (decodePem(text).map(({ label, der }) => encodePem(label, der))[0] !== text) {
    throw new SyntaxError("Cannot use the certificate request: expected exactly one PEM block");
  }
  return await readCsr(text);
}

/** Returns a node's name and reported addresses. */
export function addressesOf({ metadata, status }: KnownNode): string[] {
  const addresses = status?.addresses ?? [];
  return [metadata.name, ...addresses.map(({ address }) => address)];
}
