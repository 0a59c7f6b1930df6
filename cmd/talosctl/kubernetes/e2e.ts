/** `health --run-e2e`: runs a conformance test of Kubernetes. */
import { KubeClient, type Pod, type ResourceType, TYPES } from "$lib/kube/mod.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import { logChanges } from "$lib/text/mod.ts";
import type { Client } from "../client/client.ts";
import { KubeAccess } from "./access.ts";

export interface E2eOptions {
  readonly client: Client;
  readonly k8sEndpoint: string;
  readonly say: (line: string) => void;
  readonly pollMs?: number;
}

const E2E_NAMES = { namespace: "talos-e2e", name: "e2e" } as const;
/** A conformance test of Kubernetes that covers scheduling, images, the kubelet and watches. */
const E2E_FOCUS = "Pods should be submitted and removed";
const E2E_TIMEOUT_MS = 30 * 60_000;
const E2E_POLL_MS = 5_000;

const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
const BINDINGS = {
  apiVersion: "rbac.authorization.k8s.io/v1",
  plural: "clusterrolebindings",
  namespaced: false,
};

/** Runs one Kubernetes conformance test in the cluster. @throws {Error} if it fails */
export async function runE2eTests({ client, k8sEndpoint, say, pollMs }: E2eOptions): Promise<void> {
  using access = new KubeAccess(client, k8sEndpoint);
  const [node] = await access.reader.nodes();
  const version = node?.status?.nodeInfo?.kubeletVersion;
  if (!version) throw new Error("Cannot run e2e tests: no node reports its Kubernetes version");
  const kube = await access.client();
  say(`running Kubernetes ${version} e2e test "${E2E_FOCUS}"`);
  await createObjects(kube, `registry.k8s.io/conformance:${version}`);
  const phase = await untilPodEnded(kube, client.signal, say, pollMs ?? E2E_POLL_MS);
  if (phase !== "Succeeded") {
    throw new Error(
      `The e2e tests failed: their pod is in phase ${phase}; ` +
        `see "kubectl -n ${E2E_NAMES.namespace} logs ${E2E_NAMES.name}"`,
    );
  }
  await removeObjects(kube);
  say("e2e test: OK");
}

async function createObjects(kube: KubeClient, image: string): Promise<void> {
  const { namespace, name } = E2E_NAMES;
  const metadata = { name, namespace };
  const create = async (type: ResourceType, kind: string, object: object): Promise<void> => {
    const place = type.namespaced ? { namespace } : {};
    const whole = { apiVersion: type.apiVersion, kind, ...object };
    // May exist from an earlier run.
    if (await kube.find(type, { ...place, name: nameIn(object) })) return;
    await kube.create(type, place, whole);
  };
  await kube.delete(TYPES.pods, metadata);
  await create(TYPES.namespaces, "Namespace", { metadata: { name: namespace } });
  await create(ACCOUNTS, "ServiceAccount", { metadata });
  await create(BINDINGS, "ClusterRoleBinding", {
    metadata: { name: namespace },
    roleRef: { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: "cluster-admin" },
    subjects: [{ kind: "ServiceAccount", name, namespace }],
  });
  await create(TYPES.pods, "Pod", {
    metadata,
    spec: {
      serviceAccountName: name,
      restartPolicy: "Never",
      containers: [{
        name,
        image,
        env: [{ name: "E2E_FOCUS", value: E2E_FOCUS }, { name: "E2E_PARALLEL", value: "1" }],
      }],
    },
  });
}

function nameIn(object: object): string {
  return (object as { metadata: { name: string } }).metadata.name;
}

async function untilPodEnded(
  kube: KubeClient,
  signal: AbortSignal,
  say: (line: string) => void,
  pollMs: number,
): Promise<string> {
  const report = logChanges(say);
  let phase = "";
  const hasEnded = async () => {
    const pod = await kube.find<Pod>(TYPES.pods, E2E_NAMES);
    phase = pod?.status?.phase ?? "gone";
    report(`e2e test: ${phase}`);
    return phase !== "Pending" && phase !== "Running";
  };
  const isInTime = await pollUntil(hasEnded, { pauseMs: pollMs, limitMs: E2E_TIMEOUT_MS, signal });
  return isInTime ? phase : `${phase} after ${E2E_TIMEOUT_MS / 60_000} minutes`;
}

async function removeObjects(kube: KubeClient): Promise<void> {
  await kube.delete(TYPES.namespaces, { name: E2E_NAMES.namespace });
  await kube.delete(BINDINGS, { name: E2E_NAMES.namespace });
}
