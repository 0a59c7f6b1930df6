/** Upgrades, reboots, resets or shuts down nodes, and follows them until they have finished. */
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Answer, Client } from "../client/client.ts";
import { isNotFound } from "../client/errors.ts";
import { nodeRows } from "../output/format.ts";
import type { Session } from "../session.ts";
import type { Stop } from "./stop_wait.ts";
import { followNodes, type WaitLimit, watchNodes } from "./watch.ts";

/** Timeout of the call. The node pulls the image before it responds. */
const UPGRADE_MS = 30 * 60_000;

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

export interface UpgradeOrder {
  readonly image: string;
  /** Whether the nodes keep the data on EPHEMERAL. */
  readonly preserve: boolean;
  readonly stage: boolean;
  readonly force: boolean;
  readonly skipWorkloadCheck: boolean;
}

/** Asks the nodes of `client` to upgrade, and returns when they have accepted the image. */
export async function startUpgrade(
  session: Session,
  client: Client,
  order: UpgradeOrder,
): Promise<void> {
  session.out.note(dataNote(order));
  await sendUpgrade(session, client, order);
}

/** Upgrades the nodes of `client`, and waits until the new release is permanent. */
export async function upgradeAndWait(
  session: Session,
  client: Client,
  order: UpgradeOrder,
  limit: WaitLimit,
): Promise<void> {
  const { followUpgrade, readReleaseSnapshot } = await import("./upgrade_wait.ts");
  const { readDrain } = await import("./stop_wait.ts");
  const nodes = await watchNodes(client, async (newClient) => {
    try {
      return await readReleaseSnapshot(newClient());
    } catch (error) {
      if (order.force && isNotFound(error)) return NOT_INSTALLED;
      throw error;
    }
  });
  session.out.note(dataNote(order));
  session.out.note("waiting for the nodes to pull and verify the image");
  const send = () => sendUpgrade(session, client, order);
  await session.heartbeat.during(client.label, "pulling and verifying the image", send);
  await followNodes(
    { session, client, action: "upgrade", limit },
    nodes,
    ({ before, look, newClient }, options) => {
      const drain = () => readDrain(newClient());
      return followUpgrade(before, { ...options, look, drain, staged: order.stage });
    },
  );
}

function dataNote({ preserve }: UpgradeOrder): string {
  if (preserve) return "preserving data on the nodes";
  return "wiping EPHEMERAL on the nodes; control plane nodes will leave etcd";
}

async function sendUpgrade({ out }: Session, client: Client, order: UpgradeOrder): Promise<void> {
  const answers = await client.unaryEach(MachineService.method.upgrade, order, {
    timeoutMs: UPGRADE_MS,
    // Control planes wait for the upgrade lock while its holder reboots.
    direct: true,
  });
  // With --output, only the result of the whole run is printed.
  if (out.encode) return;
  const started = new Date().toString();
  out.table([["NODE", "ACK", "STARTED"], ...nodeRows(answers, ({ ack }) => [[ack, started]])]);
}

/** A reboot, a reset or a shutdown. */
export interface StopOrder extends Stop {
  /** Follows "the reset has started" in the message for each node. */
  readonly remark?: string;
  /** Whether a reset fails without the node's confirmation. A whole-disk erase never gets one. */
  readonly confirmsErase?: boolean;
  send(client: Client): Promise<Answer<unknown>[]>;
}

/** Asks the nodes of `client` to stop, and returns when they have begun. */
export async function startStop(session: Session, client: Client, order: StopOrder): Promise<void> {
  const { showDrain } = await import("./stop_wait.ts");
  const { action, remark = "" } = order;
  // A node responds only once the disruption budgets allow its drain.
  const started = new AbortController();
  for (const node of client.nodeNames) {
    const say = (line: string) => session.heartbeat.progress(node, line);
    void showDrain(() => client.forNode(node), say, started.signal);
  }
  const reason = `waiting for the ${action} to start`;
  const answers = await session.heartbeat.during(client.label, reason, () => order.send(client))
    .finally(() => started.abort());
  session.out.result(answers, `the ${action} has started${remark}`);
}

/** Stops the nodes of `client`, and waits until they have reached the end that `order` names. */
export async function stopAndWait(
  session: Session,
  client: Client,
  order: StopOrder,
  limit: WaitLimit,
): Promise<void> {
  const { followStop, readBootState } = await import("./stop_wait.ts");
  const { ERASE_UNCONFIRMED, followReset } = await import("./reset_wait.ts");
  const { action } = order;
  const nodes = await watchNodes(client, readBootState);
  await startStop(session, client, order);
  await followNodes({ session, client, action, limit }, nodes, async (node, options) => {
    if (action !== "reset") return await followStop(order, node.before, node.look, options);
    const isErased = await followReset(order.end, node.before, node.newClient, options);
    if (isErased) return;
    if (order.confirmsErase) throw new Error(`${ERASE_UNCONFIRMED}; check the machine's console`);
    options.say(ERASE_UNCONFIRMED);
  });
}
