import { flag } from "$lib/cli/mod.ts";
import { SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import { RESULT_OUTPUT } from "../rollout/flags.ts";
import { findMembers, openRollout } from "../in_turn.ts";
import { printResult, refusedRun, type RunResult } from "../rollout/result.ts";
import {
  finishTakeover,
  takeoverEffects,
  takeoverStep,
  takeoverSummary,
} from "../rollout/takeover.ts";
import { command, type Session } from "../session.ts";

const NOTHING_TO_DO: RunResult = {
  end: "done",
  summary: "nothing to do; no add-ons are managed by Talos",
  cause: "",
  steps: [],
  commands: [],
};

function refusal(obstacle: string): RunResult {
  return refusedRun(
    `Cannot take over the add-ons: ${obstacle}; run this command again once ` +
      '"talosctl etcd members" lists only control plane nodes that run this OS',
  );
}

export const takeoverCommand = command({
  description: `Take over managing flannel, kube-proxy and CoreDNS from Talos

Run this after the last Talos control plane node has left etcd, or after restoring a Talos snapshot.
If you use a cluster folder, 'talosctl sync' does this for you.

Edits that you made with kubectl are kept. If the cluster stops working, the original objects are
restored. If the command is interrupted, run it again.`,
  flags: {
    dryRun: flag.boolean("show what would be taken over without changing anything"),
    output: RESULT_OUTPUT,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    timeout: flag.duration("timeout for the new pods to become ready", { fallback: 30 * 60_000 }),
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
      out.note("The takeover has these effects:");
      for (const line of takeoverEffects(status)) out.note(`  - ${line}`);
      const summary = "nothing was changed; without --dry-run, this would " +
        takeoverSummary(status);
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
      return "the add-ons are now managed by the machine configuration, " +
        "and the health checks passed";
    });
    await finishTakeover(rollout, result);
    printResult(out, result);
  },
});
