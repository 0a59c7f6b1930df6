/** Makes the pod network follow a new address of the node. */
import type { Cri } from "$lib/containerd/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import { NodeAddress } from "$lib/resources/mod.ts";
import type { Setting } from "../../settings/setting.ts";
import { hasMoved, primaryAddress } from "../../etcd/member.ts";
import { hostNames } from "../../identity/names.ts";

const FLANNEL = "kube-flannel";
const CALL_MS = 30_000;
const GRACE_SECONDS = 10n;

/** Returns a function that stops the containers with some names. The kubelet starts them again. */
export function containerRestarter(
  cri: Pick<Cri, "listContainers" | "stopContainer">,
  hasPods: () => boolean,
): (names: readonly string[], signal: AbortSignal) => Promise<void> {
  return async (names, signal) => {
    if (!hasPods()) return;
    const call = { signal, timeoutMs: CALL_MS };
    const { containers } = await cri.listContainers({}, call);
    for (const { id, metadata } of containers) {
      if (!names.includes(metadata?.name ?? "")) continue;
      await cri.stopContainer({ containerId: id, timeout: GRACE_SECONDS }, call);
    }
  };
}

/**
 * Restarts flannel when the node has lost its main address. flannel reads it only when it starts,
 * and the other nodes would keep sending the packets of pods there.
 */
export function podNetworkSetting(
  restart: ReturnType<typeof containerRestarter>,
): Setting<readonly string[]> {
  let last: string | undefined;
  return {
    name: "podNetwork",
    inputs: [weak(NodeAddress)],
    plan: (config) => hostNames(config).addresses,
    async apply(addresses, _previous, signal) {
      if (hasMoved(last, addresses)) await restart([FLANNEL], signal);
      last = primaryAddress(addresses) ?? last;
    },
  };
}
