import { flag } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { goesInTurn, PARALLEL, SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { followNodes, type WaitLimit, watchNodes } from "../nodes/watch.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, readPace, refuseRolloutFlags, RESULT_OUTPUT } from "../rollout/flags.ts";
import { command, type Session } from "../session.ts";

export const rollbackCommand = command({
  description: `Return nodes to their previous release

Each node reboots into the other release on its disk, so a second rollback undoes the first.
Multiple nodes are rolled back one at a time, in the order given in --nodes.`,
  flags: {
    force: flag.boolean("ignore PodDisruptionBudgets"),
    wait: flag.boolean("wait until the node is running the other release", { fallback: true }),
    timeout: flag.duration("timeout for --wait", { fallback: 30 * 60_000 }),
    ...PACE_FLAGS,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    output: RESULT_OUTPUT,
    parallel: PARALLEL,
  },
  async run(flags, session: Session) {
    const { force, wait, timeout: timeoutMs, parallel, skipWorkloadCheck } = flags;
    const client = await session.undoingClient();
    if (!goesInTurn(client, parallel, { wait })) {
      refuseRolloutFlags(session, [...Object.keys(PACE_FLAGS), "output"]);
      if (wait) return await rollBackAndWait(session, client, force, { timeoutMs });
      return await startRollback(session, client, force);
    }
    session.out.encode = await encoding(flags.output);
    const { changeInTurn } = await import("../in_turn.ts");
    await changeInTurn(session, client, {
      ...await readPace(flags),
      action: "rollback",
      effect: { kind: "drain", stopsEtcd: true },
      neverUndoes: true,
      resumeAdvice: "to continue, select only the nodes that have not been rolled back yet, " +
        "because a second rollback undoes the first",
      skipWorkloadCheck,
      timeoutMs,
      change: (node, limit) => rollBackAndWait(session, node, force, limit),
    });
  },
});

async function startRollback({ out }: Session, client: Client, force: boolean): Promise<void> {
  const answers = await client.unaryEach(MachineService.method.rollback, { force });
  out.result(answers, "the rollback has started");
}

async function rollBackAndWait(
  session: Session,
  client: Client,
  force: boolean,
  limit: WaitLimit,
): Promise<void> {
  const { followRollback, readRollbackState } = await import("../nodes/stop_wait.ts");
  const nodes = await watchNodes(client, readRollbackState);
  await startRollback(session, client, force);
  await followNodes(
    { session, client, action: "rollback", limit },
    nodes,
    ({ before, look }, options) => followRollback(before, look, options),
  );
}
