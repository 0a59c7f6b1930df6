/** Finds the API server from a pod. */
import { hostAndPort } from "$lib/codec/ip.ts";
import type { SecureTarget } from "$lib/http/mod.ts";

/** Functions for finding the API server from a pod. `Deno` implements them. */
export interface PodFiles {
  readTextFile(path: string): Promise<string>;
  readonly env: { get(name: string): string | undefined };
}

const ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount";

/**
 * Returns the URL, CA and token for the API server of the cluster in which this pod runs, from the
 * pod's service account.
 * @throws {Error} outside of a pod
 */
export async function inCluster({ readTextFile, env }: PodFiles): Promise<SecureTarget> {
  const host = env.get("KUBERNETES_SERVICE_HOST");
  const port = env.get("KUBERNETES_SERVICE_PORT");
  if (!host || !port) {
    throw new Error(
      "Cannot find the API server: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set; run this program in a pod",
    );
  }
  return {
    url: `https://${hostAndPort(host, port)}`,
    ca: await readTextFile(`${ACCOUNT}/ca.crt`),
    token: async () => (await readTextFile(`${ACCOUNT}/token`)).trim(),
  };
}
