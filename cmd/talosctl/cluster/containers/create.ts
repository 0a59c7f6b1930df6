/** Creates a local cluster whose nodes are containers. */
import { dirname, join, resolve } from "node:path";
import { freePort } from "$lib/ports/mod.ts";
import type { Host } from "../../host.ts";
import { configure, type CreatedCluster, refuseExisting, workersReachTrustd } from "../create.ts";
import { destroyCluster } from "../destroy.ts";
import { writeContext } from "../generate.ts";
import { LoopbackAddresses } from "../loopback.ts";
import { configFile } from "../machines.ts";
import { type CreateOptions, endpoints, haveSwitch, needsKubernetes, planNodes } from "../plan.ts";
import { type NodeState, StateRecord } from "../state.ts";
import { VOLUMES } from "./node_spec.ts";
import { policyFault, policyWarning } from "./network_policies.ts";
import { Containers } from "./processes.ts";
import { NODE_IDS, unpackImage } from "./root_filesystem.ts";
import { requireHost, startBlank, startNodes } from "./start.ts";

/** Creates a cluster from the image in the directory of the initramfs. */
export async function createContainers(host: Host, given: CreateOptions): Promise<CreatedCluster> {
  const options = { ...given, isNative: true, network: { ...given.network, withoutDhcp: true } };
  const { boot, directory, name, until } = options;
  if (boot.source.kind !== "kernel") {
    throw new TypeError("Cannot start containers from a boot image");
  }
  await refuseExisting(options);
  requireHost(`create cluster "${name}"`, needsKubernetes(until), directory);
  // An interrupted command may have left files, but no state.
  const remove = () => destroyCluster(directory, () => {});
  await remove();
  const source = dirname(boot.source.initrd);
  const { record, context, credentials } = await prepare(host, options, source).catch(
    async (error) => {
      await remove().catch(() => {});
      throw error;
    },
  );
  const awaitsWorkers = workersReachTrustd(options);
  if (options.folder) await startBlank(record, record.state.nodes, options);
  const tag = options.folder
    ? ""
    : await startNodes(record, { ...options, credentials, awaitsWorkers });
  return { state: record.state, context, tag };
}

/** Creates the files and the network of a cluster. */
async function prepare(host: Host, options: CreateOptions, source: string) {
  const { directory, network } = options;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await unpackImage(source, directory);
  using addresses = await LoopbackAddresses.for(directory);
  const record = await begin(host, options, addresses);
  const { nodes, containers } = record.state;
  const where = endpoints(nodes, network, containers?.balancerPort);
  const fault = needsKubernetes(options.until) ? await policyFault(directory) : undefined;
  const planned = { ...options, policyFault: fault };
  const { configs, credentials } = await configure(host, planned, nodes, where.inside, []);
  const warning = policyWarning(fault, [...configs.values()]);
  if (warning !== undefined) options.say(warning);
  for (const node of nodes) await createVolumes(directory, node, Boolean(options.folder));
  await new Containers(directory, record.state).startNetwork(host);
  const context = await writeContext(options, credentials, nodes);
  await record.add({
    talosconfig: { path: resolve(options.talosconfig), context },
    ...where.inside !== where.outside ? { endpoint: where.outside } : {},
  });
  options.signal.throwIfAborted();
  return { record, context, credentials };
}

/** Plans the nodes and records the cluster. */
async function begin(
  host: Host,
  options: CreateOptions,
  addresses: LoopbackAddresses,
): Promise<StateRecord> {
  const { directory, folder, kubeconfig, name, network, until } = options;
  // Containers share the processors, the memory and the disk of the host.
  const sizes = { ...options, cpus: 0, memoryMib: 0, diskMib: 0 };
  const nodes = planNodes(sizes, network, () => addresses.reserve());
  for (const node of nodes) {
    await Deno.mkdir(join(directory, node.name), { recursive: true, mode: 0o700 });
  }
  const hasKubernetes = needsKubernetes(until);
  return await StateRecord.begin(host, directory, {
    provisioner: "container",
    name,
    nodes,
    processes: [],
    hasKubernetes,
    ...hasKubernetes ? { unfinished: { kubeconfig } } : {},
    ...folder && { folder, hasBlankNodes: true, unfinished: undefined },
    network: { name, cidr: network.cidr, gateway: network.gateway, mtu: network.mtu },
    containers: {
      network,
      ...hasKubernetes && (haveSwitch(nodes) || folder) ? { balancerPort: freePort() } : {},
    },
  });
}

/** Creates /var and STATE of a node. STATE has the configuration, as after an installation. */
export async function createVolumes(
  directory: string,
  node: NodeState,
  isBlank: boolean,
): Promise<void> {
  const volumes = Object.values(VOLUMES).map((name) => join(directory, node.name, name));
  for (const path of volumes) {
    await Deno.mkdir(path, { recursive: true, mode: 0o700 });
    await Deno.chmod(path, 0o755);
    await Deno.chown(path, NODE_IDS.first, NODE_IDS.first);
  }
  if (isBlank) return;
  const config = join(directory, node.name, VOLUMES["/system/state"], "config.yaml");
  await Deno.copyFile(configFile(directory, node), config);
  await Deno.chown(config, NODE_IDS.first, NODE_IDS.first);
}
