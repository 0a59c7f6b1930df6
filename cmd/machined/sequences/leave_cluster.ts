/** Tasks that uncordon the node, and remove it from etcd. */
import { systemClock } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { isRemoved, LastMemberError, leaveEtcd as leave } from "../etcd/quorum.ts";
import { hostNames } from "../identity/names.ts";
import type { Machine } from "../machine.ts";
import type { Task } from "../init/sequencer.ts";
import { isNodeReady, ownKube, uncordon } from "../kubernetes/node/node.ts";

/** Time limit for leaving etcd. */
const LEAVE_MS = 2 * 60_000;
const RETRY_MS = 10_000;
/** Number of Ready checks before the node's name is read again. DHCP may have changed it. */
const CHECKS = 6;
const FOREVER = new AbortController().signal;

type Uncordoning = Pick<Machine, "config" | "etcd" | "host" | "log">;

/** Uncordons the node after a planned stop, as soon as it is Ready. The boot does not wait. */
export function uncordonNode(machine: Uncordoning): Task {
  return {
    name: "uncordonNode",
    run() {
      untilUncordoned(machine).catch((error) =>
        machine.log(`Cannot uncordon the node: ${messageOf(error)}`)
      );
    },
  };
}

async function untilUncordoned(machine: Uncordoning): Promise<void> {
  for (;;) {
    // Requests fail before the bootstrap and while the cluster starts.
    if (await tryToUncordon(machine).catch(() => false)) return;
    await systemClock.sleep(RETRY_MS, FOREVER);
  }
}

async function tryToUncordon(machine: Uncordoning): Promise<boolean> {
  using own = await ownKube(machine);
  const { kube, node } = own;
  for (let checks = 1; !await isNodeReady(kube, node, { signal: FOREVER }); checks++) {
    if (checks === CHECKS) return false;
    await systemClock.sleep(RETRY_MS, FOREVER);
  }
  // The node may have been cordoned for the next stop meanwhile.
  const { work, requested } = machine.host.power;
  if (work !== undefined || requested) return false;
  if (await uncordon(kube, node, FOREVER)) machine.log(`node "${node}" is uncordoned`);
  return true;
}

/** Whether this machine is a control plane with the data of an etcd member. */
export async function hasEtcdMember(
  { config, etcd }: Pick<Machine, "config" | "etcd">,
): Promise<boolean> {
  const running = config.running.value?.config;
  return running !== undefined && isControlPlane(running) && await etcd.data.holdsMember();
}

/**
 * Removes the etcd member of this machine from its cluster.
 *
 * @param force whether to continue if it is the last member
 * @throws {Error} if it cannot leave, for example because all other members have left since the
 * request was accepted; its data must not be erased then
 */
export function leaveEtcd(
  machine: Machine,
  { force = false }: { readonly force?: boolean | undefined } = {},
): Task {
  return {
    name: "leaveEtcd",
    async run(signal) {
      const { config, etcd, services, log } = machine;
      if (!await hasEtcdMember(machine)) return;
      const limit = AbortSignal.any([signal, AbortSignal.timeout(LEAVE_MS)]);
      try {
        await leave({ ...etcd, services, hostname: () => Deno.hostname() }, limit);
        log("this node has left the etcd cluster");
      } catch (error) {
        if (error instanceof LastMemberError && force) {
          return log(`${error.message}; continuing even though this destroys the cluster`);
        }
        // etcd does not start any more after "talosctl etcd remove-member".
        const wasRemoved = error instanceof UnreachableError &&
          await isRemoved(etcd.access, hostNames(config.running.value?.config), limit);
        if (!wasRemoved) throw error;
        log("this node was already removed from the etcd cluster");
      }
    },
  };
}
