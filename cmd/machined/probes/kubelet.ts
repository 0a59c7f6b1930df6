/** Checks that the API server can call the kubelets, which `kubectl logs` and `exec` need. */
import * as https from "node:https";
import { dirname } from "node:path/posix";
import { hostAndPort } from "$lib/codec/ip.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { HttpError, SecureHttp, type SecureTarget } from "$lib/http/mod.ts";
import { condition, KubeError, type KubeNode, nodeAddress, TYPES } from "$lib/kube/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { kubeletTarget } from "../etcd/access.ts";
import { entriesIn } from "../process/files.ts";
import { KUBELET_CERTIFICATE } from "../kubernetes/kubelet/plan.ts";
import type { ProbeContext, ProbeResult } from "./context.ts";
import { connects } from "./packets.ts";
import { isOn } from "./peers.ts";

const KUBELET_MS = 5_000;
/** Maximum number of Nodes whose kubelet a control plane checks. */
const MAX_KUBELETS = 50;
/** Matches the errors of the API server for a kubelet that hangs, or that ends during a request. */
const BROKEN_OFF = /connection reset|handshake timeout|\bEOF\b/;
/** Matches the API server's error for a serving certificate that it cannot verify. */
const UNVERIFIED = /failed to verify certificate/;

export async function kubeletProbe(context: ProbeContext): Promise<ProbeResult> {
  const { config, kube, node, isTrial, signal } = context;
  if (!isControlPlane(config)) {
    return isTrial ? await checkOwnKubelet(context, await kubeletTarget()) : undefined;
  }
  const { items } = await kube.list<KubeNode>(TYPES.nodes, { limit: `${MAX_KUBELETS}` }, {
    signal,
  });
  const nodes = [node, ...items.filter(({ metadata }) => metadata.name !== node.metadata.name)];
  const found = await Promise.all(nodes.map(async (one): Promise<Problem[]> => {
    const { name } = one.metadata;
    // A Node without an address belongs to a virtual kubelet, which has no machine to check.
    const address = nodeAddress(one);
    if (!condition(one.status?.conditions, "Ready") || !address) return [];
    try {
      const place = { name, subresource: "proxy/healthz" };
      await kube.text(TYPES.nodes, place, { signal, timeoutMs: KUBELET_MS });
      return [];
    } catch (error) {
      // The kubelet is not to blame if the API server is down or the machine is off. Other checks
      // report those cases.
      await kube.ready({ signal, timeoutMs: KUBELET_MS });
      if (one !== node && !await isOn(address, signal)) return [];
      const port = one.status?.daemonEndpoints?.kubeletEndpoint?.Port ?? 0;
      const isOpen = await connects({ signal }, address, port);
      const isRefused = error instanceof KubeError && !BROKEN_OFF.test(error.message);
      // A kubelet that is down or hangs on another node must not undo a change of this one.
      if (isTrial && one !== node && !(isOpen && isRefused)) return [];
      // The kubelet accepts connections but has not answered. Either it is only slow, or it hangs,
      // which its own node reports.
      if (!isTrial && isOpen && !isRefused) return [];
      const reason = error instanceof KubeError ? error.message : "no response within 5 s";
      const problem = unreachable(name, reason);
      if (!isOpen) return [problem];
      const row = UNVERIFIED.test(reason) ? "kubelet.signCertificate" : "kubelet.checkConfig";
      return [{ ...problem, remedy: advice(row, { node: name }) }];
    }
  }));
  return found.flat();
}

function unreachable(name: string, reason: string): Problem {
  const short = reason.replace(/^Cannot \S+ \S+ /, "")
    .replace(/error sending request for url \((\S+)\): client error \(\w+\)/, "$1");
  const detail = `requests to the kubelet on ${name} are failing: ${short}`;
  return { code: "kubelet.unreachable", subject: name, detail };
}

/**
 * Checks the kubelet of a worker. A worker may not use the API server as a proxy, so it calls its
 * kubelet directly, at the address that the API server would use.
 */
export async function checkOwnKubelet(
  { node, signal }: Pick<ProbeContext, "node" | "signal">,
  target: SecureTarget | undefined,
  directory = dirname(KUBELET_CERTIFICATE),
): Promise<ProbeResult> {
  const address = nodeAddress(node);
  const port = node.status?.daemonEndpoints?.kubeletEndpoint?.Port;
  if (!target || !address || !port) return undefined;
  const url = `https://${hostAndPort(address, port)}`;
  const getStatus = await hasIssuedCertificate(directory) ? verifiedStatus : unverifiedStatus;
  try {
    const status = await getStatus({ ...target, url }, signal);
    // Status 403 proves that the kubelet has accepted the client certificate and has asked the API
    // server for the client's permissions.
    if (status === 200 || status === 403) return [];
    return [unreachable(node.metadata.name, `the kubelet returned HTTP ${status}`)];
  } catch (error) {
    return [unreachable(node.metadata.name, messageOf(error))];
  }
}

/**
 * Returns whether the cluster has ever issued a serving certificate to this kubelet. By default,
 * Talos control planes neither issue nor verify them, so the kubelet keeps its self-signed one.
 */
async function hasIssuedCertificate(directory: string): Promise<boolean> {
  return (await entriesIn(directory)).some(({ name }) => /^kubelet-server-.*\.pem$/.test(name));
}

async function verifiedStatus(target: SecureTarget, signal: AbortSignal): Promise<number> {
  using kubelet = new SecureHttp(target, KUBELET_MS);
  try {
    await kubelet.text("GET", "/healthz", { signal });
    return 200;
  } catch (error) {
    if (error instanceof HttpError) return error.status;
    throw error;
  }
}

/** Uses node:https, because `fetch` always verifies the server's certificate. */
function unverifiedStatus(target: SecureTarget, stopped: AbortSignal): Promise<number> {
  const { url, ca, client } = target;
  const signal = AbortSignal.any([stopped, AbortSignal.timeout(KUBELET_MS)]);
  // The runtime ignores `rejectUnauthorized` unless it has a CA, and machined has no default CAs.
  const tls = { ca, cert: client?.crt, key: tlsKey(client?.key ?? ""), rejectUnauthorized: false };
  return new Promise((resolve, reject) => {
    https.get(`${url}/healthz`, { agent: false, signal, ...tls }, (response) => {
      response.on("error", reject).destroy();
      resolve(response.statusCode ?? 0);
    }).on("error", reject);
  });
}
