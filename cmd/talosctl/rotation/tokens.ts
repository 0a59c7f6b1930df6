/** The parts of a rotation that replace tokens, and what Kubernetes remembers of previous keys. */
import { Buffer } from "node:buffer";
import { systemClock } from "$lib/clock/mod.ts";
import { applyPatch, isControlPlane, type SecretsBundle } from "$lib/config/mod.ts";
import { eachObject, type KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import { keyFingerprints, tokenSigner } from "$lib/pki/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { configOf, type RotationDeps } from "./ca.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";

/** Dependencies of these parts. */
export interface TokenDeps extends Pick<RotationDeps, "configs" | "change" | "status" | "step"> {
  readonly restartKubelet: (node: string) => Promise<void>;
  /** Calls Kubernetes with the credentials that it accepts now. */
  readonly withKube: <T>(work: (kube: KubeClient) => Promise<T>) => Promise<T>;
}

const SECRETS = { apiVersion: "v1", plural: "secrets", namespaced: true };
const CONFIG_MAPS = { apiVersion: "v1", plural: "configmaps", namespaced: true };

/** The parts of a Kubernetes object that a rotation reads. */
interface Stored {
  readonly metadata: { name: string; namespace: string; uid: string; creationTimestamp: string };
  readonly data?: Readonly<Record<string, string>>;
  readonly immutable?: boolean;
}

/** How long one Secret or pod may keep a rotation waiting for its new token. */
const RENEWAL_MS = 2 * 60_000;

/** Returns when the oldest pod was created, or `now` if there is none. */
export async function oldestPod(kube: KubeClient, now: Date): Promise<Date> {
  let oldestMs = now.getTime();
  const fields = { metadata: { creationTimestamp: true } } as const;
  for await (const { metadata } of eachObject<Stored>(kube, TYPES.pods, {}, { fields })) {
    oldestMs = Math.min(oldestMs, Date.parse(metadata.creationTimestamp));
  }
  return new Date(oldestMs);
}

/** Returns `namespace/name` for the UID of each pod. */
async function podNames(kube: KubeClient): Promise<Map<string, string>> {
  const names = new Map<string, string>();
  const fields = { metadata: { name: true, namespace: true, uid: true } } as const;
  for await (const { metadata } of eachObject<Stored>(kube, TYPES.pods, {}, { fields })) {
    names.set(metadata.uid, `${metadata.namespace}/${metadata.name}`);
  }
  return names;
}

/**
 * Gives all pods tokens of the new key for service accounts. A kubelet would renew them within an
 * hour, and does so at once when it starts.
 *
 * @param former the fingerprints of the keys that are about to be removed
 * @param options.reloadMs how long the programs in pods get to read their new tokens
 */
export async function renewPodTokens(
  { configs, status, restartKubelet, withKube }: TokenDeps,
  former: readonly string[],
  options: WaitOptions & { readonly reloadMs: number },
): Promise<void> {
  const { say, signal, reloadMs, clock = systemClock } = options;
  const hasSecrets = await renewSecretTokens(withKube, former, options);
  const names = await withKube(podNames).catch(() => undefined);
  for (const { node } of await configs()) {
    const sayOfNode = (line: string) => say(`${node}: ${line}`);
    let restartedMs: number | undefined;
    await waitUntil(`the pods on ${node} to get new tokens`, async () => {
      const { podTokens = {} } = await status(node, "serviceAccount");
      const pod = former.map((key) => podTokens[key]).find((uid) => uid !== undefined);
      if (restartedMs === undefined && (pod !== undefined || hasSecrets)) {
        sayOfNode("restarting the kubelet to renew its pods' tokens");
        await restartKubelet(node);
        restartedMs = clock.monotonic();
      }
      if (pod === undefined) return undefined;
      // A tenant can keep any token in a volume of its pod.
      const hasRenewedOthers = Object.keys(podTokens).some((key) => !former.includes(key));
      const isOverdue = clock.monotonic() - (restartedMs ?? Infinity) >= RENEWAL_MS;
      const name = names?.get(pod) ?? `with UID ${pod}`;
      if (!hasRenewedOthers || !isOverdue) return `waiting for pod ${name} to get a new token`;
      sayOfNode(`warning: pod ${name} still has an old token, which will stop working`);
      return undefined;
    }, { ...options, say: sayOfNode });
  }
  say(`waiting ${formatDuration(reloadMs)} for the pods to reload their tokens`);
  await clock.sleep(reloadMs, signal);
  signal.throwIfAborted();
}

/**
 * Removes the tokens of the `former` keys from the Secrets of service accounts, and waits until
 * kube-controller-manager has signed new ones. It names and leaves out each Secret for which that
 * fails. Returns whether any Secret has needed a new token.
 */
export async function renewSecretTokens(
  withKube: TokenDeps["withKube"],
  former: readonly string[],
  options: WaitOptions,
): Promise<boolean> {
  const { say, clock = systemClock } = options;
  const skipped = new Set<string>();
  const skip = (secret: string, reason: string) => {
    skipped.add(secret);
    say(`warning: Secret ${secret} did not get a new token and must be recreated: ${reason}`);
  };
  let clearedMs: number | undefined;
  await waitUntil("Secrets to get new tokens", async () => {
    const waiting = await withKube((kube) => clearSecretTokens(kube, former, skipped, skip));
    if (waiting.length === 0) return undefined;
    clearedMs ??= clock.monotonic();
    if (clock.monotonic() - clearedMs < RENEWAL_MS) {
      return `waiting for Secret ${waiting[0]} to get a new token`;
    }
    for (const secret of waiting) {
      skip(secret, `no token was issued within ${formatDuration(RENEWAL_MS)}`);
    }
    return undefined;
  }, options);
  return clearedMs !== undefined;
}

/** Removes the tokens of the `former` keys. Returns the names of the Secrets that have none now. */
async function clearSecretTokens(
  kube: KubeClient,
  former: readonly string[],
  skipped: ReadonlySet<string>,
  skip: (secret: string, reason: string) => void,
): Promise<string[]> {
  const fieldSelector = "type=kubernetes.io/service-account-token";
  const empty: string[] = [];
  for await (const secret of eachObject<Stored>(kube, SECRETS, { fieldSelector })) {
    const { metadata: { namespace, name }, data, immutable } = secret;
    const id = `${namespace}/${name}`;
    const token = Buffer.from(data?.["token"] ?? "", "base64").toString();
    if (skipped.has(id) || token && !former.includes(tokenSigner(token) ?? "")) continue;
    if (immutable) {
      skip(id, "it is immutable");
      continue;
    }
    try {
      if (token) await kube.patch(SECRETS, { namespace, name }, { data: { token: null } });
    } catch (error) {
      // The next round tries again.
      if (!(error instanceof KubeError)) throw error;
    }
    empty.push(id);
  }
  return empty;
}

/**
 * Makes extensions of the API server, such as metrics-server, refuse the previous CAs. They read
 * the CAs from a ConfigMap, to which API servers only add. They create it again if it is missing.
 */
export async function forgetFormerCas(
  { withKube }: Pick<TokenDeps, "withKube">,
  { kubernetesCa, aggregatorCa }: SecretsBundle,
  options: WaitOptions,
): Promise<void> {
  const place = { namespace: "kube-system", name: "extension-apiserver-authentication" };
  const present = keyFingerprints(kubernetesCa.crt + (aggregatorCa?.crt ?? ""));
  await waitUntil(
    `the previous CAs to be removed from ${place.name}`,
    () =>
      withKube(async (kube) => {
        const { data = {} } = await kube.find<Stored>(CONFIG_MAPS, place, { isWhole: true }) ?? {};
        const keys = keyFingerprints(Object.values(data).join("\n"));
        if (keys.some((key) => !present.includes(key))) await kube.delete(CONFIG_MAPS, place);
        return undefined;
      }),
    options,
  );
}

/** New tokens, by the section of the configuration that has them. */
export type NewTokens = Readonly<Partial<Record<"machine" | "cluster", string>>>;

/**
 * Replaces `machine.token` and `cluster.token`, on control planes first: a worker refuses a token
 * that they do not accept. Returns whether there was anything to do.
 */
export async function replaceTokens(
  { configs, change, withKube, step }: TokenDeps,
  tokens: NewTokens,
  options: WaitOptions & { readonly dryRun: boolean },
): Promise<boolean> {
  const { say, dryRun } = options;
  const wanted = Object.entries(tokens) as [keyof NewTokens, string][];
  const nodes = (await configs()).map(({ node, text }) => ({ node, config: configOf(node, text) }))
    .filter(({ config }) => wanted.some(([section, token]) => config[section].token !== token))
    .toSorted((a, b) => Number(isControlPlane(b.config)) - Number(isControlPlane(a.config)));
  const patch = wanted.map(([section, value]) =>
    ({ op: "add", path: `/${section}/token`, value }) as const
  );
  const idOf = (token = "") => token.split(".")[0];
  for (const { node, config } of nodes) {
    say(`${node}: ${dryRun ? "would rotate" : "rotating"} the tokens`);
    if (dryRun) continue;
    const id = idOf(config.cluster.token);
    const place = { namespace: "kube-system", name: `bootstrap-token-${id}` };
    const isRevoked = tokens.cluster && isControlPlane(config) && id !== idOf(tokens.cluster);
    const run = () =>
      waitUntil(`the new tokens on ${node}`, async () => {
        // First, because a command that is started again finds the name only in the configuration.
        if (isRevoked) await withKube((kube) => kube.delete(SECRETS, place));
        await change(node, (text) => applyPatch(text, patch));
        // The control plane creates the Secret as long as it has the token.
        if (isRevoked) await withKube((kube) => kube.delete(SECRETS, place));
        return undefined;
      }, { ...options, say: (line) => say(`${node}: ${line}`) });
    await (step?.(node, run) ?? run());
  }
  say(nodes.length > 0 ? "done" : "nothing to do: all nodes already have these tokens");
  return nodes.length > 0;
}
