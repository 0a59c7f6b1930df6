/** Lists what a node loses when it's erased and joins again. It has no side effects. */
import { nodeName, taintOf } from "$lib/config/mod.ts";
import { limitedList } from "$lib/text/mod.ts";
import { isSameHost } from "./facts.ts";
import { change, type Finding, ownNode, type Subject } from "./subject.ts";

const MAX_NAMED = 10;

/** The labels and taints that Kubernetes or the node's role put on a new Node. */
const AUTOMATIC =
  /^(((beta|node|topology)\.)?kubernetes\.io\/|node-role\.kubernetes\.io\/control-plane$)/;

export function checkHostname(subject: Subject): Finding[] {
  const { node, file: { path, config } } = subject;
  const current = ownNode(subject)?.metadata.name ?? node.hostname;
  const configured = config.machine.network?.hostname;
  if (configured) {
    if (isSameHost(configured, current)) return [];
    return [change(`the Node ${current} will be replaced by ${nodeName(config, configured)}`)];
  }
  return [change(
    `${path} sets no host name, so unless DHCP or the platform provides it, the node will no ` +
      `longer be called ${current}; to keep the name, set it in machine.network.hostname, or in ` +
      "place of auto in a HostnameConfig document",
  )];
}

/** Labels and taints that aren't in the file are deleted along with the Node. */
export function checkNodeObject(subject: Subject): Finding[] {
  const { machine } = subject.file.config;
  const node = ownNode(subject);
  const ofKubelet = String(machine.kubelet?.extraArgs?.["node-labels"] ?? "").split(",");
  const labels = Object.entries(node?.metadata.labels ?? {})
    .filter(([key]) => !AUTOMATIC.test(key) && machine.nodeLabels?.[key] === undefined)
    .map(([key, value]) => `${key}=${value}`)
    .filter((label) => !ofKubelet.includes(label));
  const configured = Object.entries(machine.nodeTaints ?? {}).map(taintOf).map(({ key }) => key);
  const taints = (node?.spec?.taints ?? [])
    .filter(({ key }) => !AUTOMATIC.test(key) && !configured.includes(key))
    .map(({ key, effect }) => `${key}:${effect}`);
  return [
    ...lostEntries("labels", labels, "machine.nodeLabels"),
    ...lostEntries("taints", taints, "machine.nodeTaints"),
  ];
}

function lostEntries(what: string, entries: readonly string[], field: string): Finding[] {
  if (entries.length === 0) return [];
  return [change(
    `these ${what} will be lost unless a controller, kubectl or ${field} sets them again: ` +
      limitedList(entries, MAX_NAMED),
  )];
}

export function checkLocalVolumes(subject: Subject): Finding[] {
  const { kubernetes } = subject;
  const name = ownNode(subject)?.metadata.name;
  if (kubernetes instanceof Error || name === undefined) return [];
  const volumes = kubernetes.localVolumes.filter(({ hosts }) => hosts.includes(name))
    .map((volume) => `${volume.name} (${volume.path})`);
  if (volumes.length === 0) return [];
  return [change(
    "the data in these local volumes will be erased if it is on the system disk: " +
      limitedList(volumes, MAX_NAMED),
  )];
}
