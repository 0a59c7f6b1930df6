/**
 * Deletes the credentials that a restore has brought back although the configuration has replaced
 * them since the backup, and announces the restore to all nodes.
 */
import { Buffer } from "node:buffer";
import { retry } from "$lib/clock/mod.ts";
import {
  CLEANUP_KEY,
  deleteKey,
  type EtcdClient,
  readHistory,
  readKey,
  withMutex,
} from "$lib/etcd/mod.ts";
import {
  eachObject,
  FIELD_MANAGER,
  hasReason,
  type KubeCall,
  type KubeClient,
  KubeError,
  type KubeObject,
  TYPES,
} from "$lib/kube/mod.ts";
import { keyFingerprints, tokenSigner } from "$lib/pki/mod.ts";
import type { RootKubernetesSpec } from "$lib/resources/mod.ts";
import { APPLY_MUTEX } from "../manifests/apply.ts";

/** The ConfigMap with the revision of the last restore. A cluster that had none lacks it. */
export const RESTORE_NOTICE = { namespace: "kube-system", name: "talos-restore" } as const;

/** The fields of a Secret that the cleanup reads. */
interface Secret {
  readonly metadata: {
    readonly name: string;
    readonly namespace: string;
    readonly managedFields?: readonly { readonly manager?: string }[];
  };
  readonly data?: Readonly<Record<string, string>>;
}

interface SigningRequest {
  readonly metadata: { readonly name: string };
  readonly spec: { readonly username?: string };
}

/** The present configuration, as far as it decides which credentials are valid. */
export interface PresentCredentials {
  /** The objects of all manifests. */
  readonly objects: readonly KubeObject[];
  readonly root: Pick<RootKubernetesSpec, "serviceAccount">;
}

/**
 * Cleans up after a restore, unless another control plane has done so. Returns the objects that
 * announce the restore, which the caller applies after the manifests.
 */
export async function finishRestore(
  { etcd, kube, log }: {
    readonly etcd: EtcdClient;
    readonly kube: KubeClient;
    readonly log: (line: string) => void;
  },
  present: PresentCredentials,
  signal: AbortSignal,
): Promise<KubeObject[]> {
  const isDue = async () => (await readKey(etcd, CLEANUP_KEY, { signal })).value !== undefined;
  if (await isDue()) {
    await withMutex(etcd, { name: APPLY_MUTEX, signal }, async (held) => {
      if (!await isDue()) return;
      const call = { signal: held };
      await deleteReplacedTokens(kube, present.objects, call);
      await clearAccountTokens(kube, keyFingerprints(present.root.serviceAccount.key), log, held);
      // API servers only add CAs to this ConfigMap, and create it again if it is missing.
      const acceptedCas = { namespace: "kube-system", name: "extension-apiserver-authentication" };
      await kube.delete(TYPES.configMaps, acceptedCas, call);
      await deleteKey(etcd, CLEANUP_KEY, call);
    });
  }
  const { restoreRevision } = await readHistory(etcd, { signal });
  return restoreRevision > 0 ? restoreNotice(restoreRevision) : [];
}

/**
 * Deletes the bootstrap tokens that came from a manifest and are in none now, and the requests for
 * certificates that were made with them. Tokens that users have created stay.
 */
async function deleteReplacedTokens(
  kube: KubeClient,
  objects: readonly KubeObject[],
  call: KubeCall,
): Promise<void> {
  const wanted = objects.filter(({ kind }) => kind === "Secret").map(({ metadata }) =>
    metadata.name
  );
  const users: string[] = [];
  // Kubernetes accepts no token of another namespace, where a tenant can create such a Secret.
  const select = { namespace: "kube-system", fieldSelector: "type=bootstrap.kubernetes.io/token" };
  for await (const { metadata } of eachObject<Secret>(kube, TYPES.secrets, select, call)) {
    const { namespace, name, managedFields = [] } = metadata;
    const isFromManifest = managedFields.some(({ manager }) => manager === FIELD_MANAGER);
    if (!isFromManifest || wanted.includes(name)) continue;
    await kube.delete(TYPES.secrets, { namespace, name }, call);
    users.push(name.replace("bootstrap-token-", "system:bootstrap:"));
  }
  if (users.length === 0) return;
  const requests = eachObject<SigningRequest>(kube, TYPES.signingRequests, {}, call);
  for await (const { metadata: { name }, spec: { username = "" } } of requests) {
    if (users.includes(username)) await kube.delete(TYPES.signingRequests, { name }, call);
  }
}

/**
 * Removes the tokens that a replaced key has signed from the Secrets of service accounts. They no
 * longer work, and kube-controller-manager signs a new one only if there is none. A Secret that
 * cannot be changed is logged, and keeps its token.
 */
async function clearAccountTokens(
  kube: KubeClient,
  acceptedKeys: readonly string[],
  log: (line: string) => void,
  signal: AbortSignal,
): Promise<void> {
  const select = { fieldSelector: "type=kubernetes.io/service-account-token" };
  const secrets = eachObject<Secret>(kube, TYPES.secrets, select, { signal });
  for await (const { metadata: { namespace, name }, data } of secrets) {
    const signer = tokenSigner(Buffer.from(data?.["token"] ?? "", "base64").toString());
    if (!signer || acceptedKeys.includes(signer)) continue;
    const clear = () =>
      kube.patch(TYPES.secrets, { namespace, name }, { data: { token: null } }, { signal });
    try {
      await retry(clear, { isRetriable: isServerError, times: 3, pauseMs: 1_000, signal });
    } catch (error) {
      if (!(error instanceof KubeError)) throw error;
      if (hasReason(error, "NotFound")) continue;
      const secret = `Secret ${namespace}/${name}`;
      log(
        `${secret} still contains a token that no longer works; recreate the Secret: ` +
          `${error.message}`,
      );
    }
  }
}

/** Whether the API server may accept the same request a moment later. */
function isServerError(error: unknown): boolean {
  return error instanceof KubeError && (error.status >= 500 || error.status === 429);
}

/** Returns the ConfigMap, after the objects that let kubelets read it. */
function restoreNotice(revision: number): KubeObject[] {
  const apiGroup = "rbac.authorization.k8s.io";
  const metadata = RESTORE_NOTICE;
  const { name } = RESTORE_NOTICE;
  return [{
    apiVersion: `${apiGroup}/v1`,
    kind: "Role",
    metadata,
    rules: [{ apiGroups: [""], resources: ["configmaps"], resourceNames: [name], verbs: ["get"] }],
  }, {
    apiVersion: `${apiGroup}/v1`,
    kind: "RoleBinding",
    metadata,
    subjects: [{ apiGroup, kind: "Group", name: "system:nodes" }],
    roleRef: { apiGroup, kind: "Role", name },
  }, {
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata,
    data: { revision: String(revision) },
  }];
}
