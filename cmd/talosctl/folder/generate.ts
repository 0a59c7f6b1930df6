/** The content of the folder that `gen cluster` writes, and its check. */
import { isIP } from "node:net";
import { stringify } from "yaml";
import { UsageError } from "$lib/cli/mod.ts";
import { IMAGES, type SecretsBundle, splitUrl } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { type ConfiguredNode, folderWarnings, nodeAt } from "./checks.ts";
import {
  CLUSTER_FILE,
  type ClusterFile,
  type FolderNode,
  parseClusterFile,
} from "./cluster_file.ts";
import { type NewFolder, schedulesOnControlPlanes, secretPatchFiles } from "./create.ts";
import { patchFolders } from "./mod.ts";
import { type Rendered, renderNode } from "./render.ts";
import { TemplateSecrets } from "./template_secrets.ts";

/** The patch that lets a cluster without workers run ordinary pods. */
export const SCHEDULING_PATCH = "control-plane/00-scheduling.yaml";

export interface ClusterOptions {
  readonly clusterName: string;
  readonly clusterEndpoint: string;
  readonly kubernetesVersion: string;
  /** Each as `HOST[=IP[=MAC]]` or `IP`. Default: the host of the endpoint. */
  readonly controlPlanes: readonly string[];
  readonly workers: readonly string[];
  readonly installDisk: string;
  /** The virtual IP of the control planes, or an empty string. */
  readonly vip: string;
  readonly vipInterface: string;
  readonly secrets: SecretsBundle;
  /** Whether the secrets are new. If not, the cluster may exist, so it gets no new defaults. */
  readonly isNew: boolean;
}

export interface GeneratedFolder {
  readonly folder: NewFolder;
  readonly nodes: readonly ConfiguredNode[];
  readonly warnings: readonly string[];
}

/**
 * Returns the files of a new folder, after it has rendered each node from them.
 *
 * @throws {Error} if `render` would refuse the folder
 */
export function generateFolder(options: ClusterOptions): GeneratedFolder {
  const folder = {
    cluster: clusterFields(options),
    secrets: options.secrets,
    patches: patches(options),
  };
  const file = parseClusterFile({
    path: CLUSTER_FILE,
    text: stringify(folder.cluster),
    hidden: [],
  });
  const vipOwner = nodeAt(options.vip, file.nodes);
  if (vipOwner) {
    throw new UsageError(
      `--vip ${options.vip} is already assigned to ${vipOwner.host}: choose an unused address, ` +
        "and list the machines with --control-planes",
    );
  }
  const nodes = file.nodes.map((node) => ({ node, ...renderNewNode(file, folder, node) }));
  const warnings = new Set([
    ...file.warnings,
    ...nodes.flatMap(({ warnings }) => warnings),
    ...folderWarnings(nodes, file.nodes),
  ]);
  const { host: endpointHost, port } = splitUrl(options.clusterEndpoint);
  // For a node or the virtual IP, `folderWarnings()` has compared the ports.
  if (port === "" && endpointHost !== options.vip && !nodeAt(endpointHost, file.nodes)) {
    warnings.add(
      `the endpoint ${options.clusterEndpoint} has no port, so clients will use 443; ` +
        "add :6443 unless a load balancer forwards port 443 to the API servers",
    );
  }
  if (options.vip && isIP(endpointHost) && endpointHost !== options.vip) {
    warnings.add(`the endpoint ${options.clusterEndpoint} is not the virtual IP ${options.vip}`);
  }
  return { folder, nodes, warnings: [...warnings] };
}

function clusterFields(options: ClusterOptions): object {
  const { clusterName, clusterEndpoint, kubernetesVersion, controlPlanes } = options;
  const planes = controlPlanes[0] ? controlPlanes : [splitUrl(clusterEndpoint).host];
  return {
    clusterName,
    clusterEndpoint,
    kubernetesVersion,
    talosVersion: buildInfo().tag,
    networkPolicies: options.secrets.networkPolicies,
    nodes: [...nodeEntries("control-plane", planes), ...nodeEntries("worker", options.workers)],
  };
}

/** An item of `nodes` in topf.yaml. */
export interface NodeEntry extends Pick<FolderNode, "host" | "role"> {
  readonly ip: string | undefined;
  readonly data?: object | undefined;
}

/** Parses the values of `--control-planes` or `--workers`. */
export function nodeEntries(role: FolderNode["role"], specs: readonly string[]): NodeEntry[] {
  return specs.map((spec, index) => {
    const [host = "", ip, macAddr] = isIP(spec) ? [`${role}-${index + 1}`, spec] : spec.split("=");
    return { host, ip, role, data: macAddr ? { macAddr } : undefined };
  });
}

function patches(
  { installDisk, isNew, vip, vipInterface, workers }: ClusterOptions,
): Record<string, string> {
  const texts: Record<string, string> = {
    "all/00-hostname.yaml.tpl": stringify({
      machine: { network: { hostname: "{{ .Node.Host }}" } },
    }),
    "all/00-install.yaml": stringify({ machine: { install: { disk: installDisk } } }),
  };
  if (isNew) {
    texts["control-plane/00-etcd.yaml"] = stringify({ cluster: { etcd: { image: IMAGES.etcd } } });
  }
  if (isNew && schedulesOnControlPlanes(workers)) {
    texts[SCHEDULING_PATCH] =
      "# Once you have workers, delete this file to keep new pods off the control plane nodes.\n" +
      stringify({ cluster: { allowSchedulingOnControlPlanes: true } });
  }
  if (vip) {
    const interfaces = [{ interface: vipInterface, vip: { ip: vip } }];
    texts["control-plane/00-vip.yaml"] = stringify({ machine: { network: { interfaces } } });
  }
  return texts;
}

/** Renders a node from a folder that has not been written yet. */
export function renderNewNode(file: ClusterFile, folder: NewFolder, node: FolderNode): Rendered {
  const all = Object.entries({ ...folder.patches, ...secretPatchFiles(folder) })
    .sort(([a], [b]) => a < b ? -1 : 1);
  const patches = patchFolders(node)
    .flatMap((name) => all.filter(([path]) => path.startsWith(`${name}/`)))
    .map(([path, text]) => ({ path, text, hidden: [] }));
  const templates = { env: new Map(), secrets: new TemplateSecrets([]) };
  try {
    return renderNode({ ...file, secrets: folder.secrets, patches, templates }, node, {});
  } catch (error) {
    throw new Error(`Cannot render ${node.host}, so nothing was written: ${messageOf(error)}`);
  }
}
