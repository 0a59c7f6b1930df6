import { join } from "node:path";
import {
  applyPatch,
  contractOf,
  createAdminIdentity,
  createSecrets,
  encodeConfig,
  generateConfig,
  type MachineConfig,
  multierror,
  newClusterSecrets,
  parseConfig,
  type PatchOperation,
  type SecretsBundle,
  validateConfig,
  withNetworkPolicies,
} from "$lib/config/mod.ts";
import {
  addContext,
  contextOf,
  type Credentials,
  credentials,
  Talosconfig,
} from "$lib/talosconfig/mod.ts";
import { mergeContexts } from "../client/contexts.ts";
import { readText } from "../files.ts";
import { schedulesOnControlPlanes } from "../folder/create.ts";
import {
  additionalSans,
  type CreateOptions,
  haveSwitch,
  machineNetwork,
  mastersOf,
} from "./plan.ts";
import type { NodeState } from "./state.ts";

/** The machines' configurations by name, and the administrator's credentials. */
export interface Generated {
  readonly configs: ReadonlyMap<string, string>;
  readonly credentials: Credentials;
}

/** What the configurations of further nodes need. */
export interface Generator {
  readonly secrets: SecretsBundle;
  /** Returns the configuration of a node, without the user's patch. */
  configOf(node: NodeState, nodes: readonly NodeState[]): MachineConfig;
}

/**
 * Generates the configurations and applies the user's patch. `endpoint` is the Kubernetes endpoint.
 */
export async function generate(
  { name, network, config: given, patch, isNative = false, policyFault }: Pick<
    CreateOptions,
    "name" | "network" | "config" | "patch" | "isNative" | "policyFault"
  >,
  nodes: readonly NodeState[],
  endpoint: string,
  kernelArguments: readonly string[],
): Promise<Generated & Generator> {
  const now = new Date();
  const enforcesPolicies = !policyFault && contractOf(given.talosVersion).networkPolicies;
  const secrets = await (enforcesPolicies ? newClusterSecrets : createSecrets)({ now });
  const workers = nodes.filter(({ type }) => type === "join");
  const configOf: Generator["configOf"] = (node, nodes) => {
    const generated = generateConfig(node.type, {
      clusterName: name,
      endpoint,
      secrets,
      additionalSans: additionalSans(node, nodes),
      installDisk: "/dev/vda",
      ...kernelArguments.length > 0 ? { installExtraKernelArgs: kernelArguments } : {},
      network: machineNetwork(node, network, nodes),
      allowSchedulingOnMasters: schedulesOnControlPlanes(workers),
      ...given,
    });
    return forSlowHosts(generated, nodes, isNative);
  };
  const configs = new Map(nodes.map((node) => {
    const text = patched(encodeConfig(configOf(node, nodes)), patch);
    return [node.name, enforcesPolicies ? withNetworkPolicies(text) : text];
  }));
  const admin = await createAdminIdentity({ ca: secrets.ca, now });
  return { configs, credentials: { ca: secrets.ca.crt, ...admin }, secrets, configOf };
}

/** Emulated machines are slow, so etcd needs longer timeouts to avoid needless elections. */
const ETCD_ARGUMENTS = { "heartbeat-interval": "500", "election-timeout": "5000" } as const;
/**
 * Longer leases for the Kubernetes leader election: a component that cannot renew its lease in time
 * exits.
 */
const LEADER_ELECTION_ARGUMENTS = {
  "leader-elect-lease-duration": "180s",
  "leader-elect-renew-deadline": "150s",
  "leader-elect-retry-period": "5s",
} as const;
/** Twice the default, because the nodes share the processors of the host. */
const NATIVE_ELECTION_ARGUMENTS = {
  "leader-elect-lease-duration": "30s",
  "leader-elect-renew-deadline": "20s",
} as const;

/**
 * The components of a single control plane need no lease, and do not exit when the API server is
 * slow.
 */
export const NO_ELECTION_ARGUMENTS = { "leader-elect": "false" } as const;

/**
 * The first `kubectl apply` reads the OpenAPI document. An emulated API server needs more than a
 * minute to create it, but by default ends requests after a minute.
 */
export const API_SERVER_ARGUMENTS = { "request-timeout": "5m0s" } as const;

/**
 * The statistics of containers take a third of an idle kubelet's time if it reads them every ten
 * seconds.
 */
const KUBELET_ARGUMENTS = { "housekeeping-interval": "30s" } as const;

/**
 * Reduces the load of the nodes, and lengthens their timeouts so that a busy host causes no leader
 * elections.
 */
function forSlowHosts(
  given: MachineConfig,
  nodes: readonly NodeState[],
  isNative: boolean,
): MachineConfig {
  const { kubelet } = given.machine;
  const extraArgs = { ...KUBELET_ARGUMENTS, ...kubelet?.extraArgs };
  const config = { ...given, machine: { ...given.machine, kubelet: { ...kubelet, extraArgs } } };
  const { apiServer, etcd, controllerManager, scheduler } = config.cluster;
  if (!etcd) return config;
  const isAlone = mastersOf(nodes).length === 1;
  const leases = isNative ? NATIVE_ELECTION_ARGUMENTS : LEADER_ELECTION_ARGUMENTS;
  const election = isAlone ? NO_ELECTION_ARGUMENTS : leases;
  const slower = <Component extends typeof scheduler>(
    component: Component,
    args: Readonly<Record<string, string>> = election,
  ) => ({ ...component, extraArgs: { ...args, ...component?.extraArgs } });
  return {
    ...config,
    cluster: {
      ...config.cluster,
      etcd: { ...etcd, extraArgs: { ...isAlone ? {} : ETCD_ARGUMENTS, ...etcd.extraArgs } },
      apiServer: slower(apiServer, API_SERVER_ARGUMENTS),
      controllerManager: slower(controllerManager),
      scheduler: slower(scheduler),
    },
  };
}

/**
 * Reads the configurations and credentials that `gen config` wrote to a directory, and applies the
 * patch.
 *
 * @throws {Error} if a control plane would not start Kubernetes, because its configuration is for
 * Talos 0.8
 */
export async function readGenerated(
  directory: string,
  { patch }: Pick<CreateOptions, "patch">,
  nodes: readonly NodeState[],
): Promise<Generated> {
  const configs = new Map<string, string>();
  for (const { name, type } of nodes) {
    const path = join(directory, `${type}.yaml`);
    const text = patched(await readText(path), patch);
    const cluster = parseConfig(text).config?.cluster;
    if (type !== "join" && cluster && !(cluster.aggregatorCA && cluster.serviceAccount)) {
      throw new Error(
        `Cannot use "${path}": cluster.aggregatorCA or cluster.serviceAccount is missing, ` +
          "as in a Talos 0.8 configuration; generate it again without --talos-version",
      );
    }
    configs.set(name, text);
  }
  const talosconfig = Talosconfig.parse(await readText(join(directory, "talosconfig")));
  return { configs, credentials: credentials(talosconfig.current, talosconfig.select()) };
}

/**
 * Checks the patched configuration here, because a node would report errors only on its console.
 */
function patched(config: string, patch: readonly PatchOperation[]): string {
  if (patch.length === 0) return config;
  const text = applyPatch(config, patch);
  const { errors } = validateConfig(parseConfig(text), { mode: "metal" });
  if (errors.length === 0) return text;
  throw new Error(`Cannot use --config-patch: ${multierror(errors)}`);
}

/**
 * Adds the cluster's context to the talosconfig. If the name is taken, it gets a numeric suffix.
 * The endpoints are the control planes, by their addresses on this host. The node is the first
 * machine, by the address that the control planes use. Returns the name of the context.
 */
export async function writeContext(
  { name, talosconfig, say }: Pick<CreateOptions, "name" | "talosconfig" | "say">,
  identity: Credentials,
  nodes: readonly NodeState[],
): Promise<string> {
  const endpoints = mastersOf(nodes).map(({ address }) => address);
  const first = haveSwitch(nodes) ? nodes[0]?.ip : nodes[0]?.address;
  const context = contextOf(identity, { endpoints, nodes: first === undefined ? [] : [first] });
  const added = addContext(Talosconfig.empty(), name, context);
  return await mergeContexts(talosconfig, added, { say });
}
