/**
 * Watches the rules of kube-network-policies in nftables. The program neither exits if the kernel
 * refuses them, nor removes them when it is stopped. Without the program, they drop each new
 * connection of the pods that a policy has selected. That is intended only during a restart.
 */
import type { Clock } from "$lib/clock/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { type ProblemCheck, Service } from "$lib/resources/mod.ts";
import type { ProcessLauncher } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { readySandboxes } from "../../containers/stop_pods.ts";
import { type ProgramSpec, runProgram } from "../../process/program.ts";
import { POLICIES_NAME, POLICIES_QUEUE } from "../manifests/network_policies.ts";

export interface PolicyRules {
  /** Whether this node has the pod. It also has one whose program keeps exiting. */
  hasPod(signal: AbortSignal): Promise<boolean>;
  /** Returns the kernel's list of the queues that programs read. Undefined without its module. */
  queues(): Promise<string | undefined>;
  /** Returns the table as nft(8) lists it, or undefined if there is none. */
  table(signal: AbortSignal): Promise<string | undefined>;
  removeTable(signal: AbortSignal): Promise<void>;
}

const CALLS_MS = 30_000;
const POLL_MS = { inUse: 4_000, unused: 60_000 } as const;
/** A rolling update leaves the node without the pod for a moment. */
const REPLACEMENT_MS = 10_000;

const OUR_QUEUE = new RegExp(`^\\s*${POLICIES_QUEUE}\\s`, "m");
const OUR_RULE = new RegExp(`\\bqueue (num|to) ${POLICIES_QUEUE}\\b`);

export function hostPolicyRules(
  programs: ProcessLauncher<ProgramSpec>,
  cri: Pick<Cri, "listPodSandbox">,
): PolicyRules {
  async function nft(verb: string, signal: AbortSignal): Promise<string> {
    const lines: string[] = [];
    const spec = { path: "/usr/sbin/nft", args: [verb, "table", "inet", POLICIES_NAME] };
    await runProgram(programs, spec, signal, (line) => lines.push(line));
    return lines.join("\n");
  }
  return {
    hasPod: async (signal) =>
      (await readySandboxes(cri, signal)).some(({ metadata, labels }) =>
        metadata?.namespace === "kube-system" && labels["k8s-app"] === POLICIES_NAME
      ),
    queues: () => readIfPresent("/proc/net/netfilter/nfnetlink_queue"),
    table: (signal) =>
      nft("list", signal).catch((error) => {
        if (messageOf(error).includes("No such file or directory")) return undefined;
        throw error;
      }),
    removeTable: async (signal) => void await nft("delete", signal),
  };
}

function withLimit(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([signal, AbortSignal.timeout(CALLS_MS)]);
}

/** Reports a node that has the pod, but not its rules. */
export function policyRulesCheck(rules: Pick<PolicyRules, "hasPod" | "table">): ProblemCheck {
  return {
    name: "k8s.PolicyRulesCheckController",
    inputs: [],
    periodMs: { failing: 20_000, healthy: 60_000 },
    async find(_pass, stopped) {
      const signal = withLimit(stopped);
      try {
        if (!await rules.hasPod(signal) || await rules.table(signal) !== undefined) return [];
      } catch {
        // Other checks report a containerd that does not answer.
        return [];
      }
      const detail = `${POLICIES_NAME} has no rules in nftables, so all connections are allowed`;
      return [{ code: "pods.policiesNotEnforced", subject: "", detail }];
    },
  };
}

/** Removes the rules when the pod has gone for good. Leaves those of a user's own installation. */
export function policyRulesController(
  rules: PolicyRules,
  clock: Pick<Clock, "monotonic">,
): Controller {
  async function examine(signal: AbortSignal): Promise<"inUse" | "abandoned" | "unused"> {
    const queues = await rules.queues();
    if (queues === undefined) return "unused";
    if (OUR_QUEUE.test(queues)) return "inUse";
    if (!OUR_RULE.test(await rules.table(signal) ?? "")) return "unused";
    return await rules.hasPod(signal) ? "inUse" : "abandoned";
  }
  return {
    name: "k8s.PolicyRulesController",
    inputs: [weak(Service, "kubelet")],
    outputs: [],
    async run(rt) {
      const logFault = logChanges((line) => rt.log(line));
      let abandonedAtMs: number | undefined;
      for await (const pass of rt.passes()) {
        // Only a running kubelet replaces a pod. During a shutdown, the policies hold to the end.
        if (!(await pass.find(Service, "kubelet"))?.healthy) {
          abandonedAtMs = undefined;
          continue;
        }
        const signal = withLimit(rt.signal);
        try {
          const state = await examine(signal);
          if (state === "unused") pass.pollAfter(POLL_MS.unused);
          else pass.requeueAfter(POLL_MS.inUse);
          abandonedAtMs = state === "abandoned" ? abandonedAtMs ?? clock.monotonic() : undefined;
          if (clock.monotonic() - (abandonedAtMs ?? Infinity) < REPLACEMENT_MS) continue;
          await rules.removeTable(signal);
          rt.log(`removed the ${POLICIES_NAME} rules because it no longer runs on this node`);
        } catch (error) {
          logFault(`Cannot check the ${POLICIES_NAME} rules: ${messageOf(error)}`);
          pass.pollAfter(POLL_MS.unused);
        }
      }
    },
  };
}
