/** Finds what a node loses when it's erased and joins again. It has no side effects. */
import {
  configuredVolumes,
  hasDiskSelector,
  type MachineConfig,
  nodeName,
  taintOf,
} from "$lib/config/mod.ts";
import { limitedList } from "$lib/text/mod.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { isSameHost } from "../nodes/talos_nodes.ts";
import {
  addressesOf,
  change,
  type Finding,
  obstacle,
  ownNode,
  type Subject,
  unchecked,
} from "./subject.ts";

const MAX_NAMED = 10;

/** The labels and taints that Kubernetes or the node's role put on a new Node. */
const AUTOMATIC = /^(((beta|node)\.)?kubernetes\.io\/|node-role\.kubernetes\.io\/control-plane$)/;

/** Catches a file that was saved from another node. */
export function checkIdentity(subject: Subject): Finding[] {
  const { kubernetes, file: { path, config } } = subject;
  if (kubernetes instanceof Error) return [];
  const hostname = config.machine.network?.hostname ?? "";
  const own = ownNode(subject);
  // A node that was renamed leaves a Node with the same address behind.
  const foreignIps = staticIps(config).filter((address) => !addressesOf(own).includes(address));
  const owner = kubernetes.nodes.filter((one) => one !== own).find((one) =>
    isSameHost(one.metadata.name, hostname) ||
    addressesOf(one).some((address) => foreignIps.includes(address))
  );
  if (!owner) return [];
  return [obstacle(
    `${path} has the host name or address of the Node ${owner.metadata.name}; use a separate ` +
      "file for each node",
  )];
}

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
  if (subject.kubernetes instanceof Error) return [];
  const { machine } = subject.file.config;
  const node = ownNode(subject);
  if (!node) {
    return [unchecked(
      "the kubelet's version, and the Node's labels and taints: no Node has this node's host " +
        "name or address",
    )];
  }
  const ofKubelet = String(machine.kubelet?.extraArgs?.["node-labels"] ?? "").split(",");
  const labels = Object.entries(node.metadata.labels ?? {})
    .filter(([key]) => !AUTOMATIC.test(key) && machine.nodeLabels?.[key] === undefined)
    .map(([key, value]) => `${key}=${value}`)
    .filter((label) => !ofKubelet.includes(label));
  const configured = Object.entries(machine.nodeTaints ?? {}).map(taintOf).map(({ key }) => key);
  const taints = (node.spec?.taints ?? [])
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

export function checkLocalVolumes({ lostVolumes, allowsDataLoss }: Subject): Finding[] {
  if (lostVolumes instanceof Error) {
    const what = `which volumes the reset would erase: ${lostVolumes.message}`;
    if (allowsDataLoss) return [unchecked(what)];
    return [obstacle(`cannot check ${what}; fix this, or add --allow-data-loss`)];
  }
  if (lostVolumes.length === 0) return [];
  const loss = `these PersistentVolumeClaims will lose their data: ${lostVolumes.join(", ")}`;
  if (allowsDataLoss) return [change(loss)];
  return [obstacle(`${loss}; move the data and delete the claims, or add --allow-data-loss`)];
}

/** Talos' reset erases the disk that it runs from, and the disk that holds EPHEMERAL. */
export function checkConfiguredVolumes({ live: { machine } }: Subject): Finding[] {
  const findings: Finding[] = [];
  const ids = configuredVolumes(machine).map(({ id }) => id);
  if (ids.length > 0) {
    findings.push(change(
      "the data in these volumes will be erased if it is on the system disk: " +
        limitedList(ids, MAX_NAMED),
    ));
  }
  const selector = machine.volumes?.ephemeral?.diskSelector?.match;
  if (selector && selector !== "system_disk") {
    findings.push(change(
      "the reset also erases the entire disk that holds EPHEMERAL, including any other volumes " +
        "on that disk",
    ));
  }
  return findings;
}

/** Our nodes can't open a volume that Talos encrypted, and its key may be on the system disk. */
export function checkEncryptedVolumes({ live, file: { path, config } }: Subject): Finding[] {
  const encrypted = ({ machine }: MachineConfig) =>
    configuredVolumes(machine).filter(({ encryption }) => encryption).map(({ id }) => id);
  return encrypted(live).map((id) => {
    const loss = `the volume ${id} will be unreadable, because Talos has encrypted it`;
    if (!encrypted(config).includes(id)) return change(loss);
    return obstacle(`${loss}; copy its data elsewhere, then remove the volume from ${path}`);
  });
}

/** An installed Talos ignores `machine.install`, so it can name a disk that holds other data. */
export function checkInstallDisk({ node, file: { path, config } }: Subject): Finding[] {
  if (node.isContainer) return [];
  const { install } = config.machine;
  const disk = hasDiskSelector(install) ? undefined : install?.disk;
  if (node.systemDisk === undefined || !/^\/dev\/\w+$/.test(disk ?? "")) {
    const systemDisk = node.systemDisk ?? "the disk that Talos runs from";
    return [unchecked(`whether machine.install selects ${systemDisk}`)];
  }
  if (disk === node.systemDisk) return [];
  return [obstacle(
    `${path} installs to ${disk}, but Talos runs from ${node.systemDisk}; correct ` +
      "machine.install.disk, or to change disks, name the new one by its /dev/disk/by-id path",
  )];
}
