/** The CAs of a cluster and its key for service accounts, as a configuration lists them. */
import { keyFingerprints } from "$lib/pki/mod.ts";
import type { MachineConfig } from "./schema/document.ts";

/** The name of a CA, or of the key that signs the tokens of service accounts. */
export type KeyName = "machine" | "cluster" | "etcd" | "aggregator" | "serviceAccount";

/** Where a configuration has a key. */
export interface KeyField {
  readonly path: string;
  /** Where further keys are listed that do not sign, but are accepted. */
  readonly acceptedIn: string;
  /** Returns the PEM texts. The first block is the one that signs. */
  readonly texts: (config: MachineConfig) => readonly (string | undefined)[];
}

/** All keys that sign something for the whole cluster. */
export const KEY_FIELDS: Readonly<Record<KeyName, KeyField>> = {
  machine: {
    path: "machine.ca",
    acceptedIn: "machine.acceptedCAs",
    texts: ({ machine: { ca, acceptedCAs = [] } }) => [ca, ...acceptedCAs].map((one) => one?.crt),
  },
  cluster: {
    path: "cluster.ca",
    acceptedIn: "cluster.acceptedCAs",
    texts: ({ cluster: { ca, acceptedCAs = [] } }) => [ca, ...acceptedCAs].map((one) => one?.crt),
  },
  etcd: {
    path: "cluster.etcd.ca",
    acceptedIn: "cluster.etcd.ca.crt, after the new certificate",
    texts: ({ cluster }) => [cluster.etcd?.ca.crt],
  },
  aggregator: {
    path: "cluster.aggregatorCA",
    acceptedIn: "cluster.aggregatorCA.crt, after the new certificate",
    texts: ({ cluster }) => [cluster.aggregatorCA?.crt],
  },
  serviceAccount: {
    path: "cluster.serviceAccount",
    acceptedIn: "cluster.serviceAccount.key, as a public key after the new private key",
    texts: ({ cluster }) => [cluster.serviceAccount?.key],
  },
};

/**
 * Returns the fingerprints of the public keys that a configuration accepts, first the one that
 * signs. Omits texts that cannot be read.
 */
export function acceptedKeys(config: MachineConfig, name: KeyName): string[] {
  const found = KEY_FIELDS[name].texts(config).flatMap((text = "") => {
    try {
      return keyFingerprints(text);
    } catch {
      return [];
    }
  });
  return [...new Set(found)];
}
