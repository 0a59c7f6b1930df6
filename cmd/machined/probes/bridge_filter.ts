/** Checks that packets which cross flannel's bridge pass through kube-proxy's rules. */
import { sysctlPath } from "$ffi/kernel.ts";
import { exists, readIfPresent } from "$lib/files/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import type { ProbeContext, ProbeProblem } from "./context.ts";
import { runsProxy } from "./proxy.ts";

/** The packet filter for the IP family of each flannel tunnel. */
const FILTERS = { "flannel.1": "iptables", "flannel-v6.1": "ip6tables" } as const;

/**
 * Reports the sysctls without which a reply from a Service's pod on the same node isn't translated
 * back. Calling a Service would show that only if one of its pods happened to run on this node.
 */
export async function bypassedFilters(context: ProbeContext): Promise<ProbeProblem[]> {
  const isOff = async (path: string) => await readIfPresent(path) === "0\n";
  const problems: ProbeProblem[] = [];
  for (const [tunnel, filter] of Object.entries(FILTERS)) {
    const sysctl = `net.bridge.bridge-nf-call-${filter}`;
    // The filter can also be turned on for a single bridge.
    const isBypassed = await isOff(sysctlPath(sysctl)) &&
      await isOff(`/sys/class/net/cni0/bridge/nf_call_${filter}`);
    if (isBypassed && await exists(`/sys/class/net/${tunnel}`) && await runsProxy(context)) {
      problems.push({ ...describe(context, sysctl), certainty: "final" });
    }
  }
  return problems;
}

function describe({ config }: ProbeContext, sysctl: string): Problem {
  const { sysctls = {} } = config.machine;
  const isConfigured = Number(sysctls[sysctl] ?? sysctls[sysctl.replaceAll(".", "/")]) === 0;
  return {
    code: "pods.noService",
    subject: sysctl,
    detail: `${isConfigured ? "the configuration" : "a process"} has turned off ${sysctl}, so ` +
      "pods cannot reach Service endpoints on the same node",
    remedy: isConfigured
      ? advice("sysctl.remove", { sysctl })
      : advice("podNetwork.restoreBridgeFilter"),
  };
}
