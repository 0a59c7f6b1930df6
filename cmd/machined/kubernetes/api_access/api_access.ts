/** `machine.features.kubernetesTalosAPIAccess`: gives pods a talosconfig and a Service to call. */
import { aborted, type Clock, systemClock } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type Controller, type ControllerRuntime, type Pass, shared, weak } from "$lib/cosi/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import {
  Election,
  type KubeCall,
  KubeClient,
  KubeConnection,
  KubeError,
  pages,
  type ResourceType,
} from "$lib/kube/mod.ts";
import {
  ACTIVE_CONFIG,
  type ApiServerConfig,
  Endpoint,
  K8S_CERTS,
  KUBERNETES_ENDPOINT,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  ProblemResource,
  putProblems,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { apiServersOf, kubeTarget, localApiUrl } from "../../etcd/access.ts";
import { acceptedCas, servesPods } from "../../identity/names.ts";
import {
  type Account,
  ACCOUNT_DEFINITION,
  accountFault,
  ACCOUNTS,
  endpointSlices,
  isCurrent,
  isIssued,
  type Issuer,
  issueSecret,
  SERVICE,
  SERVICE_PLACE,
} from "./accounts.ts";

const SECRETS: ResourceType = { apiVersion: "v1", plural: "secrets", namespaced: true };
const SERVICES: ResourceType = { apiVersion: "v1", plural: "services", namespaced: true };
const MANAGER = { manager: "talos-api-access", force: true } as const;

/** Intervals: without a change of an account, after a failure, after a change, of the lease. */
const PERIOD_MS = { idle: 60_000, retry: 3_000, pause: 1_000, lease: 10_000 } as const;
/** Accounts for each request. Users can make each as large as Kubernetes allows. */
const PAGE_SIZE = "20";

export interface ApiAccessDeps {
  /** The name of this control plane in the election. */
  readonly nodename: () => string;
  /** Default: a client for the API server of this node. */
  readonly open?: (target: SecureTarget) => KubeClient;
  readonly clock?: Pick<Clock, "now">;
}

/**
 * Keeps the Secrets of accounts. Only one control plane does so at a time: during a change they
 * have different lists, and would undo each other's work.
 */
export class ApiAccessController implements Controller {
  readonly name = "k8s.ApiAccessController";
  readonly inputs = [
    weak(MachineConfigResource, ACTIVE_CONFIG),
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesSecrets, K8S_CERTS),
    weak(KubernetesControlPlaneConfig, "kube-apiserver"),
    weak(Endpoint, KUBERNETES_ENDPOINT),
  ];
  readonly outputs = [shared(ProblemResource)];
  #isLeader = false;

  constructor(readonly deps: ApiAccessDeps) {}

  async run(rt: ControllerRuntime): Promise<void> {
    const { open = (target) => new KubeClient(target), clock = systemClock } = this.deps;
    using connection = new KubeConnection(open);
    let kube: KubeClient;
    let candidacy: AbortController | undefined;
    let isWatching = false;
    for await (const pass of rt.passes()) {
      const issuer = issuerOf((await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config);
      const target = issuer || candidacy ? await localTarget(pass) : undefined;
      if (!target) continue;
      kube = connection.to(target);
      if (issuer) candidacy ??= this.#stand(() => kube, rt);
      try {
        if (this.#isLeader && issuer) {
          const version = await grant(kube, issuer, clock.now(), { signal: rt.signal });
          pass.pollAfter(PERIOD_MS.idle);
          if (isWatching) continue;
          isWatching = true;
          void untilChanged(kube, version, rt.signal).then(() => {
            isWatching = false;
            rt.wake();
          });
        } else if (!issuer) {
          if (this.#isLeader) await withdraw(kube, { signal: rt.signal });
          candidacy?.abort();
          candidacy = undefined;
        }
      } catch (error) {
        const detail = messageOf(error);
        await putProblems(pass, [{ code: "kubernetes.apiAccessFailed", subject: "", detail }]);
        pass.requeueAfter(PERIOD_MS.retry);
      }
    }
  }

  /** Takes part in the election until the result is aborted. */
  #stand(kube: () => KubeClient, rt: ControllerRuntime): AbortController {
    const over = new AbortController();
    const election = new Election({
      // The client is replaced when its certificate is renewed.
      kube: {
        find: (...args) => kube().find(...args),
        create: (...args) => kube().create(...args),
        patch: (...args) => kube().patch(...args),
      },
      namespace: "kube-system",
      name: MANAGER.manager,
      identity: this.deps.nodename(),
      periodMs: PERIOD_MS.lease,
      log: (line) => rt.log(line),
    });
    void election.hold(AbortSignal.any([rt.signal, over.signal]), async (held) => {
      this.#isLeader = true;
      rt.wake();
      await aborted(held);
      this.#isLeader = false;
      rt.wake();
    });
    return over;
  }
}

function issuerOf(config: MachineConfig | undefined): Issuer | undefined {
  if (!config?.machine.ca?.key || !servesPods(config)) return undefined;
  const access = config.machine.features?.kubernetesTalosAPIAccess;
  return {
    roles: access?.allowedRoles ?? [],
    namespaces: access?.allowedKubernetesNamespaces ?? [],
    ca: config.machine.ca,
    acceptedCas: acceptedCas(config.machine),
  };
}

async function localTarget(pass: Pass): Promise<SecureTarget | undefined> {
  const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
  const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
  const config = await pass.find(KubernetesControlPlaneConfig, "kube-apiserver");
  if (!root || !certificates || !config) return undefined;
  return kubeTarget(localApiUrl(config as ApiServerConfig), root, certificates);
}

/** Creates all objects. Returns the version of the list of accounts. */
async function grant(kube: KubeClient, issuer: Issuer, nowMs: number, call: KubeCall) {
  const options = { ...MANAGER, ...call };
  await kube.apply(ACCOUNT_DEFINITION, options);
  const service = await kube.apply(SERVICE, options);
  const addresses = (await apiServersOf(kube, call)).map(({ ip }) => ip);
  for (const slice of endpointSlices(service, addresses)) await kube.apply(slice, options);
  return await forEachAccount(kube, call, async (account, place) => {
    // Its content is only hashed.
    const secret = await kube.find(SECRETS, place, { ...call, isWhole: true });
    let fault = accountFault(account, secret, issuer);
    if (fault !== undefined) {
      if (secret && isIssued(secret)) await kube.delete(SECRETS, place, call);
    } else if (!secret || !isCurrent(account, secret, issuer, nowMs)) {
      // A quota or a webhook can refuse the Secret.
      fault = await kube.apply(await issueSecret(account, issuer, nowMs), options)
        .then(() => undefined, messageOf);
    }
    await setFailure(kube, account, fault, call);
  });
}

/** Removes the Service and the Secrets. The accounts stay, so that a rollback restores all. */
async function withdraw(kube: KubeClient, call: KubeCall): Promise<void> {
  await kube.delete(SERVICES, SERVICE_PLACE, call);
  await forEachAccount(kube, call, async (account, place) => {
    const secret = await kube.find(SECRETS, place, call);
    if (secret && isIssued(secret)) await kube.delete(SECRETS, place, call);
    await setFailure(kube, account, "machine.features.kubernetesTalosAPIAccess is disabled", call);
  }).catch((error) => {
    // Someone has deleted the definition, and with it all accounts and their Secrets.
    if (!(error instanceof KubeError && error.status === 404)) throw error;
  });
}

async function setFailure(
  kube: KubeClient,
  { metadata: { namespace = "", name }, status }: Account,
  fault: string | undefined,
  call: KubeCall,
): Promise<void> {
  if (status?.failureReason === fault) return;
  const patch = { status: { failureReason: fault ?? null } };
  await kube.patch(ACCOUNTS, { namespace, name }, patch, call);
}

/** Visits all accounts, also after a failure, which it then throws. Returns the list's version. */
async function forEachAccount(
  kube: KubeClient,
  call: KubeCall,
  visit: (account: Account, place: { namespace: string; name: string }) => Promise<void>,
): Promise<string> {
  let version = "";
  let failure: unknown;
  const list = pages((page) => kube.list<Account>(ACCOUNTS, { ...page, limit: PAGE_SIZE }, call));
  for await (const { items, metadata } of list) {
    version = metadata.resourceVersion;
    for (const account of items) {
      const { namespace = "", name } = account.metadata;
      await visit(account, { namespace, name }).catch((error) => failure ??= error);
    }
  }
  if (failure !== undefined) throw failure;
  return version;
}

/** Resolves when an account has changed, or when the watch has ended. */
async function untilChanged(kube: KubeClient, resourceVersion: string, signal: AbortSignal) {
  await systemClock.sleep(PERIOD_MS.pause, signal);
  try {
    for await (const _ of kube.watch(ACCOUNTS, { signal, resourceVersion })) return;
  } catch {
    // The next pass reports errors of the API server.
    await systemClock.sleep(PERIOD_MS.retry, signal);
  }
}
