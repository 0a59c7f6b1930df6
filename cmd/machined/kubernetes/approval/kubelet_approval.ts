/**
 * Approves certificate requests of kubelets: the first client certificate, which they request with
 * the bootstrap token, and the certificates of their own APIs. Kubernetes itself approves only
 * later client certificates.
 */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Controller, type ControllerRuntime, weak } from "$lib/cosi/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import {
  hasReason,
  type KubeCall,
  type KubeClient,
  KubeConnection,
  type KubeObject,
  listNodeSummaries,
  NAME_FIELDS,
  pages,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  type ApiServerConfig,
  Endpoint,
  K8S_CERTS,
  KUBERNETES_ENDPOINT,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  Service,
} from "$lib/resources/mod.ts";
import { limitedLog, messageOf } from "$lib/text/mod.ts";
import { kubeTarget, localApiUrl } from "../../etcd/access.ts";
import type { KnownNodes } from "./known_nodes.ts";
import {
  addressesOf,
  approvalFault,
  FORMER_MS,
  isControlPlaneNode,
  isPending,
  type KnownNode,
  SERVING_SIGNER,
  servingFault,
  SIGNER,
  type SigningRequest,
} from "./rules.ts";

type Api = Pick<KubeClient, "find" | "list" | "patch" | "table" | "watch">;

export interface KubeletApprovalDeps {
  readonly open: (target: SecureTarget) => Api & Disposable;
  /** The names and addresses of control planes that are saved on this machine. */
  readonly controlPlanes: {
    read(): Promise<readonly string[]>;
    save(names: readonly string[]): Promise<void>;
  };
  /** Gets each list of the nodes, so that no other controller has to ask for it. */
  readonly knownNodes?: Pick<KnownNodes, "update"> | undefined;
  readonly clock: Pick<Clock, "now" | "monotonic">;
  readonly log: (line: string) => void;
}

/** How often to review requests that wait. */
const PERIOD_MS = 5_000;
/**
 * How often to list the requests and nodes when no request waits. New requests are reviewed
 * immediately.
 */
const IDLE_PERIOD_MS = 60_000;
/** How often to look for the Node of a new API server. A control plane may never register one. */
const MAX_INCOMPLETE_LISTS = 24;
/**
 * Minimum time between two reviews because of new requests, of which an attacker can create many.
 */
const PAUSE_MS = 1_000;
/**
 * Maximum number of requests of one user in a review, so that one user cannot delay the requests of
 * others.
 */
const MAX_REVIEWED = 50;
/** Maximum length of a request as JSON. Those of kubelets have 3 KB. */
const MAX_LENGTH = 64 * 1024;
const TOO_LARGE = `the request is larger than ${MAX_LENGTH / 1024} KiB`;
/**
 * Consecutive failures before one is logged. The API server often does not respond while the
 * cluster starts.
 */
const LOGGED_FAILURE = 12;

/** Approves kubelets' requests on control planes, and saves the names of the control planes. */
export class KubeletApprovalController implements Controller {
  readonly name = "k8s.KubeletApprovalController";
  readonly inputs = [
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesSecrets, K8S_CERTS),
    weak(KubernetesControlPlaneConfig, "kube-apiserver"),
    weak(Endpoint, KUBERNETES_ENDPOINT),
    weak(Service, "kubelet"),
  ];
  readonly outputs = [];
  readonly #log: (line: string) => void;
  /** The last reason that was logged for each waiting request. */
  readonly #waiting = new Map<string, string>();
  /** When each control plane was last seen, by the monotonic clock. */
  readonly #controlPlanes = new Map<string, number>();
  /** When the nodes were last listed, by the monotonic clock. */
  #nodesListedAt = -Infinity;
  /** The number of control planes in the last list of the nodes. */
  #listedControlPlanes = 0;
  /** How many lists in a row had fewer control planes than there are API servers. */
  #incompleteLists = 0;
  #failures = 0;

  constructor(readonly deps: KubeletApprovalDeps) {
    this.#log = limitedLog(deps.log);
  }

  async run(rt: ControllerRuntime): Promise<void> {
    using connection = new KubeConnection(this.deps.open);
    let watch: Promise<void> | undefined;
    for await (const pass of rt.passes()) {
      const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
      const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
      const config = await pass.find(KubernetesControlPlaneConfig, "kube-apiserver");
      if (!root || !certificates || !config) continue;
      const { addresses = [] } = await pass.find(Endpoint, KUBERNETES_ENDPOINT) ?? {};
      const target = kubeTarget(localApiUrl(config as ApiServerConfig), root, certificates);
      const call = { signal: rt.signal };
      let isDone = false;
      try {
        const api = connection.to(target);
        const { pending, resourceVersion } = await listPending(api, call);
        isDone = await this.#review(api, pending, { apiServer: root, addresses, call });
        this.#failures = 0;
        if (isDone) {
          watch ??= untilRequested(api, resourceVersion, rt.signal).then(() => {
            watch = undefined;
            rt.wake();
          });
        }
      } catch (error) {
        if (++this.#failures === LOGGED_FAILURE) {
          this.#log(`Cannot review certificate requests, trying again: ${messageOf(error)}`);
        }
      }
      if (isDone && !this.#expectsNode(addresses)) pass.pollAfter(IDLE_PERIOD_MS);
      else pass.requeueAfter(PERIOD_MS);
    }
  }

  /**
   * Whether a control plane is about to register. It has to be saved soon, because it already
   * counts for the quorum, and without a quorum nothing can list it.
   */
  #expectsNode(apiServers: readonly string[]): boolean {
    return apiServers.length > this.#listedControlPlanes &&
      this.#incompleteLists < MAX_INCOMPLETE_LISTS;
  }

  /**
   * Reviews requests, and saves the names of the control planes. Returns whether no request has to
   * wait.
   */
  async #review(
    api: Api,
    listed: readonly PendingRequest[],
    { apiServer, addresses, call }: {
      readonly apiServer: RootKubernetesSpec;
      /** Addresses of the API servers. They can differ from those of the nodes. */
      readonly addresses: readonly string[];
      readonly call: KubeCall;
    },
  ): Promise<boolean> {
    const { controlPlanes, clock } = this.deps;
    const names = new Set(listed.map(({ name }) => name));
    for (const name of this.#waiting.keys()) if (!names.has(name)) this.#waiting.delete(name);
    const open = listed.filter(({ name }) => this.#waiting.get(name) !== TOO_LARGE);
    const chosen = [...Map.groupBy(open, ({ user }) => user).values()].flatMap(randomPart);
    const requests = await this.#read(api, chosen, call);
    let unapproved = open.length - chosen.length;
    const isListDue = clock.monotonic() - this.#nodesListedAt >= IDLE_PERIOD_MS ||
      this.#expectsNode(addresses);
    if (requests.length === 0 && !isListDue) return unapproved === 0;
    const nodes = await listNodeSummaries(api, call);
    const formerControlPlanes = this.#remember(await controlPlanes.read());
    const controlPlaneNodes = nodes.filter(isControlPlaneNode);
    this.#listedControlPlanes = controlPlaneNodes.length;
    if (controlPlaneNodes.length < addresses.length) this.#incompleteLists++;
    else this.#incompleteLists = 0;
    // STATE may be full. The names are then only in memory, and the next pass tries again.
    await controlPlanes.save(namesOf(controlPlaneNodes)).catch(() => {});
    await this.deps.knownNodes?.update(nodes, clock.now());
    this.#nodesListedAt = clock.monotonic();
    const known = [...await controlPlanes.read(), ...addresses];
    const now = new Date(clock.now());
    const findPod = (node: string) => findBoundPod(api, node, call);
    const state = { nodes, controlPlanes: known, formerControlPlanes, findPod, now, apiServer };
    for (const request of requests) {
      const { name } = request.metadata;
      const check = request.spec.signerName === SIGNER ? approvalFault : servingFault;
      const fault = await check(request, state);
      if (fault === undefined && await this.#approve(api, request, call)) continue;
      if (fault !== undefined) this.#postpone(name, fault);
      unapproved++;
    }
    return unapproved === 0;
  }

  /** Reads requests. Omits those that are too large or no longer pending. */
  async #read(
    api: Api,
    pending: readonly PendingRequest[],
    call: KubeCall,
  ): Promise<SigningRequest[]> {
    const requests: SigningRequest[] = [];
    for (const { name } of pending) {
      // The rules have to see all that Kubernetes would sign.
      const whole = { ...call, isWhole: true };
      const request = await api.find<SigningRequest>(TYPES.signingRequests, { name }, whole);
      if (JSON.stringify(request ?? {}).length > MAX_LENGTH) this.#postpone(name, TOO_LARGE);
      else if (request && isPending(request)) requests.push(request);
    }
    return requests;
  }

  /** Returns these names of control planes, and those of earlier calls in the last `FORMER_MS`. */
  #remember(names: readonly string[]): string[] {
    const nowMs = this.deps.clock.monotonic();
    for (const name of names) this.#controlPlanes.set(name, nowMs);
    for (const [name, knownMs] of this.#controlPlanes) {
      if (nowMs - knownMs >= FORMER_MS) this.#controlPlanes.delete(name);
    }
    return [...this.#controlPlanes.keys()];
  }

  /**
   * Approves a request. Returns false after an error, which must not prevent the approval of other
   * requests.
   */
  async #approve(
    api: Api,
    { metadata: { name, resourceVersion } }: SigningRequest,
    call: KubeCall,
  ): Promise<boolean> {
    const condition = {
      type: "Approved",
      status: "True",
      reason: "ValidNode",
      message: "Approved by a Talos control plane node",
      lastUpdateTime: new Date(this.deps.clock.now()).toISOString(),
    };
    // With `resourceVersion`, the patch fails if another request with the same name has replaced
    // this one.
    const patch = { metadata: { resourceVersion }, status: { conditions: [condition] } };
    try {
      await api.patch(TYPES.signingRequests, { name, subresource: "approval" }, patch, call);
      this.#log(`certificate request ${name}: approved`);
      return true;
    } catch (error) {
      // Another control plane has usually approved it.
      if (!hasReason(error, "Conflict")) this.#postpone(name, messageOf(error));
      return false;
    }
  }

  /** Records why a request has to wait, and logs each new reason. */
  #postpone(name: string, fault: string): void {
    if (this.#waiting.get(name) !== fault) {
      this.#log(`certificate request ${name} not approved: ${fault}`);
    }
    this.#waiting.set(name, fault);
  }
}

/** A certificate request that is neither approved nor denied. */
interface PendingRequest {
  readonly name: string;
  /** The user that sent it. New nodes share the user of the bootstrap token. */
  readonly user: string;
}

/**
 * Lists kubelets' pending requests as a table, without their content: an attacker can create many
 * large ones.
 */
async function listPending(
  api: Api,
  call: KubeCall,
): Promise<{ readonly pending: readonly PendingRequest[]; readonly resourceVersion: string }> {
  const pending: PendingRequest[] = [];
  let resourceVersion = "";
  const list = pages((page) => api.table(TYPES.signingRequests, page, call));
  for await (const { items, metadata } of list) {
    for (const { Name, SignerName, Requestor, Condition } of items) {
      const isForKubelet = SignerName === SIGNER || SignerName === SERVING_SIGNER;
      if (!isForKubelet || Condition !== "Pending") continue;
      pending.push({ name: String(Name), user: String(Requestor) });
    }
    ({ resourceVersion } = metadata);
  }
  return { pending, resourceVersion };
}

/**
 * Returns at most `MAX_REVIEWED` requests, from a random position, so that repeated reviews reach
 * all of them.
 */
function randomPart(requests: readonly PendingRequest[]): readonly PendingRequest[] {
  if (requests.length <= MAX_REVIEWED) return requests;
  const start = Math.floor(Math.random() * requests.length);
  return [...requests.slice(start), ...requests.slice(0, start)].slice(0, MAX_REVIEWED);
}

/** Resolves when there is a new request, or when the API server ends the watch. */
async function untilRequested(
  api: Api,
  resourceVersion: string,
  signal: AbortSignal,
): Promise<void> {
  await systemClock.sleep(PAUSE_MS, signal);
  try {
    for await (const { type } of api.watch(TYPES.signingRequests, { signal, resourceVersion })) {
      if (type === "ADDED") return;
    }
  } catch {
    // The next review reports errors of the API server.
    await systemClock.sleep(PERIOD_MS, signal);
  }
}

/** Returns a pod that is bound to a node name, as `namespace/name`. */
async function findBoundPod(api: Api, node: string, call: KubeCall): Promise<string | undefined> {
  const fieldSelector = `spec.nodeName=${node}`;
  const names = { ...call, fields: { metadata: NAME_FIELDS } };
  const list = pages((page) => api.list<KubeObject>(TYPES.pods, { ...page, fieldSelector }, names));
  for await (const { items: [pod] } of list) {
    if (pod) return `${pod.metadata.namespace}/${pod.metadata.name}`;
  }
  return undefined;
}

function namesOf(nodes: readonly KnownNode[]): string[] {
  return nodes.flatMap((node) => [
    // With registerWithFQDN the name has a domain; the certificate of the machine API has the host
    // name.
    node.metadata.name.replace(/\..*$/, ""),
    ...addressesOf(node),
  ]);
}
