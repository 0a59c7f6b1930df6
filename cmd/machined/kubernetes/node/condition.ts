/**
 * Shows the most important serious problem of this machine as a condition of its Node, as
 * node-problem-detector does. People see it in `kubectl describe node`, and monitors can alert.
 */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { type KubeNode, TYPES } from "$lib/kube/mod.ts";
import { rootCauses } from "$lib/problems/mod.ts";
import { type CurrentProblem, currentProblems, ProblemResource } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { OwnKube } from "./node.ts";

/** The type of the condition. Its reason is the code of the problem. */
export const PROBLEM_CONDITION = "TalosProblem";

const NO_PROBLEM = "";
const CALL_MS = 10_000;
const RETRY_MS = 15_000;

/** Returns the first root cause for which `talosctl why` exits with 2. */
export function seriousProblem(problems: readonly CurrentProblem[]): CurrentProblem | undefined {
  return rootCauses(problems).find(({ root, consequences, isConfirmed }) => {
    const isMinor = [root, ...consequences].every(({ type }) => type.isMinor);
    return isConfirmed && !isMinor;
  })?.root;
}

/**
 * Keeps the condition up to date. It never reads the Node, but is notified when another controller
 * has read it. So it makes no request and sets no timer while nothing changes.
 */
export class NodeCondition {
  /** The code that the Node shows. Undefined until the Node has been read. */
  readonly #shownCode = new Latest<string>();

  constructor(
    readonly ownKube: () => Promise<OwnKube>,
    readonly clock: Pick<Clock, "monotonic" | "now"> = systemClock,
  ) {}

  /** Notes what the Node shows, such as a condition from before the last reboot. */
  observe({ status }: KubeNode): void {
    const condition = status?.conditions?.find(({ type }) => type === PROBLEM_CONDITION);
    const code = condition ? condition.reason || "unknown" : NO_PROBLEM;
    if (code !== this.#shownCode.value) this.#shownCode.set(code);
  }

  controller(): Controller {
    return {
      name: "k8s.NodeConditionController",
      inputs: [weak(ProblemResource)],
      outputs: [],
      run: async (rt) => {
        rt.wakeOn(this.#shownCode);
        const logReason = logChanges((line) => rt.log(line));
        for await (const pass of rt.passes()) {
          const problems = await currentProblems(pass, { clock: this.clock, unconfirmed: true });
          // No resource changes when the grace period of a problem ends.
          for (const { isConfirmed, type, ageMs } of problems) {
            if (!isConfirmed) pass.requeueAfter(Math.ceil(type.graceMs - ageMs));
          }
          const problem = seriousProblem(problems);
          const code = problem?.code ?? NO_PROBLEM;
          // Before the kubelet has joined, there is no Node to write to.
          if (this.#shownCode.value === undefined || code === this.#shownCode.value) continue;
          try {
            await this.#write(problem, rt.signal);
            this.#shownCode.set(code);
          } catch (error) {
            // An error would itself become a problem. Other checks report the API server.
            logReason(`waiting to update the Node's condition: ${messageOf(error)}`);
            pass.pollAfter(RETRY_MS);
          }
        }
      },
    };
  }

  async #write(problem: CurrentProblem | undefined, signal: AbortSignal): Promise<void> {
    const condition = problem
      ? describeProblem(problem, this.clock.now())
      : { type: PROBLEM_CONDITION, $patch: "delete" };
    using own = await this.ownKube();
    // A strategic patch merges the conditions by their type, so those of the kubelet stay.
    await own.kube.patch(
      TYPES.nodes,
      { name: own.node, subresource: "status" },
      { status: { conditions: [condition] } },
      { kind: "strategic", signal, timeoutMs: CALL_MS },
    );
  }
}

/** Leaves out the subject and the detail, because they can have the text of a pod or a server. */
function describeProblem({ code, type, sinceMs }: CurrentProblem, nowMs: number): object {
  return {
    type: PROBLEM_CONDITION,
    status: "True",
    reason: code,
    message: `${type.summary}. Run "talosctl why" for details.`,
    lastTransitionTime: new Date(sinceMs).toISOString(),
    lastHeartbeatTime: new Date(nowMs).toISOString(),
  };
}
