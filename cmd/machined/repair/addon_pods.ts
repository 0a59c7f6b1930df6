/**
 * Restarts this node's pod of flannel or kube-proxy if it hangs or has lost its state. CoreDNS has
 * no state, and the kubelet restarts it when its liveness probe fails.
 */
import type { Cri } from "$lib/containerd/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import type { Container } from "$proto/runtime/runtime_pb.ts";
import { containerName, runningContainers } from "../containers/running.ts";
import type { DamageFinder, Search } from "./damage.ts";

/** Something that a running add-on keeps up. */
export interface Part {
  /** Describes its loss. */
  readonly loss: string;
  /** Returns undefined if that cannot be told now. */
  isIntact(search: Search, container: Container): Promise<boolean | undefined>;
}

export interface Addon {
  /** The name of its DaemonSet, and of its container. */
  readonly name: string;
  readonly parts: readonly Part[];
  /** The problems that follow if it is damaged. */
  readonly explains: readonly string[];
}

export interface AddonDeps {
  readonly cri: Pick<Cri, "listContainers" | "stopPodSandbox">;
  /** Whether a pod in kube-system is from our manifest. A user's pod can have the same name. */
  readonly isOwnPod: (name: string, signal: AbortSignal) => Promise<boolean>;
}

/** flannel changes its routes and its neighbours one after the other. */
const DELAY_MS = 10_000;
/** For this long, a new container is checked often, until it has set up all of its parts. */
const START_MS = 60_000;

/** Returns the running container of an add-on, and the name of its pod. */
export async function findAddon(
  cri: Pick<Cri, "listContainers">,
  name: string,
  signal: AbortSignal,
): Promise<{ readonly container: Container; readonly pod: string } | undefined> {
  const [container] = await runningContainers(cri, signal, {
    "io.kubernetes.pod.namespace": "kube-system",
    "io.kubernetes.container.name": name,
  });
  return container && { container, pod: container.labels["io.kubernetes.pod.name"] ?? "" };
}

/**
 * A part counts as lost only if the same container has had it. So the node never interrupts a slow
 * start, and does not insist on a part that the user has turned off.
 */
export function addonDamage({ name, parts, explains }: Addon, deps: AddonDeps): DamageFinder {
  let known = { id: "", sinceMs: -Infinity, intact: new Set<Part>() };
  return async (search) => {
    const found = await findAddon(deps.cri, name, search.signal);
    const id = found?.container.id ?? "";
    if (id !== known.id) known = { id, sinceMs: search.nowMs, intact: new Set() };
    const isStarting = search.nowMs - known.sinceMs < START_MS && known.intact.size < parts.length;
    if (isStarting) search.repeatSoon();
    if (!found) return [];
    const { container, pod } = found;
    const lost: Part[] = [];
    for (const part of parts) {
      const isIntact = await part.isIntact(search, container);
      if (isIntact) known.intact.add(part);
      if (isIntact === false && known.intact.has(part)) lost.push(part);
    }
    if (!lost[0] || !await deps.isOwnPod(pod, search.signal)) return [];
    return [{
      subject: name,
      detail: lost[0].loss,
      done: `restarted pod ${pod}`,
      explains,
      remedy: advice("repair.restartContainer", { container: containerName(container) }),
      delayMs: DELAY_MS,
      // The kubelet starts the whole pod again, including its init containers.
      async repair(signal) {
        await deps.cri.stopPodSandbox({ podSandboxId: container.podSandboxId }, { signal });
      },
    }];
  };
}
