/** Checks the file that a Talos node's replacement will get. It has no side effects. */
import {
  applyPatch,
  configuredEtcd,
  configuredMinor,
  currentConfig,
  etcdImageFor,
  etcdMinorVersion,
  formatFinding,
  formatPath,
  isClusterCredential,
  isControlPlane,
  kubernetesVersionFault,
  type MachineConfig,
  parseConfig,
  planChange,
  skewViolations,
  stateKeyFault,
} from "$lib/config/mod.ts";
import { isTalosInstaller } from "$lib/config/image_names.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import { limitedList } from "$lib/text/mod.ts";
import { minorVersion } from "$lib/version/kubernetes.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import { lacksMirror } from "../folder/checks.ts";
import { factoryId } from "../folder/import/installer.ts";
import { ineffectiveSettings } from "../folder/import/machine_file.ts";
import { type EtcdFacts, type Fact, supportedPart } from "./facts.ts";
import { change, type Finding, obstacle, ownNode, type Subject, unchecked } from "./subject.ts";

const MAX_FIELDS = 10;
const START_OVER = "to start from the live configuration, name a file that doesn't exist yet";

/** Fields that a replacement must share with the other nodes to find them and work with them. */
const CLUSTER_WIDE =
  /^cluster\.(controlPlane\.endpoint|network\.(podSubnets|serviceSubnets|dnsDomain))\b/;

/** Returns the live configuration, with the image of the running etcd unless it names one. */
export function textToSave(liveText: string, live: MachineConfig, etcd: Fact<EtcdFacts>): string {
  if (!isControlPlane(live) || live.cluster.etcd?.image || etcd instanceof Error) return liveText;
  const image = etcdImageFor(etcd.version);
  if (!image) return liveText;
  return applyPatch(liveText, [{ op: "merge", path: "", value: { cluster: { etcd: { image } } } }]);
}

/** Runs the validation that the replacement will run. */
export function checkValidity(
  { node, file: { path, text } }: Pick<Subject, "node"> & { file: Omit<Subject["file"], "config"> },
): Finding[] {
  const parsed = parseConfig(text);
  const mode = node.isContainer ? "container" : "metal";
  const { errors, warnings } = validateOnClient(parsed, { mode });
  const causes = errors.filter(({ isConsequence }) => !isConsequence);
  // The replacement starts without a configuration, so every key is new to it.
  const refused = parsed.config && stateKeyFault(undefined, parsed.config);
  return [
    ...causes.map((error) => obstacle(formatFinding(error, path))),
    ...refused ? [obstacle(`${path}: ${refused}`)] : [],
    ...warnings.filter(({ message }) => message !== refused).map(({ message }) => change(message)),
    ...ineffectiveSettings(parsed).map(change),
  ];
}

export function checkImages({ node, live, file: { path, config } }: Subject): Finding[] {
  const findings: Finding[] = [];
  if (lacksMirror(config)) {
    findings.push(obstacle(
      `the replacement could not pull this build's images; in ${path}, add your registry to ` +
        `machine.registries.mirrors as a mirror for ${IMAGE_PREFIX}`,
    ));
  }
  const installer = currentConfig(config).config.machine.install?.image ?? "";
  if (installer === live.machine.install?.image && isTalosInstaller(installer)) {
    findings.push(
      obstacle(`${path} names a Talos installer; remove machine.install.image from it`),
    );
  }
  if (factoryId(node.liveText) && !config.machine.install?.extensions?.length) {
    findings.push(change(
      "the extensions and kernel arguments from the Image Factory schematic will be lost; list " +
        "the ones that you need in machine.install.extensions and extraKernelArgs",
    ));
  }
  return findings;
}

/** Compares the file, which may be old or belong to another node, with the live configuration. */
export function checkDifferences({ node, live, file: { path, config } }: Subject): Finding[] {
  // If the live configuration can't be parsed, `live` is only a copy of the file.
  if (isControlPlane(parseConfig(node.liveText).raw ?? live) !== isControlPlane(config)) {
    return [obstacle(`${path} has a different machine.type than the node; ${START_OVER}`)];
  }
  if (!supportedPart(node.liveText)) {
    return [unchecked(`how ${path} differs from the live configuration, which can't be parsed`)];
  }
  const findings: Finding[] = [];
  const fields = planChange(live, config).map((one) => formatPath(one.path))
    .filter((field) => field !== "cluster.etcd.image");
  const secrets = fields.filter(isClusterCredential);
  const clusterWide = fields.filter((field) => CLUSTER_WIDE.test(field));
  if (secrets.length > 0) {
    const names = limitedList(secrets, MAX_FIELDS);
    findings.push(obstacle(`${path} has different secrets than the node: ${names}; ${START_OVER}`));
  } else if (clusterWide.length > 0) {
    const names = limitedList(clusterWide, MAX_FIELDS);
    findings.push(obstacle(`${path} does not match the cluster in ${names}; ${START_OVER}`));
  } else if (fields.length > 0) {
    const names = limitedList(fields, MAX_FIELDS);
    findings.push(change(`${path} differs from the live configuration in ${names}`));
  }
  if (node.hasPendingChange) {
    findings.push(change(
      "the configuration that the node has saved for its next boot differs from the live one, " +
        "and will be lost",
    ));
  }
  return findings;
}

/** A move must neither upgrade nor downgrade Kubernetes. */
export function checkKubernetesVersion(subject: Subject): Finding[] {
  const { kubernetes, file: { path, config } } = subject;
  if (kubernetes instanceof Error) {
    const what = "the Kubernetes version, and the Node's labels and taints";
    return [unchecked(`${what}: ${kubernetes.message}`)];
  }
  const fault = kubernetesVersionFault(kubernetes.version.replace(/^v/, ""));
  if (fault) {
    return [obstacle(
      `the cluster runs Kubernetes ${kubernetes.version}, but ${fault}; upgrade Kubernetes with ` +
        "Talos first, then check again with a new file",
    )];
  }
  const running = [
    ["apiServer", "cluster.apiServer.image", isControlPlane(config) ? kubernetes.version : ""],
    ["kubelet", "machine.kubelet.image", ownNode(subject)?.status?.nodeInfo?.kubeletVersion],
  ] as const;
  const mismatches = running.flatMap(([component, field, version]) => {
    if (!version) return [];
    const minor = configuredMinor(config, component);
    if (minor === undefined) return unchecked(`${field}: its tag does not name a version`);
    if (minor === minorNumber(version)) return [];
    return obstacle(
      `${path} selects Kubernetes 1.${minor} in ${field}, but the cluster runs ${version} there; ` +
        `use that version, or ${START_OVER}`,
    );
  });
  if (mismatches.length > 0) return mismatches;
  return skewViolations(config, minorNumber(kubernetes.version))
    .map(({ message }) => obstacle(`${path}: ${message}`));
}

function minorNumber(version: string): number {
  return Number(version.split(".")[1]);
}

/** An older etcd could not join, and a newer one would upgrade the cluster for good. */
export function checkEtcdVersion({ etcd, file: { path, config } }: Subject): Finding[] {
  if (!isControlPlane(config) || etcd instanceof Error) return [];
  const running = minorVersion(etcd.version);
  const image = etcdImageFor(running);
  if (!image) {
    return [obstacle(
      `the cluster runs etcd ${running}, which this release does not support; see ` +
        '"Before you begin" in docs/move.md',
    )];
  }
  const configured = etcdMinorVersion(configuredEtcd(config));
  if (configured === running) return [];
  if (!configured) return [unchecked(`whether cluster.etcd.image has etcd ${running}`)];
  return [obstacle(
    `the cluster runs etcd ${running}, but ${path} selects ${configured}; set ` +
      `"image: ${image}" under cluster.etcd`,
  )];
}
