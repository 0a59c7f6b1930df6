/** Finds the problems that a configuration is certain to cause, before it is applied. */
import { withTimeLimit } from "$lib/clock/mod.ts";
import { canonicalIp, isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import {
  isControlPlane,
  type MachineConfig,
  type PreflightResult,
  refusal,
  warning,
} from "$lib/config/mod.ts";
import { type KubeNode, TYPES } from "$lib/kube/mod.ts";
import { type Problem, PROBLEM_TYPES, problemText } from "$lib/problems/mod.ts";
import { TRUSTD_PORT } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { apiServerIps, clusterNetwork, sharedAddressesOf } from "../config/cluster_network.ts";
import { boundedText } from "../config/refusals.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { newDiskProblems } from "../disk/user_disks.ts";
import { ETCD_PEER_PORT } from "../etcd/data.ts";
import { type KubeMachine, ownKube } from "../kubernetes/node/node.ts";
import type { Machine } from "../machine.ts";
import { connects } from "../probes/packets.ts";
import { isOn } from "../probes/peers.ts";
import type { Request } from "../trial/request.ts";
import { lateHarm } from "./late_harm.ts";

const LIMIT_MS = 5_000;
/** The timeout for all predictions, because an unresponsive disk must not prevent a change. */
const PREDICT_MS = 10_000;

/** Refuses a change that causes a new problem that would fail its trial, and warns of others. */
export async function checkPredictions(
  { running, next, mode, isTry }: Request,
  machine: Machine,
): Promise<PreflightResult[]> {
  const expected = await predict(machine, next.config);
  const serious = expected.filter(({ code }) => PROBLEM_TYPES[code].failsTrial);
  // Before a staged change takes effect, the machine can still get a disk or another address.
  const mayRefuse = running && !isTry && mode !== "onReboot" && serious.length > 0;
  const known = mayRefuse ? await predict(machine, running.config) : serious;
  const added = serious.filter(({ code, subject }) =>
    !known.some((one) => one.code === code && one.subject === subject)
  );
  const warnings = expected.filter((one) => !added.includes(one)).map(problemText).map(warning);
  if (added.length === 0) return warnings;
  const lines = added.map(problemText);
  const head =
    "Cannot apply the configuration: it would be rolled back; use --skip-trial to apply it anyway";
  return [...warnings, refusal(boundedText([head, ...lines].join("\n")), "skipTrial", lines)];
}

function predict(machine: Machine, next: MachineConfig): Promise<Problem[]> {
  const { config, host, settings, log } = machine;
  const disks = host.platform.has.disks && next.machine.disks || [];
  const known = config.running.value?.config.machine.disks ?? [];
  const findProblems = async () => [
    ...await settings.predict(next),
    ...await clusterPredictions(machine, next),
    ...await newDiskProblems(disks, known, () => blockFacts(log)),
  ];
  return withTimeLimit(findProblems(), PREDICT_MS, "timed out after").catch((error) => {
    log(`Cannot check the configuration in advance: ${messageOf(error)}`);
    return [];
  });
}

/** Returns the problems that `next` is certain to cause in the running cluster. */
async function clusterPredictions(
  machine: KubeMachine,
  next: MachineConfig,
): Promise<Problem[]> {
  const running = machine.config.running.value?.config;
  if (!running) return [];
  const harm = lateHarm(running, next);
  if (!isControlPlane(running)) return harm;
  const signal = AbortSignal.timeout(LIMIT_MS);
  const known = sharedAddressesOf(running).map(canonicalIp);
  const added = sharedAddressesOf(next).filter((one) => !known.includes(canonicalIp(one)));
  const [before, after] = [running, next].map((config) => {
    const { podSubnets, serviceSubnets } = clusterNetwork(config);
    return `${podSubnets} ${serviceSubnets}`;
  });
  // If the Nodes cannot be listed, skip the predictions that need them: the change may be meant to
  // repair the cluster.
  const nodes = before === after && harm.length === 0
    ? []
    : await listNodes(machine, signal).catch(() => []);
  const conflicts = await Promise.all(added.map((address) => addressConflict(address, signal)));
  return [
    ...subnetProblems(running, next, nodes),
    ...nodes.length > 0 ? harm : [],
    ...conflicts.flat(),
  ];
}

async function listNodes(machine: KubeMachine, signal: AbortSignal) {
  using own = await ownKube(machine);
  return (await own.kube.list<KubeNode>(TYPES.nodes, { limit: "100" }, { signal })).items;
}

/**
 * Returns a problem if a new virtual IP belongs to a host that is not a control plane. That host
 * would lose its address, whereas another control plane may rightly hold the virtual IP.
 */
async function addressConflict(address: string, signal: AbortSignal): Promise<Problem[]> {
  if (!await isOn(address, signal)) return [];
  const ports = [TRUSTD_PORT, ETCD_PEER_PORT].map((port) => connects({ signal }, address, port));
  if ((await Promise.all(ports)).includes(true)) return [];
  return [{
    code: "network.addressConflict",
    subject: address,
    detail: `the virtual IP ${address} belongs to a host that is not a control plane node`,
    remedy: "set vip to an unused address in machine.network.interfaces",
  }];
}

/** Returns a problem if the new pod or Service subnets lack addresses that the cluster uses. */
export function subnetProblems(
  running: MachineConfig,
  next: MachineConfig,
  nodes: readonly KubeNode[],
): Problem[] {
  if (nodes.length === 0) return [];
  const before = clusterNetwork(running);
  const after = clusterNetwork(next);
  const has = (subnets: readonly string[], address: string) =>
    subnets.some((subnet) => isInNetwork(address, parseCidr(subnet)));
  const problem = (field: string, what: string): Problem[] => [{
    code: "config.subnetInUse",
    subject: field,
    detail: `cluster.network.${field} no longer includes ${what}`,
  }];
  const isAllocating =
    next.cluster.controllerManager?.extraArgs?.["allocate-node-cidrs"] !== "false";
  const lost = nodes.flatMap(({ metadata: { name }, spec }) =>
    (spec?.podCIDRs ?? []).filter((subnet) => {
      const { address } = parseCidr(subnet);
      return isAllocating && has(before.podSubnets, address) && !has(after.podSubnets, address);
    }).map((subnet) => `${subnet}, the pod subnet of node ${name}`)
  );
  const [api = ""] = apiServerIps(before);
  return [
    ...lost[0] === undefined ? [] : problem("podSubnets", lost[0]),
    ...apiServerIps(after)[0] === api ? [] : problem(
      "serviceSubnets",
      `${api} as its first address, which pods use to reach the API server`,
    ),
  ];
}
