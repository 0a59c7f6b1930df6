/**
 * Finds harmful changes that would pass a trial, because the harm begins later or affects only pods
 * that already run.
 */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { parseDuration } from "$lib/text/mod.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import { CONTROLLERS_FIELD, runsController } from "./disabled_parts.ts";

/** Checks for one kind of harm. Returns undefined if `next` does not cause it. */
type Rule = (
  next: MachineConfig,
  running: MachineConfig,
) => readonly [field: string, harm: string, remedy: string] | undefined;

const API_SERVER = "cluster.apiServer.extraArgs";
const CONTROLLERS = "cluster.controllerManager.extraArgs";
/** The kubelet's default for the duration of its Lease, which it renews four times as often. */
const LEASE_SECONDS = 40;
/**
 * The smallest safe size of etcd's database. Even an idle cluster fills a smaller one between two
 * defragmentations.
 */
const MIN_QUOTA_BYTES = 64 * 2 ** 20;
/** The controllers that workloads need, but that no probe uses. Others only get a warning. */
const NEEDED_CONTROLLERS = [
  "daemonset-controller",
  "garbage-collector-controller",
  "job-controller",
  "namespace-controller",
  "node-lifecycle-controller",
  "serviceaccount-controller",
  "statefulset-controller",
];

/**
 * Returns the issuers and audiences that the API server accepts in tokens. New tokens get the first
 * issuer and all audiences.
 */
function tokenClaims({ cluster: { apiServer, controlPlane: { endpoint } } }: MachineConfig) {
  const list = (flag: string) => apiServer?.extraArgs?.[flag]?.split(",").filter(Boolean) ?? [];
  const issuers = list("service-account-issuer");
  return {
    issuers: issuers.length > 0 ? issuers : [endpoint],
    audiences: [endpoint, ...list("api-audiences")],
  };
}

const tokens: Rule = (next, running) => {
  const before = tokenClaims(running);
  const after = tokenClaims(next);
  const issuer = before.issuers[0]!;
  const isMoved = before.audiences[0] !== after.audiences[0];
  // The remedy keeps the old issuer first, so that control planes that do not have the change yet
  // accept new tokens.
  const missing = [
    ...after.issuers.includes(issuer)
      ? []
      : [`"service-account-issuer: ${[issuer, ...isMoved ? [] : after.issuers]}"`],
    ...before.audiences.some((one) => after.audiences.includes(one))
      ? []
      : [`"api-audiences: ${before.audiences[0]}"`],
  ];
  return missing.length === 0 ? undefined : [
    isMoved ? "cluster.controlPlane.endpoint" : API_SERVER,
    "the API server would reject the tokens of all running pods for up to an hour",
    `set ${missing.join(" and ")} in ${API_SERVER} in the same change`,
  ];
};

const domain: Rule = (next, running) => {
  const { dnsDomain } = clusterNetwork(running);
  const isSafe = next.cluster.coreDNS?.disabled || clusterNetwork(next).dnsDomain === dnsDomain;
  return isSafe ? undefined : [
    "cluster.network.dnsDomain",
    `running pods and other nodes would still look up names under ${dnsDomain}`,
    "keep the current domain, or change all nodes with --skip-trial and then restart all pods",
  ];
};

const gracePeriod: Rule = ({ machine, cluster }) => {
  const period = cluster.controllerManager?.extraArgs?.["node-monitor-grace-period"] ?? "";
  const seconds = Number(machine.kubelet?.extraConfig?.nodeLeaseDurationSeconds ?? LEASE_SECONDS) /
    4;
  return (parseDuration(period) ?? Infinity) > seconds * 1_000 ? undefined : [
    `${CONTROLLERS}.node-monitor-grace-period`,
    `healthy nodes would be marked NotReady after ${period}, because they only ` +
    `report every ${seconds}s`,
    `set the grace period to at least ${2 * seconds}s`,
  ];
};

const controllers: Rule = (next, running) => {
  const off = NEEDED_CONTROLLERS
    .filter((name) => runsController(running, name) && !runsController(next, name));
  return off.length === 0 ? undefined : [
    CONTROLLERS_FIELD,
    `this list turns off ${off.join(", ")}, which workloads need`,
    'start the list with "*", and exclude a controller only if another component replaces it',
  ];
};

const quota: Rule = ({ cluster }) => {
  const bytes = Number(cluster.etcd?.extraArgs?.["quota-backend-bytes"]);
  return !(bytes > 0 && bytes < MIN_QUOTA_BYTES) ? undefined : [
    "cluster.etcd.extraArgs.quota-backend-bytes",
    `with a quota of only ${bytes} bytes, etcd would soon reject all writes`,
    "specify the size in bytes, such as 8589934592 for 8 GiB",
  ];
};

// Finds a kubelet without debugging handlers. No probe can test them, because a worker has no right
// to read logs through its kubelet.
const logs: Rule = ({ machine: { kubelet } }) => {
  const flag = kubelet?.extraArgs?.["enable-debugging-handlers"];
  return `${flag ?? kubelet?.extraConfig?.enableDebuggingHandlers}` !== "false" ? undefined : [
    `machine.kubelet.${flag ? "extraArgs" : "extraConfig"}`,
    "without debugging handlers, kubectl logs, exec and port-forward would fail",
    "leave the debugging handlers enabled",
  ];
};

/**
 * The lowest safe values of kernel limits; the defaults are far higher. A trial opens too few
 * connections and files to notice a limit that is too low.
 */
const MIN_SYSCTLS: Readonly<Record<string, readonly [minimum: number, what: string]>> = {
  "net.ipv4.ip_local_port_range": [1_000, "local ports"],
  "net.netfilter.nf_conntrack_max": [4_096, "tracked connections"],
  "fs.file-max": [8_192, "open files"],
  "fs.inotify.max_user_instances": [64, "inotify instances"],
  "fs.inotify.max_user_watches": [1_024, "inotify watches"],
  "kernel.pid_max": [2_048, "threads"],
  "kernel.threads-max": [2_048, "threads"],
};

const sysctls = Object.entries(MIN_SYSCTLS).map(
  ([name, [minimum, what]]): Rule => ({ machine }) => {
    const value = machine.sysctls?.[name] ?? machine.sysctls?.[name.replaceAll(".", "/")];
    const [first = NaN, last] = `${value}`.trim().split(/\s+/).map(Number);
    const count = last === undefined ? first : last - first + 1;
    return !(count > 0 && count < minimum) ? undefined : [
      `machine.sysctls.${name}`,
      `"${value}" allows only ${count} ${what}, so the node would fail under load`,
      `raise the limit to at least ${minimum}`,
    ];
  },
);

/** Returns the harm that `next` would do to a running cluster, and that `running` does not do. */
export function lateHarm(running: MachineConfig, next: MachineConfig): Problem[] {
  const rules = isControlPlane(running) && isControlPlane(next)
    ? [tokens, domain, gracePeriod, controllers, quota, logs]
    : [logs];
  return [...rules, ...sysctls].flatMap((rule): Problem[] => {
    const found = rule(next, running);
    if (!found || rule(running, running)) return [];
    const [subject, harm, remedy] = found;
    return [{ code: "config.harmsCluster", subject, detail: `${subject}: ${harm}`, remedy }];
  });
}
