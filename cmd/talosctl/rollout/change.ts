/** Describes the change of one node's configuration for a rollout. */
import {
  currentConfig,
  formatPath,
  hasRisk,
  isClusterCredential,
  type MachineConfig,
  parseConfig,
  planChange,
  type PlannedChange,
  probesOf,
} from "$lib/config/mod.ts";

export interface ConfigEdit {
  /** The texts of the configuration. */
  readonly before: string;
  readonly after: string;
  /** Undefined if one of the texts is not valid for this talosctl. */
  readonly parsed?: { readonly before: MachineConfig; readonly after: MachineConfig };
  /** The paths of the changed values, as the history of a node has them. */
  readonly fields: readonly string[];
  readonly reboots: boolean;
  readonly stopsEtcd: boolean;
  /** Why a run must not put `before` back by itself, or undefined if it may. */
  readonly permanent?: string | undefined;
}

/** Returns a configuration in the form that a node runs, or undefined if it cannot be parsed. */
export function translatedConfig(text: string): MachineConfig | undefined {
  const { config } = parseConfig(text, { own: true });
  return config && currentConfig(config).config;
}

/** @param mode whether the user forbids a reboot, or asks for one */
export function describeEdit(
  before: string,
  after: string,
  mode: { readonly immediate?: boolean; readonly reboot?: boolean } = {},
): ConfigEdit {
  const [from, to] = [before, after].map(translatedConfig);
  if (!from || !to) {
    const permanent = "this version of talosctl cannot parse the configuration";
    return { before, after, fields: [], reboots: !mode.immediate, stopsEtcd: true, permanent };
  }
  const plan = planChange(from, to);
  const needsReboot = plan.some(({ effect }) => effect.when === "reboot");
  const reboots = !!mode.reboot || needsReboot && !mode.immediate;
  const restartsEtcd = plan.some(({ effect }) =>
    effect.when === "now" && effect.restarts?.includes("etcd")
  );
  return {
    before,
    after,
    parsed: { before: from, after: to },
    fields: plan.map(({ path }) => formatPath(path)),
    reboots,
    stopsEtcd: reboots || restartsEtcd,
    permanent: permanentPart(plan),
  };
}

function permanentPart(plan: readonly PlannedChange[]): string | undefined {
  for (const { path, lasting } of plan) {
    const field = formatPath(path);
    if (lasting !== undefined) return `the change to ${field} is irreversible`;
    if (isClusterCredential(field)) return `${field} is a key or a token`;
  }
  return undefined;
}

/** Returns the probes that cover any of these fields. */
export function probesOfFields(fields: readonly string[]): string[] {
  return [...new Set(fields.flatMap((field) => probesOf(field.split(/[.[]/)) ?? []))];
}

/** Whether a field decides where pods may run. */
export function isPlacement(field: string): boolean {
  return hasRisk(field, "placement");
}
