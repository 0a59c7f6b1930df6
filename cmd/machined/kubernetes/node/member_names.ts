/**
 * `resolveMemberNames` of `machine.features.hostDNS`. Everybody with `cluster.token` can register a
 * Node of any name, such as that of a mirror or a time server. So only apid gets these names, to
 * forward calls, and they are never in /etc/hosts.
 */
import { isIP } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { isControlPlane } from "$lib/config/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import type { MemberName } from "$lib/daemon/mod.ts";
import { type KubeObject, pages, TYPES } from "$lib/kube/mod.ts";
import { ACTIVE_CONFIG } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import type { OwnKube } from "./node.ts";

const PERIOD_MS = 30_000;

/** What the names of a Node depend on. Whole Nodes would take much memory. */
interface Claim extends MemberName {
  readonly created: string;
}

/** Returns the full and the short name of a Node, with its first internal address. */
export function claimedNames({ metadata, status }: KubeObject): Claim[] {
  const { addresses = [] } = (status ?? {}) as { addresses?: { type: string; address: string }[] };
  const found = addresses.find(({ type, address }) => type === "InternalIP" && isIP(address) !== 0);
  if (!found) return [];
  const { name = "" } = metadata;
  const created = String(metadata.creationTimestamp);
  const names = new Set([name, name.split(".")[0]!]);
  return [...names].map((name) => ({ name, address: found.address, created }));
}

/** Gives each name to the oldest Node that claims it, so that a new one cannot take it away. */
export function memberNames(claims: readonly Claim[]): MemberName[] {
  const oldestFirst = claims.toSorted((a, b) => a.created.localeCompare(b.created));
  const byName = Map.groupBy(oldestFirst, ({ name }) => name);
  return [...byName].map(([name, [oldest]]) => ({ name, address: oldest!.address }));
}

/** Keeps `members` up to date on a control plane. A worker may read only its own Node. */
export function memberNamesController({ ownKube, members, log }: {
  readonly ownKube: () => Promise<OwnKube>;
  readonly members: Latest<readonly MemberName[]>;
  readonly log: (line: string) => void;
}): Controller {
  async function read(signal: AbortSignal): Promise<MemberName[]> {
    using own = await ownKube();
    const claims: Claim[] = [];
    for await (const { items } of pages((page) => own.kube.list(TYPES.nodes, page, { signal }))) {
      claims.push(...items.flatMap(claimedNames));
    }
    return memberNames(claims);
  }
  const report = logChanges(log);
  return {
    name: "network.MemberNamesController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG)],
    outputs: [],
    async run(rt) {
      for await (const pass of rt.passes()) {
        const { config } = await pass.find(MachineConfigResource, ACTIVE_CONFIG) ?? {};
        const { enabled, resolveMemberNames } = config?.machine.features?.hostDNS ?? {};
        const isOn = config && enabled && resolveMemberNames && isControlPlane(config);
        try {
          const next = isOn ? await read(rt.signal) : [];
          if (!isDeepStrictEqual(next, members.value ?? [])) members.set(next);
        } catch (error) {
          // The names stay, because they help to repair Kubernetes.
          report(`waiting for Kubernetes to list the node names: ${messageOf(error)}`);
        }
        if (isOn) pass.requeueAfter(PERIOD_MS);
      }
    },
  };
}
