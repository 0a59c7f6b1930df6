/**
 * Keeps public CAs away from the clients of etcd, Kubernetes and the kubelet.
 *
 * The runtime adds its default CAs to those of each HTTP client, and public CAs also sign for IP
 * addresses. Our programs therefore run without default CAs, and a client for a server outside of
 * the cluster names the public ones itself.
 */
import * as tls from "node:tls";

/** Selects the default CAs. The runtime reads it once, when it first needs them. */
const STORE_VARIABLE = "DENO_TLS_CA_STORE";

/**
 * Leaves this process without default CAs, also if its environment changes later. It has no effect
 * after the first use of `fetch` or of TLS, so a program calls it first.
 */
export function removeDefaultCas(): void {
  const given = Deno.env.get(STORE_VARIABLE);
  Deno.env.set(STORE_VARIABLE, "");
  Deno.createHttpClient({}).close();
  if (given === undefined) Deno.env.delete(STORE_VARIABLE);
  else Deno.env.set(STORE_VARIABLE, given);
}

/**
 * Returns the public CAs of the runtime in PEM, and those of the operating system if `env` asks the
 * runtime for them. It needs the permission `sys`.
 */
export function publicCas(env: Readonly<Record<string, string | undefined>> = {}): string[] {
  const usesSystem = env[STORE_VARIABLE]?.includes("system");
  return [...tls.rootCertificates, ...usesSystem ? tls.getCACertificates("system") : []];
}

/** Like `fetch`, for a server outside of the cluster. */
export async function fetchPublic(
  url: Request | URL | string,
  init?: RequestInit,
): Promise<Response> {
  // The body of the response stays readable after the client is closed.
  using client = Deno.createHttpClient({ caCerts: publicCas() });
  return await fetch(url, { ...init, client });
}
