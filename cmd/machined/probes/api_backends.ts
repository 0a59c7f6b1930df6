/**
 * Finds servers behind the Kubernetes API that do not answer: API servers, admission webhooks,
 * aggregated APIs, and the operators behind finalizers.
 */
import { isControlPlane } from "$lib/config/mod.ts";
import {
  type Condition,
  type Endpoints,
  type Metadata,
  TYPES,
  type Webhook,
} from "$lib/kube/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { failure, type ProbeContext, type ProbeResult } from "./context.ts";
import { stuckNamespaces } from "./namespaces.ts";
import { connects, persistently } from "./packets.ts";
import { API_SERVICE } from "./targets.ts";

const PAGE = { limit: "250" } as const;
const WEBHOOK_TYPES = [TYPES.mutatingWebhooks, TYPES.validatingWebhooks];

interface Webhooks {
  readonly metadata: Metadata;
  readonly webhooks?: readonly Webhook[];
}

interface ApiService {
  readonly metadata: { readonly name: string };
  readonly status?: { readonly conditions?: readonly Condition[] };
}

/** The problems that follow if a webhook refuses the requests for `group/resource`. */
const CONSEQUENCES: Readonly<Record<string, readonly string[]>> = {
  "/pods": ["pods.notAdmitted"],
  "/services": ["pods.notAdmitted"],
  "coordination.k8s.io/leases": [
    "pods.notCreated",
    "pods.notScheduled",
    "pods.noEndpoints",
    "pod.restarting",
    "pod.exited/kube-scheduler",
    "pod.exited/kube-controller-manager",
  ],
};

function covers(rules: NonNullable<Webhook["rules"]>, name: string): boolean {
  const [group, resource] = name.split("/");
  return rules.some(({ apiGroups, resources }) =>
    apiGroups.some((one) => one === group || one === "*") &&
    resources.some((one) => one === resource || one.startsWith("*"))
  );
}

/**
 * Reports dead servers behind the Kubernetes API. A trial checks only the API server, because the
 * others can run on any node.
 */
export async function apiBackendsProbe(context: ProbeContext): Promise<ProbeResult> {
  if (!isControlPlane(context.config)) return undefined;
  const parts = context.isTrial
    ? [advertisedAddress]
    : [advertisedAddress, webhooks, addedApis, stuckNamespaces];
  return (await Promise.all(parts.map((part) => part(context)))).flat();
}

/**
 * Checks that an API server answers at the configured `advertise-address`. A probe from a pod would
 * notice a wrong address too late: kube-proxy needs up to a minute to reconnect after the API
 * server restarts.
 */
async function advertisedAddress({ config, kube, signal }: ProbeContext): Promise<Problem[]> {
  const address = config.cluster.apiServer?.extraArgs?.["advertise-address"];
  if (!address) return [];
  const { subsets } = await kube.find<Endpoints>(TYPES.endpoints, API_SERVICE, { signal }) ?? {};
  const port = subsets?.find(({ addresses }) => addresses?.some(({ ip }) => ip === address))
    ?.ports?.[0]?.port;
  if (!port || await persistently(() => connects({ signal }, address, port))) return [];
  return failure(
    "pods.noService",
    `the kubernetes Service points to ${address}, where no API server is responding`,
    advice("apiserver.correctAddress"),
  );
}

async function webhooks({ kube, signal }: ProbeContext): Promise<Problem[]> {
  const problems: Problem[] = [];
  for (const type of WEBHOOK_TYPES) {
    for (
      const { metadata, webhooks = [] } of (await kube.list<Webhooks>(type, PAGE, { signal })).items
    ) {
      for (const { name, failurePolicy, clientConfig: { service }, rules = [] } of webhooks) {
        if (failurePolicy !== "Fail" || !service || rules.length === 0) continue;
        const endpoints = await kube.find<Endpoints>(TYPES.endpoints, service, { signal });
        if (endpoints?.subsets?.some(({ addresses }) => addresses)) continue;
        // A Service without a selector has no Endpoints.
        if (!endpoints && await kube.find(TYPES.services, service, { signal })) continue;
        problems.push({
          code: "apiserver.webhookDown",
          subject: name,
          detail: `webhook ${name} depends on Service ${service.namespace}/${service.name}, ` +
            `which ${endpoints ? "has no ready pods" : "does not exist"}`,
          remedy: advice("webhook.ignoreFailures", {
            kind: type.plural,
            configuration: metadata.name,
            webhook: name,
          }),
          explains: Object.entries(CONSEQUENCES)
            .flatMap(([resource, codes]) => covers(rules, resource) ? codes : []),
        });
      }
    }
  }
  return problems;
}

async function addedApis({ kube, signal }: ProbeContext): Promise<Problem[]> {
  const select = { ...PAGE, labelSelector: "!kube-aggregator.kubernetes.io/automanaged" };
  const { items } = await kube.list<ApiService>(TYPES.apiServices, select, { signal });
  return items.flatMap(({ metadata: { name }, status }): Problem[] => {
    const available = status?.conditions?.find(({ type }) => type === "Available");
    if (available?.status !== "False") return [];
    const { lastTransitionTime, message } = available;
    const detail = `${name} has been unavailable since ${lastTransitionTime}: ${message}`;
    return [{
      code: "apiserver.apiServiceDown",
      subject: name,
      detail,
      explains: ["kubernetes.namespaceStuck"],
    }];
  });
}
