/** Finds the user's kubectl context for the selected cluster, for the commands that we print. */
import { delimiter, resolve } from "node:path";
import { accessOf, contextWithCa } from "$lib/kube/kubeconfig.ts";
import { makeClient } from "../client/client.ts";
import { UNKNOWN_KUBECTL_FLAGS } from "../output/commands.ts";
import type { Session } from "../session.ts";
import { defaultKubeconfigPath, fetchKubeconfig } from "./kubeconfig.ts";

/** The cluster may be down, and the lookup must not hold up the message that explains it. */
const LOOKUP_MS = 3_000;

/**
 * Looks up the context once, by the cluster's Kubernetes CA. Names cannot be trusted, because two
 * clusters can have the same one. If it finds none, printed commands get a placeholder.
 *
 * @param ca the CA in PEM format, if the caller has it. Otherwise a control plane is asked.
 */
export async function findKubectlContext(session: Session, ca?: string): Promise<void> {
  // This only improves a message, so a failure must not fail the command.
  session.selection.kubectlFlags ??= await lookUp(session, ca).catch(() => UNKNOWN_KUBECTL_FLAGS);
}

async function lookUp(session: Session, knownCa?: string): Promise<readonly string[]> {
  const { KUBECONFIG } = session.host.env;
  const paths = KUBECONFIG ? KUBECONFIG.split(delimiter) : [defaultKubeconfigPath(session.host)];
  let ca = knownCa;
  for (const path of paths) {
    const text = await Deno.readTextFile(path).catch(() => "");
    if (text === "") continue;
    ca ??= await kubernetesCa(session);
    const context = contextWithCa(text, ca);
    if (context === undefined) continue;
    // The variable may have been set for this command only.
    return [...KUBECONFIG ? ["--kubeconfig", resolve(path)] : [], "--context", context];
  }
  return UNKNOWN_KUBECTL_FLAGS;
}

async function kubernetesCa(session: Session): Promise<string> {
  if (!session.selection.hasTarget) throw new Error("the command has no credentials");
  const folder = await session.folder();
  if (folder) return folder.kubernetesCa;
  const target = { ...await session.resolvedTarget(), nodes: [] };
  const signal = AbortSignal.any([session.signal, AbortSignal.timeout(LOOKUP_MS)]);
  using client = makeClient(target, { dialMs: LOOKUP_MS, signal, env: session.host.env });
  return accessOf(await fetchKubeconfig(client, LOOKUP_MS)).ca;
}
