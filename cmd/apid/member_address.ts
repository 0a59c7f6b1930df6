/** Finds the node that a client names by the name of its Node in Kubernetes. */
import { lookup } from "node:dns/promises";
import { unlessAborted } from "$lib/clock/mod.ts";
import type { MemberName } from "$lib/daemon/mod.ts";

/**
 * Time limit for a DNS lookup, so that the names of members also work while the name servers are
 * down.
 */
const LOOKUP_MS = 2_000;

/**
 * Returns the address of the member with this name, unless /etc/hosts or DNS knows the name. Each
 * kubelet chooses its own name, so it must not replace one that an administrator has given. An IP
 * address always resolves to itself.
 */
export async function memberAddress(
  host: string,
  members: readonly MemberName[] = [],
): Promise<string | undefined> {
  const member = members.find(({ name }) => name === host.toLowerCase());
  if (!member) return undefined;
  try {
    await unlessAborted(lookup(host), AbortSignal.timeout(LOOKUP_MS));
    return undefined;
  } catch {
    return member.address;
  }
}
