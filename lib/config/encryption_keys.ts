/** Lists the keys that encrypt Secrets in etcd. */
import type { ClusterSection } from "./schema/document.ts";

/** The providers, with the order and the key names that Talos uses unless a document sets them. */
export const DEFAULT_ENCRYPTION_KEYS = [
  { provider: "secretbox", name: "key2" },
  { provider: "aescbc", name: "key1" },
] as const;

interface SecretsKey {
  readonly provider: string;
  /** etcd stores the name with each Secret, so it must never change. */
  readonly name: string;
  /** Empty if the configuration lacks the secret. */
  readonly secret: string;
}

export type EncryptionSettings = Pick<
  ClusterSection,
  "aescbcEncryptionSecret" | "secretboxEncryptionSecret" | "encryptionKeys"
>;

/** Returns all keys. The first one encrypts, and the others only decrypt. */
export function encryptionKeys(cluster: EncryptionSettings): SecretsKey[] {
  const secretOf = (provider: string) =>
    provider === "aescbc"
      ? cluster.aescbcEncryptionSecret
      : cluster.secretboxEncryptionSecret ?? "";
  const listed = (cluster.encryptionKeys ?? [])
    .map(({ provider, name, secret }) => ({
      provider,
      name,
      secret: secret || secretOf(provider),
    }));
  const unlisted = DEFAULT_ENCRYPTION_KEYS
    .map((key) => ({ ...key, secret: secretOf(key.provider) }))
    .filter(({ provider, secret }) =>
      secret && !listed.some((one) => one.provider === provider && one.secret === secret)
    );
  return [...listed, ...unlisted];
}
