import { flag, UsageError, type Values } from "$lib/cli/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { imagePrefix } from "$lib/version/mod.ts";
import {
  MachineService,
  RebootRequest_Mode,
  RecoverRequest_Source,
} from "$proto/machine/machine_pb.ts";
import type { Answer, Client } from "../client/client.ts";
import { failureOf, isNotFound } from "../client/errors.ts";
import { goesInTurn, PARALLEL, SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, readPace, refuseRolloutFlags, RESULT_OUTPUT } from "../rollout/flags.ts";
import { nodeRows } from "../output/format.ts";
import { command, type Session, tableCommand } from "../session.ts";
import type { Stop } from "../nodes/stop_wait.ts";
import { followNodes, type WaitLimit, watchNodes } from "../nodes/watch.ts";

/** Timeout of the call. The node pulls the image before it responds. */
const UPGRADE_MS = 30 * 60_000;

function waitFlags(until: string) {
  return {
    wait: flag.undecided(
      `wait until ${until}, and print the progress`,
      "true on a terminal or with --timeout",
    ),
    timeout: flag.duration("how long to wait", { fallback: 30 * 60_000 }),
  };
}

/** Scripts for Talos 0.9 expect the command to return at once. They have no --timeout. */
function waitsByDefault({ host, given }: Session): boolean {
  return host.interactive || given.has("timeout");
}

export const upgradeCommand = tableCommand({
  description: `Upgrade Talos on the target node

The node returns to its previous release if the new one does not become healthy.

  talosctl upgrade --nodes 10.0.0.5 --image ${imagePrefix()}/installer:v0.5.0`,
  flags: {
    image: flag.string("the container image to use for performing the install", { short: "i" }),
    preserve: flag.boolean("keep the data on the EPHEMERAL partition, such as that of etcd", {
      short: "p",
      fallback: true,
    }),
    stage: flag.boolean("stage the upgrade to perform it after a reboot", { short: "s" }),
    force: flag.boolean(
      "force the upgrade (skip checks on etcd health and members, ignore disruption budgets, might lead to data loss)",
      {
        short: "f",
      },
    ),
    rebootMode: flag.string("default or powercycle; the node always reboots through its firmware", {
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
    const { wait: waitFlag, timeout, parallel, image, preserve, stage, force } = flags;
    const client = await session.changingClient();
    const inTurn = goesInTurn(client, parallel, { wait: waitFlag });
    if (!inTurn) refuseRolloutFlags(session, [...Object.keys(PACE_FLAGS), "output"]);
    session.out.encode = await encoding(flags.output);
    const wait = inTurn || (waitFlag ?? waitsByDefault(session));
    if (!flags.preserve) await confirmNodes(session, client, "EPHEMERAL");
    const change = async (client: Client, limit: WaitLimit) => {
      const waiting = wait ? await beforeUpgrade(client, flags.force) : [];
      session.out.note(
        flags.preserve
          ? "preserving data on the nodes"
          : "wiping EPHEMERAL of the nodes; control planes leave etcd",
      );
      if (wait) session.out.note("waiting until the nodes have pulled and checked the image");
      const request = { image, preserve, stage, force, skipWorkloadCheck: flags.skipWorkloadCheck };
      const answers = await client.unaryEach(MachineService.method.upgrade, request, {
        timeoutMs: UPGRADE_MS,
        // Control planes wait for the upgrade lock while its holder reboots.
        direct: true,
      });
      const started = new Date().toString();
      const rows = nodeRows(answers, ({ ack }) => [[ack, started]]);
      if (!session.out.encode) session.out.table([["NODE", "ACK", "STARTED"], ...rows]);
      if (!wait) return;
      const { followUpgrade } = await import("../nodes/upgrade_wait.ts");
      await followNodes(
        { session, client, action: "upgrade", limit },
        waiting,
        ({ before, look }, options) =>
          followUpgrade(before, { ...options, look, staged: flags.stage }),
      );
    };
    if (!inTurn) return await change(client, { timeoutMs: timeout });
    const { changeInTurn } = await import("../rollout/in_turn.ts");
    await changeInTurn(session, client, {
      ...await readPace(flags),
      action: "upgrade",
      drains: true,
      stopsEtcd: !force,
      undoArguments: "rollback",
      skipWorkloadCheck: flags.skipWorkloadCheck,
      timeoutMs: timeout,
      change,
    });
  },
});

/** Sends a request that stops the nodes, and waits as the flags say. */
async function stopNodes(
  session: Session,
  { wait, timeout, remark = "", ...stop }:
    & Stop
    & Values<ReturnType<typeof waitFlags>>
    & { remark?: string },
  request: (client: Client) => Promise<Answer<unknown>[]>,
  step?: { readonly client: Client; readonly limit: WaitLimit },
): Promise<void> {
  const { action } = stop;
  const client = step?.client ?? await session.changingClient();
  const limit = step?.limit ?? { timeoutMs: timeout };
  const start = async () =>
    session.out.result(await request(client), `the ${action} has started${remark}`);
  if (!(wait ?? waitsByDefault(session))) return await start();
  const { followStop, readBootState, resetFailure } = await import("../nodes/stop_wait.ts");
  const nodes = await watchNodes(client, readBootState);
  await start();
  await followNodes({ session, client, action, limit }, nodes, async (node, options) => {
    const over = new AbortController();
    const watcher = node.newClient().withSignal(over.signal);
    if (action === "reset") resetFailure(watcher).then((error) => error && over.abort(error));
    await followStop(stop, node.before, node.look, { ...options, signal: watcher.signal })
      .finally(() => over.abort());
  });
}

/**
 * The state of a machine that was not started from its disk. An upgrade with `--force` repairs the
 * disk.
 */
const NOT_INSTALLED: ReleaseSnapshot = {
  version: "",
  slot: "",
  state: "permanent",
  message: "",
  bootId: "",
};

async function beforeUpgrade(client: Client, force: boolean) {
  const { readReleaseSnapshot } = await import("../nodes/upgrade_wait.ts");
  return await watchNodes(client, (newClient) =>
    readReleaseSnapshot(newClient()).catch((error) => {
      if (force && isNotFound(error)) return NOT_INSTALLED;
      throw error;
    }));
}

export const resetCommand = command({
  description: `Reset a node

Without labels, this overwrites the whole system disk. The labels are EFI, META, STATE (with the
configuration) and EPHEMERAL (/var). On a terminal, the command asks first unless --nodes is set.

  talosctl reset --reboot --system-labels-to-wipe EPHEMERAL   # erase /var, keep the configuration`,
  flags: {
    graceful: flag.boolean("if true, attempt to cordon/drain node and leave etcd (if applicable)", {
      fallback: true,
    }),
    reboot: flag.boolean("if true, reboot the node after resetting instead of shutting down"),
    systemLabelsToWipe: flag.list(
      "if set, just wipe selected system disk partitions by label but keep other partitions intact",
      { examples: ["EFI", "META", "STATE", "EPHEMERAL"] },
    ),
    wipeMode: flag.string("all or system-disk; other disks are never erased", {
      choices: ["all", "system-disk", "user-disks"],
    }),
    ...waitFlags("the API has stopped, or is back after a reboot that keeps STATE"),
  },
  async run({ graceful, reboot, systemLabelsToWipe: labels, wipeMode, ...wait }, session: Session) {
    if (wipeMode === "user-disks") {
      throw new UsageError('--wipe-mode user-disks is not supported: use "talosctl wipe disk"');
    }
    const client = await session.changingClient();
    await confirmNodes(session, client, labels.join(", ") || "the system disk");
    const systemPartitionsToWipe = labels.map((label) => ({ label, wipe: true }));
    const request = { graceful, reboot, systemPartitionsToWipe };
    // Not "ready": a control plane without its data may need a bootstrap first.
    const end = reboot && labels.length > 0 && !labels.includes("STATE") ? "booted" : "stopped";
    const remark = `, and ends with a ${reboot ? "reboot" : "shutdown"}`;
    await stopNodes(
      session,
      { ...wait, action: "reset", end, remark },
      () => client.unaryEach(MachineService.method.reset, request),
    );
  },
});

/**
 * Asks on a terminal before `what` is erased on nodes that the user has not named.
 *
 * @throws {Error} if refused
 */
async function confirmNodes(session: Session, client: Client, what: string): Promise<void> {
  if (!session.host.interactive || session.target.nodes.length > 0) return;
  const nodes = client.nodes.length > 0 ? client.nodes : [client.balancer.first];
  session.out.note(`this erases ${what} of ${nodes.join(", ")}: continue? [y/N]`);
  if (/^y(es)?$/i.test(await session.answer())) return;
  throw new Error("Nothing was erased: select other nodes with --nodes");
}

export const recoverCommand = command({
  description: `Recover a control plane

Nodes do not support this since Talos 0.9. Use 'talosctl bootstrap --recover-from' instead.`,
  flags: {
    source: flag.string(
      'The data source for restoring the control plane manifests from (valid options are "apiserver" and "etcd")',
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
  "ignore disruption budgets; if the node is stopping already, wait only a minute for each pod",
);

export const rebootCommand = command({
  flags: {
    force: FORCE_STOP,
    mode: flag.string("force is --force; default and powercycle both reboot through the firmware", {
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
    const { force, mode: name, parallel, skipWorkloadCheck } = flags;
    const wait = { wait: flags.wait, timeout: flags.timeout };
    const mode = force || name === "force" ? RebootRequest_Mode.FORCE : RebootRequest_Mode.DEFAULT;
    const request = (client: Client) => client.unaryEach(MachineService.method.reboot, { mode });
    const client = await session.changingClient();
    const stop = { ...wait, action: "reboot", end: "ready" } as const;
    if (!goesInTurn(client, parallel, wait)) {
      refuseRolloutFlags(session, [...Object.keys(PACE_FLAGS), "output"]);
      return await stopNodes(session, stop, request);
    }
    session.out.encode = await encoding(flags.output);
    const { changeInTurn } = await import("../rollout/in_turn.ts");
    await changeInTurn(session, client, {
      ...await readPace(flags),
      action: "reboot",
      drains: true,
      stopsEtcd: true,
      neverUndoes: true,
      skipWorkloadCheck,
      timeoutMs: wait.timeout,
      isDrainRefused: (error) => failureOf("", error).status === "FailedPrecondition",
      // A node has to become ready only if it was before.
      change: (client, limit) =>
        stopNodes(session, { ...stop, wait: true, end: "booted" }, request, { client, limit }),
    });
  },
});

export const shutdownCommand = command({
  flags: { force: FORCE_STOP, ...waitFlags("the API has stopped") },
  async run({ force, ...wait }, session: Session) {
    await stopNodes(
      session,
      { ...wait, action: "shutdown", end: "stopped" },
      (client) => client.unaryEach(MachineService.method.shutdown, { force }),
    );
  },
});
