/**
 * Releases the addresses of pods that no longer exist. The CNI plugin host-local reserves each
 * address with a file of that name, whose first line is the ID of the sandbox.
 */
import { isIP } from "node:net";
import type { Cri } from "$lib/containerd/mod.ts";
import { readIfPresent, removeIfPresent } from "$lib/files/mod.ts";
import { NO_ADDRESSES } from "../probes/cni_faults.ts";
import type { DamageFinder } from "./damage.ts";

export interface AddressDeps {
  readonly directory: string;
  readonly cri: Pick<Cri, "listPodSandbox">;
  /** Whether the pod network is the one that we have installed. */
  readonly isOwnNetwork: (signal: AbortSignal) => Promise<boolean>;
}

interface Orphan {
  readonly sandbox: string;
  /** Since when containerd has answered without that sandbox, on the monotonic clock. */
  readonly sinceMs: number;
}

/** containerd lists a sandbox only after its start, for which the kubelet waits four minutes. */
const DELAY_MS = 300_000;

export function leakedAddresses({ directory, cri, isOwnNetwork }: AddressDeps): DamageFinder {
  let orphans = new Map<string, Orphan>();
  const sandboxOf = async (address: string) =>
    (await readIfPresent(`${directory}/${address}`))?.split(/\s/, 1)[0];
  return async ({ problems, nowMs, signal }) => {
    const before = orphans;
    // If containerd does not answer, the time starts again.
    orphans = new Map();
    const files = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name);
    const sandboxes = new Set((await cri.listPodSandbox({}, { signal })).items.map(({ id }) => id));
    for (const address of files.filter(isIP)) {
      const sandbox = await sandboxOf(address);
      if (sandbox === undefined || sandboxes.has(sandbox)) continue;
      const known = before.get(address);
      orphans.set(address, known?.sandbox === sandbox ? known : { sandbox, sinceMs: nowMs });
    }
    const due = [...orphans].filter(([, { sinceMs }]) => nowMs - sinceMs >= DELAY_MS);
    const blocksPods = orphans.size > 0 &&
      problems.some(({ code, detail }) =>
        code === "pods.notStarting" && detail.includes(NO_ADDRESSES)
      );
    if (due.length === 0 && !blocksPods) return [];
    if (!await isOwnNetwork(signal)) return [];
    return [{
      subject: "pod-addresses",
      detail: `deleted pods are still holding ${
        due.length || orphans.size
      } of the node's pod IP addresses`,
      done: "released the addresses",
      explains: blocksPods ? ["pods.notStarting"] : [],
      delayMs: DELAY_MS,
      sinceMs: Math.min(...orphans.values().map(({ sinceMs }) => sinceMs)),
      async repair() {
        for (const [address, { sandbox }] of due) {
          if (await sandboxOf(address) === sandbox) {
            await removeIfPresent(`${directory}/${address}`);
          }
        }
      },
    }];
  };
}
