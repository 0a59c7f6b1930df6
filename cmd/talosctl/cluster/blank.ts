/** The folder of a local cluster whose nodes start without a configuration. */
import { resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { parse, stringify } from "yaml";
import { encodeConfig, generateConfig, isMapping, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import { createFolder } from "../folder/create.ts";
import type { Host } from "../host.ts";
import type { Generator } from "./generate.ts";
import type { CreateOptions } from "./plan.ts";
import type { NodeState } from "./state.ts";

const ANY_NODE = {
  name: "{{ .Node.Host }}",
  ip: "{{ .Node.IP }}",
  address: "{{ .Node.Data.localAddress }}",
};

/** Returns the entry of a node in topf.yaml. */
export function folderEntry({ name, ip, type, address }: NodeState): object {
  const role = type === "join" ? "worker" : "control-plane";
  return { host: name, ip, role, data: { localAddress: address } };
}

/** Returns the command that configures blank nodes. */
export function syncCommand(folder: string, nodes: readonly NodeState[]): string {
  return `talosctl sync --folder ${shellWord(resolve(folder))} --new ${
    nodes.map(({ name }) => name)
  }`;
}

/** Writes a folder that renders to what `configOf` returns, also for nodes that are added later. */
export async function writeFolder(
  host: Host,
  { name: clusterName, config, directory, folder = "", patch, isNative }: CreateOptions,
  nodes: readonly NodeState[],
  { secrets, configOf }: Generator,
): Promise<void> {
  const { kubernetesVersion = KUBERNETES_VERSION } = config;
  const { endpoint } = configOf(nodes[0]!, nodes).cluster.controlPlane;
  const [plane, worker] = (["controlplane", "join"] as const).map((type) => {
    const node = { ...nodes[0]!, ...ANY_NODE, type };
    const input = { clusterName, endpoint, secrets, kubernetesVersion, etcdImage: "" };
    const plain = generateConfig(type, input);
    const local = configOf(node, isNative || nodes.length > 1 ? [node, node] : [node]);
    return stringify(changes(parse(encodeConfig(plain)), parse(encodeConfig(local))));
  });
  const given = patch.map((one) =>
    stringify(one.op === "merge" ? one.value : [one], { lineWidth: 0 })
  );
  await createFolder(host, folder, {
    cluster: {
      clusterName,
      clusterEndpoint: endpoint,
      kubernetesVersion,
      networkPolicies: secrets.networkPolicies,
      data: { localCluster: resolve(directory) },
      nodes: nodes.map(folderEntry),
    },
    secrets,
    patches: {
      "all/00-local.yaml.tpl": "# The addresses and timeouts of a local cluster.\n" +
        `{{- if eq .Node.Role "worker" }}\n${worker}{{- else }}\n${plane}{{- end }}\n`,
      ...given.length > 0 && { "all/00-patch.yaml": given.join("---\n") },
    },
  });
}

/** Returns the values of `after` that `before` lacks. */
function changes(before: unknown, after: unknown): unknown {
  if (isDeepStrictEqual(before, after)) return undefined;
  if (!isMapping(before) || !isMapping(after)) return after;
  return Object.fromEntries(
    Object.keys(after).map((key) => [key, changes(before[key], after[key])]),
  );
}
