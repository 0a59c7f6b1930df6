/**
 * Recognizes the kernel's notifications about the links of pods. Each pod causes a dozen of them,
 * and networkd only has to list these links.
 */
import {
  decodeAddress,
  decodeLink,
  decodeMessages,
  decodeRoute,
  type NetlinkMessage,
  RTM,
} from "$lib/codec/mod.ts";
import { isPhysical } from "$lib/config/device_selector.ts";

export class PodLinks {
  /** Interface indexes of pod links. An unknown link just triggers an immediate pass. */
  readonly #indexes = new Set<number>();

  /**
   * Returns whether a datagram is only about the links of pods, or their addresses and routes.
   *
   * @throws {RangeError} if it is malformed
   */
  isOnlyAboutPods(datagram: Uint8Array): boolean {
    // All messages are read, because each can add or remove a link.
    return decodeMessages(datagram).filter((message) => !this.#isAboutPod(message)).length === 0;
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
    const isOfPod = link.kind === "veth" && !isPhysical(link);
    if (isOfPod && type === RTM.NEWLINK) this.#indexes.add(link.index);
    else this.#indexes.delete(link.index);
    return isOfPod;
  }
}
