import { flag } from "$lib/cli/mod.ts";
import { SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { RESULT_OUTPUT } from "../rollout/flags.ts";
import { findMembers, openRollout } from "../rollout/in_turn.ts";
import { printResult, refusedRun, type RunResult } from "../rollout/result.ts";
import {
  finishTakeover,
  TAKEOVER_EFFECTS,
  takeoverStep,
  takeoverSummary,
} from "../rollout/takeover.ts";
import { command, type Session } from "../session.ts";

const NOTHING_TO_DO: RunResult = {
  end: "done",
  summary: "nothing to do, no add-on belongs to Talos",
  cause: "",
  steps: [],
  commands: [],
};

function refusal(obstacle: string): RunResult {
  return refusedRun(
    `Cannot take over the add-ons: ${obstacle}; run this command again when every member in ` +
      '"talosctl etcd members" is one of our control planes',
  );
}

export const takeoverCommand = command({
  description: `Take over flannel, kube-proxy and CoreDNS from Talos

Run this after the last Talos control plane has left etcd, or after restoring a Talos snapshot.
It keeps the edits that you made with kubectl, and puts Talos' objects back if the cluster stops
working. After an interruption, run it again. With a cluster folder, "talosctl sync" does the same.`,
  flags: {
    dryRun: flag.boolean("print what would be taken over, and change nothing"),
    output: RESULT_OUTPUT,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    timeout: flag.duration("how long to wait for the new pods", { fallback: 30 * 60_000 }),
  },
  async run({ dryRun, output, skipWorkloadCheck, timeout }, session: Session) {
    const { out } = session;
    out.encode = await encoding(output);
    const client = (await session.client()).withoutNodes();
    const members = await findMembers(() => client, []);
    const status = await new ClusterCalls(() => members).talosAddons();
    if (status.names.length === 0) return printResult(out, NOTHING_TO_DO);
    if (status.obstacle !== "") return printResult(out, refusal(status.obstacle));
    if (dryRun) {
      for (const line of TAKEOVER_EFFECTS) out.note(`The takeover ${line}.`);
      const summary = `nothing was changed; a real run would ${takeoverSummary(status)}`;
      return printResult(out, { ...NOTHING_TO_DO, summary });
    }
    const options = { timeoutMs: timeout, skipWorkloadCheck };
    await using rollout = await openRollout(session, () => client, [], options);
    // Another run may have done the work while this one waited for the lock.
    const pending = await rollout.cluster.talosAddons();
    if (pending.names.length === 0) return printResult(out, NOTHING_TO_DO);
    const step = takeoverStep(rollout, pending);
    const intent = { steps: [step], edits: new Map(), isBroad: true };
    const result = await rollout.run(intent, async () => {
      await rollout.step(step);
      return "the add-ons follow the configuration, and all that worked before works";
    });
    await finishTakeover(rollout, result);
    printResult(out, result);
  },
});
