import { flag, UsageError, type Values } from "$lib/cli/mod.ts";
import { imagePrefix } from "$lib/version/mod.ts";
import {
  MachineService,
  RebootRequest_Mode,
  RecoverRequest_Source,
} from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { ALLOW_DATA_LOSS } from "../erase/flags.ts";
import {
  startStop,
  startUpgrade,
  stopAndWait,
  type StopOrder,
  upgradeAndWait,
} from "../nodes/lifecycle.ts";
import { goesInTurn, PARALLEL, SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, readPace, refuseRolloutFlags, RESULT_OUTPUT } from "../rollout/flags.ts";
import { command, type Session, tableCommand } from "../session.ts";

function waitFlags(until: string) {
  return {
    wait: flag.boolean(`show progress and wait until ${until}`, { fallback: true }),
    timeout: flag.duration("timeout for --wait", { fallback: 30 * 60_000 }),
  };
}

type WaitFlags = Values<ReturnType<typeof waitFlags>>;

/** The flags that only a run has, which changes the nodes in turn. */
const RUN_FLAGS = [...Object.keys(PACE_FLAGS), "output"];

/** Stops all nodes of `client` at the same time, and waits if the flags say so. */
function stopAtOnce(
  session: Session,
  client: Client,
  order: StopOrder,
  flags: WaitFlags,
): Promise<void> {
  if (!flags.wait) return startStop(session, client, order);
  return stopAndWait(session, client, order, { timeoutMs: flags.timeout });
}

export const upgradeCommand = tableCommand({
  description: `Upgrade the operating system to another release

If a node doesn't become healthy on the new release, it rolls back to the previous one. Multiple
nodes are upgraded one at a time.

Examples:
  talosctl upgrade --nodes 10.0.0.5 --image ${imagePrefix()}/installer:v0.6.0`,
  flags: {
    image: flag.string("installer image for the new release", { short: "i" }),
    preserve: flag.boolean("keep the EPHEMERAL partition (/var), including the etcd data", {
      short: "p",
      fallback: true,
    }),
    allowDataLoss: ALLOW_DATA_LOSS,
    stage: flag.boolean("reboot first, and install the release before any services start", {
      short: "s",
    }),
    force: flag.boolean(
      "skip the etcd quorum checks and ignore PodDisruptionBudgets; this can lose data",
      {
        short: "f",
      },
    ),
    rebootMode: flag.string("default or powercycle; both do a full reboot through the firmware", {
      short: "m",
      choices: ["default", "powercycle"],
    }),
    ...waitFlags("the new release is permanent"),
    ...PACE_FLAGS,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    output: RESULT_OUTPUT,
    parallel: PARALLEL,
  },
  async run(flags, session: Session) {
    const { image, preserve, stage, force, skipWorkloadCheck, timeout: timeoutMs } = flags;
    const order = { image, preserve, stage, force, skipWorkloadCheck };
    const client = await session.changingClient();
    const inTurn = goesInTurn(client, flags.parallel, { wait: flags.wait });
    if (!inTurn) refuseRolloutFlags(session, RUN_FLAGS);
    session.out.encode = await encoding(flags.output);
    if (!preserve) {
      const { approveErasure } = await import("../erase/selected.ts");
      const erasure = { labels: ["EPHEMERAL"] };
      await approveErasure(session, client, { erasure, allowsDataLoss: flags.allowDataLoss });
      await confirmErasure(session, client, "EPHEMERAL");
    }
    if (!inTurn) {
      if (!flags.wait) return await startUpgrade(session, client, order);
      return await upgradeAndWait(session, client, order, { timeoutMs });
    }
    const { changeInTurn } = await import("../in_turn.ts");
    await changeInTurn(session, client, {
      ...await readPace(flags),
      action: "upgrade",
      effect: { kind: "drain", stopsEtcd: !force, undoArguments: "rollback" },
      skipWorkloadCheck,
      timeoutMs,
      change: (node, limit) => upgradeAndWait(session, node, order, limit),
    });
  },
});

export const resetCommand = command({
  description: `Remove nodes from the cluster and erase them

By default, this erases the entire system disk. To erase only some partitions, pass their labels to
--system-labels-to-wipe: EFI, META, STATE (the configuration) or EPHEMERAL (/var).

Nothing is erased if a bound PersistentVolume would lose its data, or if etcd would lose its last
member. Name the nodes with --nodes. In a terminal, you can also confirm the context's nodes.

Examples:
  talosctl reset --nodes 10.0.0.7 --reboot --system-labels-to-wipe EPHEMERAL   # erase only /var`,
  flags: {
    graceful: flag.boolean("drain the node and remove it from etcd first", {
      fallback: true,
    }),
    allowDataLoss: ALLOW_DATA_LOSS,
    reboot: flag.boolean("reboot afterward instead of powering off"),
    systemLabelsToWipe: flag.list(
      "erase only the system partitions with these labels",
      { examples: ["EFI", "META", "STATE", "EPHEMERAL"] },
    ),
    wipeMode: flag.string("all or system-disk; neither erases user volumes on other disks", {
      choices: ["all", "system-disk", "user-disks"],
    }),
    ...waitFlags("the node is down, or is back up if it reboots and keeps STATE"),
  },
  async run(flags, session: Session) {
    const { graceful, reboot, systemLabelsToWipe: labels, wipeMode } = flags;
    if (wipeMode === "user-disks") {
      throw new UsageError(
        '--wipe-mode user-disks is not supported: use "talosctl wipe disk DEVICE"',
      );
    }
    const client = await session.changingClient();
    const canConfirm = session.host.interactive && client.nodes.length > 0;
    if (session.target.nodes.length === 0 && !canConfirm) {
      throw new UsageError("reset needs --nodes: name the nodes to erase");
    }
    const { approveErasure } = await import("../erase/selected.ts");
    const erasure = { labels, systemDisk: labels.length === 0 };
    const allowsDataLoss = flags.allowDataLoss;
    await approveErasure(session, client, { erasure, graceful, allowsDataLoss });
    await confirmErasure(session, client, labels.join(", ") || "the system disk");
    const systemPartitionsToWipe = labels.map((label) => ({ label, wipe: true }));
    const request = { graceful, reboot, systemPartitionsToWipe };
    const keepsConfig = labels.length > 0 && !labels.includes("STATE");
    const order: StopOrder = {
      action: "reset",
      // Not "ready": a control plane without its data may need a bootstrap first.
      end: reboot && keepsConfig ? "booted" : "stopped",
      confirmsErase: labels.length > 0,
      remark: `; the node will ${reboot ? "reboot" : "shut down"} when it finishes`,
      send: (nodes) => nodes.unaryEach(MachineService.method.reset, request),
    };
    await stopAtOnce(session, client, order, flags);
  },
});

/**
 * Asks on a terminal before `what` is erased on nodes that the user has not named.
 *
 * @throws {Error} if refused
 */
async function confirmErasure(session: Session, client: Client, what: string): Promise<void> {
  if (!session.host.interactive || session.target.nodes.length > 0) return;
  const nodes = client.nodeNames.join(", ");
  if (await session.confirm(`This will erase ${what} on ${nodes}. Continue?`)) return;
  throw new Error("Nothing was erased; use --nodes to select different nodes");
}

export const recoverCommand = command({
  description: `No longer supported

This command restored the self-hosted control plane of releases before Talos 0.9. To recover a
cluster, use 'talosctl etcd recover' or 'talosctl backup restore'.`,
  flags: {
    source: flag.string(
      "where the manifests were read from: apiserver or etcd",
      {
        short: "s",
        fallback: "apiserver",
        choices: ["apiserver", "etcd"],
      },
    ),
  },
  async run({ source }, session: Session) {
    const client = await session.changingClient();
    await client.unary(MachineService.method.recover, {
      source: source === "etcd" ? RecoverRequest_Source.ETCD : RecoverRequest_Source.APISERVER,
    });
  },
});

const FORCE_STOP = flag.boolean(
  "ignore PodDisruptionBudgets; if the node is already stopping, give each pod only a minute",
);

export const rebootCommand = command({
  flags: {
    force: FORCE_STOP,
    mode: flag.string("default or powercycle (both do a full reboot), or force (same as --force)", {
      short: "m",
      choices: ["default", "powercycle", "force"],
    }),
    ...waitFlags("the node is ready again"),
    ...PACE_FLAGS,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    output: RESULT_OUTPUT,
    parallel: PARALLEL,
  },
  async run(flags, session: Session) {
    const { wait, parallel, skipWorkloadCheck, timeout: timeoutMs } = flags;
    const isForced = flags.force || flags.mode === "force";
    const mode = isForced ? RebootRequest_Mode.FORCE : RebootRequest_Mode.DEFAULT;
    const order: StopOrder = {
      action: "reboot",
      end: "ready",
      send: (nodes) => nodes.unaryEach(MachineService.method.reboot, { mode }),
    };
    const client = await session.changingClient();
    if (!goesInTurn(client, parallel, { wait })) {
      refuseRolloutFlags(session, RUN_FLAGS);
      return await stopAtOnce(session, client, order, flags);
    }
    session.out.encode = await encoding(flags.output);
    const { changeInTurn } = await import("../in_turn.ts");
    await changeInTurn(session, client, {
      ...await readPace(flags),
      action: "reboot",
      effect: { kind: "drain", stopsEtcd: true },
      neverUndoes: true,
      skipWorkloadCheck,
      timeoutMs,
      // The run itself waits until the node is ready, and only if it was ready before.
      change: (node, limit) => stopAndWait(session, node, { ...order, end: "booted" }, limit),
    });
  },
});

export const shutdownCommand = command({
  flags: { force: FORCE_STOP, ...waitFlags("the node stops responding") },
  async run(flags, session: Session) {
    const order: StopOrder = {
      action: "shutdown",
      end: "stopped",
      send: (nodes) => nodes.unaryEach(MachineService.method.shutdown, { force: flags.force }),
    };
    await stopAtOnce(session, await session.changingClient(), order, flags);
  },
});
