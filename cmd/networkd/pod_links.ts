/**
 * Follows the kernel's notifications about the network, and tells those about pods from the others.
 * Each pod causes about 25 of them, and networkd only has to list its link.
 */
import { SyscallError } from "$ffi/libc.ts";
import type { NetlinkSocket } from "$ffi/netlink.ts";
import type { FdPoller } from "$ffi/poller.ts";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import {
  decodeAddress,
  decodeLink,
  decodeMessages,
  decodeRoute,
  type Link,
  type NetlinkMessage,
  RTM,
} from "$lib/codec/mod.ts";
import { isPhysical, POD_LINK_KINDS } from "$lib/config/device_selector.ts";
import { messageOf } from "$lib/text/mod.ts";

export class PodLinks {
  /** Interface indexes of pod links. An unknown link just triggers an immediate pass. */
  readonly #indexes = new Set<number>();
  /** The last announcement of each bridge as JSON, by its index. */
  readonly #bridges = new Map<number, string>();

  /**
   * Returns whether a datagram is only about the links of pods, or their addresses and routes.
   *
   * @throws {RangeError} if it is malformed
   */
  isOnlyAboutPods(datagram: Uint8Array): boolean {
    // All messages are read, because each can add or remove a link.
    return decodeMessages(datagram).filter((message) => !this.#isAboutPod(message)).length === 0;
  }

  /** Call it after messages were lost: the last known announcement may not be the last one. */
  forgetBridges(): void {
    this.#bridges.clear();
  }

  #isAboutPod({ type, payload }: NetlinkMessage): boolean {
    switch (type) {
      case RTM.NEWLINK:
      case RTM.DELLINK:
        return this.#trackLink(type, payload);
      case RTM.NEWADDR:
      case RTM.DELADDR:
        return this.#indexes.has(decodeAddress(payload).index);
      case RTM.NEWROUTE:
      case RTM.DELROUTE:
        return this.#indexes.has(decodeRoute(payload).index ?? 0);
      default:
        return false;
    }
  }

  #trackLink(type: number, payload: Uint8Array): boolean {
    const link = decodeLink(payload);
    // The messages of a bridge about its ports do not name their kind.
    if (!link.kind) return this.#indexes.has(link.index);
    if (link.kind === "bridge") return this.#isUnchangedBridge(type, link);
    const isOfPod = POD_LINK_KINDS.includes(link.kind) && !isPhysical(link);
    if (isOfPod && type === RTM.NEWLINK) this.#indexes.add(link.index);
    else this.#indexes.delete(link.index);
    return isOfPod;
  }

  /** The kernel announces a bridge again for each port that it gains or loses. */
  #isUnchangedBridge(type: number, link: Link): boolean {
    if (type === RTM.DELLINK) {
      this.#bridges.delete(link.index);
      return false;
    }
    const last = this.#bridges.get(link.index);
    const announcement = JSON.stringify(link);
    this.#bridges.set(link.index, announcement);
    return announcement === last;
  }
}

/**
 * The pause after a notification about a pod, in which the socket collects the next ones. It also
 * avoids a busy loop after an error.
 */
const PAUSE_MS = 1_000;
/** Maximum number of datagrams that are read at once, so that a flood cannot block networkd. */
const MAX_DATAGRAMS = 4_096;

export interface WatchDeps {
  readonly socket: NetlinkSocket;
  readonly poller: FdPoller;
  /** Called after a change that needs a pass. */
  readonly onChange: () => void;
  /** Called after a change that only has to appear in the status. */
  readonly onPodChange: () => void;
  readonly log: (line: string) => void;
  readonly clock?: Pick<Clock, "sleep">;
}

/** Reports the changes of the network until `signal` is aborted. */
export async function watchNetwork(deps: WatchDeps, signal: AbortSignal): Promise<void> {
  const { socket, poller, clock = systemClock } = deps;
  const podLinks = new PodLinks();
  while (!signal.aborted) {
    try {
      await poller.readable(socket.fd, signal);
      if (readWaiting(socket, podLinks) === "pods") {
        deps.onPodChange();
        await clock.sleep(PAUSE_MS, signal);
      } else deps.onChange();
    } catch (error) {
      if (signal.aborted) return;
      deps.log(messageOf(error));
      podLinks.forgetBridges();
      await clock.sleep(PAUSE_MS, signal);
      deps.onChange();
    }
  }
}

/** Reads the notifications that wait in the socket, and returns what they are about. */
function readWaiting(socket: NetlinkSocket, podLinks: PodLinks): "pods" | "node" {
  let isOnlyAboutPods = true;
  let hasLostMessages = false;
  for (let count = 0; count < MAX_DATAGRAMS; count++) {
    try {
      const datagram = socket.tryReceive();
      if (!datagram) break;
      if (!podLinks.isOnlyAboutPods(datagram)) isOnlyAboutPods = false;
    } catch (error) {
      // Many pods at once fill the socket. That does no harm, because a pass reads the whole state.
      if (!(error instanceof SyscallError && error.code === "ENOBUFS")) throw error;
      hasLostMessages = true;
    }
  }
  // The kernel reports the loss before the messages that preceded it.
  if (hasLostMessages) podLinks.forgetBridges();
  return isOnlyAboutPods && !hasLostMessages ? "pods" : "node";
}
