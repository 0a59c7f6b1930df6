/**
 * Explains a scheduler or controller manager that does no work. Every control plane node reports
 * that, but only the settings of the lease holder are in use, so only its changes can be the cause.
 */
import { type Advice, advice, adviceText } from "$lib/problems/mod.ts";
import {
  ageOf,
  changesBefore,
  type EarlierChange,
  isEarlier,
  keptChanges,
  RECENT_MS,
} from "./changes.ts";
import type { NodeReport, Observed } from "./evidence.ts";
import { isMachineOf } from "./node_identity.ts";
import { undoAdvice } from "./remedy.ts";

/** What is printed about a problem. */
export interface Blame {
  readonly detail: string;
  readonly changes: readonly EarlierChange[];
  readonly remedy: string;
}

/** Returns undefined unless the problem is that a component's leader does no work. */
export function blameLeader(
  problem: Observed,
  cluster: readonly NodeReport[],
  flags: readonly string[],
): Blame | undefined {
  const { advice: given, code, detail } = problem;
  if (given?.name === "program.findLeader") {
    return { detail, changes: [], remedy: adviceText(given, { flags }) };
  }
  if (given?.name !== "program.checkLeader") return undefined;

  const { node: name = "", field: section = "" } = given.args;
  const controlPlanes = cluster.filter(({ isProven }) => isProven);
  const leader = controlPlanes.find((one) => isMachineOf(name, one, cluster));
  const inspect = adviceText(given, { namedNode: leader && targetOf(leader), flags });
  if (!leader) return { detail, changes: [], remedy: inspect };

  const ageMs = ageOf(problem) ?? 0;
  const change = suspectedChange(leader, section, ageMs, controlPlanes);
  const changes = change ? [change] : changesBefore(leader, code, ageMs);
  const undo = undoAdvice(changes);
  const standbys = change ? sharingChange(leader, section, controlPlanes) : [];
  const undoSteps = [
    ...undo ? [adviceText(undo, { node: targetOf(leader), flags })] : [],
    ...standbys.map((one) => adviceText(undoOn(one, section), { node: targetOf(one), flags })),
  ];
  const shared = `; the same change was made on ${standbys.map(hostnameOf).join(", ")}`;
  return {
    detail: standbys.length > 0 ? detail + shared : detail,
    changes: changes.map((one) => ({ ...one, description: `${one.description} on ${name}` })),
    remedy: undo ? `${undoSteps.join("; ")}; if that change is not the cause: ${inspect}` : inspect,
  };
}

/**
 * Returns the leader's last change of the component's settings, if it is recent or other nodes lack
 * it. A node may have been a standby for weeks before it first ran those settings.
 */
function suspectedChange(
  leader: NodeReport,
  section: string,
  ageMs: number,
  controlPlanes: readonly NodeReport[],
): EarlierChange | undefined {
  const change = lastChange(leader, section, ageMs);
  if (!change || !isEarlier(change)) return undefined;
  const differs = controlPlanes.some((one) => hashOf(one, section) !== hashOf(leader, section));
  return differs || change.beforeMs <= RECENT_MS ? change : undefined;
}

/** Returns the other nodes that were changed to the leader's settings, and still have them. */
function sharingChange(
  leader: NodeReport,
  section: string,
  controlPlanes: readonly NodeReport[],
): NodeReport[] {
  const hash = hashOf(leader, section);
  const sharing = controlPlanes.filter((one) =>
    hash !== undefined && hashOf(one, section) === hash && lastChange(one, section) !== undefined
  );
  // The same machine can have been asked by two names.
  const machines = new Map(sharing.map((one) => [hostnameOf(one), one]));
  machines.delete(hostnameOf(leader));
  return [...machines.values()];
}

function lastChange(report: NodeReport, section: string, ageMs = 0): EarlierChange | undefined {
  return keptChanges(report, ageMs)
    .find(({ fields }) => fields.some((field) => field.startsWith(section)));
}

function undoOn(standby: NodeReport, section: string): Advice {
  const nodes = hostnameOf(standby);
  const { previous = 0 } = lastChange(standby, section) ?? {};
  return previous > 0
    ? advice("config.undoToo", { nodes, number: previous })
    : advice("config.undoEarlierToo", { nodes });
}

function hashOf({ answer }: NodeReport, section: string): string | undefined {
  return answer?.state?.settingsHashes[section];
}

function hostnameOf({ answer }: NodeReport): string {
  return answer?.hostname ?? "";
}

function targetOf({ target, node }: NodeReport): string {
  return target ?? node;
}
