/** Decides whether a Talos node can be replaced now, and words the result. */
import { printable } from "$lib/text/mod.ts";
import {
  checkClientEndpoints,
  checkClusterEndpoint,
  checkQuorum,
  movesBySnapshot,
} from "./cluster_checks.ts";
import {
  checkDifferences,
  checkEtcdVersion,
  checkImages,
  checkKubernetesVersion,
  checkValidity,
} from "./file_checks.ts";
import {
  checkConfiguredVolumes,
  checkEncryptedVolumes,
  checkHostname,
  checkIdentity,
  checkInstallDisk,
  checkLocalVolumes,
  checkNodeObject,
} from "./losses.ts";
import { type Finding, type Subject, unchecked } from "./subject.ts";

export interface MoveReport {
  /** `snapshot` means that nothing is wrong, but that the node is etcd's only member. */
  readonly verdict: "ready" | "snapshot" | "blocked";
  readonly obstacles: readonly string[];
  readonly changes: readonly string[];
  readonly unchecked: readonly string[];
}

type Check = (subject: Subject) => Finding[];

const FILE_CHECKS: readonly Check[] = [
  checkLocalVolumes,
  checkConfiguredVolumes,
  checkEncryptedVolumes,
  checkInstallDisk,
  checkIdentity,
  checkHostname,
  checkNodeObject,
  checkDifferences,
  checkKubernetesVersion,
  checkEtcdVersion,
  checkImages,
  checkValidity,
];

const CLUSTER_CHECKS: readonly Check[] = [checkQuorum, checkClusterEndpoint, checkClientEndpoints];

const NEVER_CHECKED = [
  unchecked("whether this OS supports the machine's hardware, and can pull the images"),
  unchecked("whether replicated storage, such as Longhorn or Ceph, has a copy on another node"),
];

export function assessMove(subject: Subject): MoveReport {
  const needsSnapshot = movesBySnapshot(subject);
  const checks = needsSnapshot ? FILE_CHECKS : [...CLUSTER_CHECKS, ...FILE_CHECKS];
  const report = reportOf([...checks.flatMap((check) => check(subject)), ...NEVER_CHECKED]);
  return needsSnapshot && report.verdict === "ready" ? { ...report, verdict: "snapshot" } : report;
}

export function reportOf(findings: readonly Finding[]): MoveReport {
  const texts = (kind: Finding["kind"]) =>
    findings.filter((one) => one.kind === kind).map(({ text }) => printable(text));
  const obstacles = texts("obstacle");
  const verdict = obstacles.length > 0 ? "blocked" : "ready";
  return { verdict, obstacles, changes: texts("change"), unchecked: texts("unchecked") };
}

/** Puts the obstacles and the verdict last, where the user's eyes are when the command ends. */
export function reportLines(report: MoveReport, node: string, path: string): string[] {
  const section = (title: string, items: readonly string[]) =>
    items.length > 0 ? [title, ...items.map((item) => `  - ${item}`)] : [];
  const verdicts = {
    ready: `${node} can be replaced now. After the reset, apply ${path}.`,
    snapshot: `${path} fits the cluster, but ${node} is its only control plane node, so a reset ` +
      'would erase the cluster. Follow "Move a single-node cluster" in docs/move.md.',
    blocked: `Do not reset ${node} yet. Fix these problems, then run this command again.`,
  };
  return [
    ...section("What will change:", report.changes),
    ...section("Not checked:", report.unchecked),
    ...section("Problems:", report.obstacles),
    verdicts[report.verdict],
  ];
}
