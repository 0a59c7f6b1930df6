/** Finds the controllers and built-in APIs of Kubernetes that a change turns off. */
import {
  isControlPlane,
  type MachineConfig,
  type PreflightResult,
  warning,
} from "$lib/config/mod.ts";
import { DEFAULT_CONTROLLERS } from "../kubernetes/control_plane/pods.ts";
import type { Request } from "../trial/request.ts";

export const CONTROLLERS_FIELD = "cluster.controllerManager.extraArgs.controllers";
const APIS_FIELD = "cluster.apiServer.extraArgs.runtime-config";

/** The controllers that `*` doesn't include. */
const OPT_IN_CONTROLLERS = ["bootstrapsigner", "selinuxwarning", "tokencleaner"];

/** Warns about each newly disabled controller and API, because the probes use only a few. */
export function checkDisabledParts({ running, next }: Request): PreflightResult[] {
  if (!running || !isControlPlane(running.config) || !isControlPlane(next.config)) return [];
  const controllers = disabledControllers(running.config, next.config)
    .map((name) => name === "*" ? "all controllers that it does not list" : name);
  const apis = disabledApis(running.config, next.config);
  return [...disabledWarning(CONTROLLERS_FIELD, controllers), ...disabledWarning(APIS_FIELD, apis)];
}

function disabledWarning(field: string, names: readonly string[]): PreflightResult[] {
  if (names.length === 0) return [];
  return [warning(
    `${field}: this change turns off ${names.join(", ")}; the health checks may not notice ` +
      "if your workloads depend on that",
  )];
}

function entriesOf(list: string): string[] {
  return list.split(",").map((entry) => entry.trim()).filter(Boolean);
}

function controllerList({ cluster }: MachineConfig): string[] {
  return entriesOf(cluster.controllerManager?.extraArgs?.["controllers"] ?? DEFAULT_CONTROLLERS);
}

/** Most controllers have a second name without hyphens and without the suffix. */
function shortName(entry: string): string {
  return entry.replace(/-controller$/, "").replaceAll("-", "");
}

/** As in the controller manager, the first entry that names a controller decides. */
export function runsController(config: MachineConfig, name: string): boolean {
  const list = controllerList(config);
  const entry = list.find((one) => shortName(one) === shortName(name));
  if (entry !== undefined) return !entry.startsWith("-");
  return list.includes("*") && !OPT_IN_CONTROLLERS.includes(shortName(name));
}

/** Returns the controllers that only `running` runs. `*` stands for those that neither names. */
function disabledControllers(running: MachineConfig, next: MachineConfig): string[] {
  const named = [running, next].flatMap(controllerList).map((entry) => entry.replace(/^-/, ""));
  const distinct = new Map(named.map((name) => [shortName(name), name]));
  return [...distinct.values()]
    .filter((name) => runsController(running, name) && !runsController(next, name));
}

/** Parses `runtime-config`. A key without a value turns its API on. */
function apiSwitches({ cluster }: MachineConfig): Map<string, boolean> {
  const entries = entriesOf(cluster.apiServer?.extraArgs?.["runtime-config"] ?? "");
  return new Map(entries.map((entry) => {
    const [key = "", value = ""] = entry.split(/\s*=\s*/);
    return [key, !/^(0|f|false)$/i.test(value)];
  }));
}

/** The most specific switch decides. Without one, only stable APIs are on. */
function servesApi(switches: ReadonlyMap<string, boolean>, key: string): boolean {
  const version = key.split("/").slice(0, 2).join("/");
  const maturity = /\/(?:v\d+)?(alpha|beta)\d*$/.exec(version)?.[1] ?? "ga";
  const deciding = [key, version, `api/${maturity}`, "api/all"].find((one) => switches.has(one));
  return deciding === undefined ? maturity === "ga" : switches.get(deciding) === true;
}

/** Returns the keys of `runtime-config` for the APIs that only `running` serves. */
function disabledApis(running: MachineConfig, next: MachineConfig): string[] {
  const before = apiSwitches(running);
  const after = apiSwitches(next);
  const keys = new Set([...before.keys(), ...after.keys(), "api/ga", "api/beta", "api/alpha"]);
  keys.delete("api/all");
  return [...keys].filter((key) => servesApi(before, key) && !servesApi(after, key));
}
