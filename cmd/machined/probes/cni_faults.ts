/**
 * Explains why a CNI plugin gives a new pod no network. A reboot only resets the files of the
 * plugins, so it is advised only if one of those is at fault.
 */
import { advice } from "$lib/problems/mod.ts";
import { failure, type ProbeContext, type ProbeResult } from "./context.ts";
import { addressUse } from "./pod_addresses.ts";

/** The error of the plugin host-local for a subnet that is used up. */
export const NO_ADDRESSES = "no IP addresses available";
/** Matches an error about a plugin or a configuration that is missing or cannot be used. */
const NAMES_FILE = /\/opt\/cni\/bin|\/etc\/cni/;

/** @param error the error of the kubelet for the probe pod */
export async function explainCniError(
  { node, pods }: Pick<ProbeContext, "node" | "pods">,
  error: string,
): Promise<ProbeResult> {
  const detail = `a new pod fails to start: ${error}`;
  const use = error.includes(NO_ADDRESSES) ? addressUse(node, await pods()) : undefined;
  if (use) {
    const remedy = advice(use.isFull ? "cni.freeAddresses" : "cni.findCause");
    return failure("pods.notStarting", `${detail}; ${use.text}`, remedy);
  }
  const remedy = advice(NAMES_FILE.test(error) ? "cni.resetFiles" : "cni.findCause");
  return failure("pods.notStarting", detail, remedy);
}
