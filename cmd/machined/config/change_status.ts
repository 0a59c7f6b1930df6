/** Publishes the pending configurations, the last changes, and a rollback as a problem. */
import type { Clock } from "$lib/clock/mod.ts";
import { type Controller, exclusive, shared, type StateReader } from "$lib/cosi/mod.ts";
import {
  CONFIG_ON_REBOOT,
  CONFIG_ROLLBACK,
  ConfigChange,
  NODE_UPGRADE,
  PendingConfig,
  ProblemResource,
  putProblems,
  UpgradeStatus,
} from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import type { PendingConfigs } from "./state.ts";

/** How long a rollback is a problem if no change follows. The node itself works again. */
const REPORTED_MS = 60 * 60_000;

/** Returns the controller for `PendingConfig`, `ConfigChange` and `config.rolledBack`. */
export function changeStatusController(
  pending: Latest<PendingConfigs>,
  clock: Pick<Clock, "monotonic">,
): Controller {
  let rolledBackMs: number | undefined;
  return {
    name: "config.ChangeStatusController",
    inputs: [],
    outputs: [shared(PendingConfig), exclusive(ConfigChange), shared(ProblemResource)],
    async run(rt) {
      rt.wakeOn(pending);
      for await (const pass of rt.passes()) {
        const { onReboot, trial, changes = [], rolledBack, watchingChange } = pending.value ?? {};
        const rollback = trial?.isLasting ? undefined : trial?.rollback;
        const texts = { [CONFIG_ON_REBOOT]: onReboot, [CONFIG_ROLLBACK]: rollback };
        for (const [id, text] of Object.entries(texts)) {
          if (text !== undefined) await pass.put(PendingConfig, id, { text });
        }
        for (const change of changes) {
          const watchesPods = change.state === "trial" && change.number === watchingChange;
          const spec = watchesPods ? { ...change, watchesPods } : change;
          await pass.put(ConfigChange, `${change.number}`, spec);
        }
        if (rolledBack === undefined) {
          rolledBackMs = undefined;
          continue;
        }
        const leftMs = (rolledBackMs ??= clock.monotonic()) + REPORTED_MS - clock.monotonic();
        if (leftMs <= 0) continue;
        const problem = { code: "config.rolledBack", subject: "", detail: rolledBack } as const;
        await putProblems(pass, [problem], clock);
        pass.requeueAfter(leftMs);
      }
    },
  };
}

/** Returns what is on trial: `release`, `configuration`, or an empty string. */
export async function currentTrial(state: Pick<StateReader, "resource" | "list">): Promise<string> {
  if ((await state.resource(UpgradeStatus, NODE_UPGRADE))?.spec.state === "trial") return "release";
  const changes = await state.list(ConfigChange);
  return changes.some(({ spec }) => spec.state === "trial") ? "configuration" : "";
}
