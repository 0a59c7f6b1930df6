/** Turns a machine configuration written for Talos into the one that a folder has to render. */
import { valueAt } from "$lib/config/edit/merge.ts";
import {
  applyPatch,
  configOfResource,
  encodeConfig,
  type Finding,
  hasDiskSelector,
  IMPLICIT_ETCD,
  isControlPlane,
  isUnder,
  kubernetesVersionFault,
  type MachineConfig,
  NEWER_ETCD,
  NEWER_ETCD_IMAGE,
  parseConfig,
  type ParsedConfig,
} from "$lib/config/mod.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import { imageRelease, minorVersion } from "$lib/version/kubernetes.ts";
import type { FolderNode } from "../cluster_file.ts";
import type { Schematic } from "../schematic.ts";
import { withOurInstaller } from "./installer.ts";
import { type Edited, withoutInvalidEntries, withoutUnsupported } from "./unsupported.ts";

/** An imported file. `warnings` lists the original's settings that don't carry over. */
export interface MachineFile extends Edited {
  readonly path: string;
  readonly config: MachineConfig;
  readonly role: FolderNode["role"];
}

/** The fields that name a Kubernetes image. */
export const IMAGE_FIELDS = [
  "cluster.apiServer.image",
  "cluster.controllerManager.image",
  "cluster.scheduler.image",
  "cluster.proxy.image",
  "machine.kubelet.image",
];

/** Validation says nothing about these, because every file that Talos generates has them. */
const WITHOUT_EFFECT: Readonly<Record<string, string>> = {
  "cluster.discovery.enabled": "has no effect, because there is no discovery service",
  "machine.features.diskQuotaSupport": "has no effect, because project quotas are not supported",
};

/** Talos 1.14 has documents for these settings. A folder generates them in the main document. */
const GENERATED_SECTIONS = [["cluster"], ["machine", "install"], ["machine", "kubelet"]];

/** Parses a file, and removes what only Talos supports. @throws {Error} if it is unreadable */
export function readMachineFile(path: string, source: string): MachineFile {
  const { text, warnings } = withoutUnsupported(configOfResource(source));
  const parsed = parseConfig(text);
  if (!parsed.raw?.machine?.token) {
    const reason = parsed.errors[0]?.message ?? "machine.token is missing";
    throw new Error(
      `Cannot import "${path}": it is not a complete machine configuration: ${reason}`,
    );
  }
  refuseErrors(path, [...parsed.errors, ...parsed.unsupported ?? []]);
  const config = parsed.config!;
  const role = isControlPlane(config) ? "control-plane" : "worker";
  refuseUnsupportedKubernetes(path, config);
  if (!hasGeneratedSections(parsed)) return { path, role, config, text, warnings };
  const ignored = parsed.warnings.map(({ message }) => message);
  const merged = encodeConfig(config, { comments: false });
  return { path, role, config, text: merged, warnings: [...warnings, ...ignored] };
}

function hasGeneratedSections({ origins = [] }: ParsedConfig): boolean {
  return origins.some(({ path }) => GENERATED_SECTIONS.some((section) => isUnder(path, section)));
}

/** Returns the Kubernetes versions in a configuration, starting with the API server's. */
export function kubernetesVersions(config: MachineConfig): string[] {
  return IMAGE_FIELDS
    .flatMap((field) => imageRelease(String(valueAt(config, field.split(".")))) ?? []);
}

function refuseUnsupportedKubernetes(path: string, config: MachineConfig): void {
  for (const version of kubernetesVersions(config)) {
    const fault = kubernetesVersionFault(version);
    if (!fault) continue;
    throw new Error(
      `Cannot import "${path}": it uses Kubernetes ${version} images, but ${fault}; ` +
        "upgrade Kubernetes with Talos first if the cluster still runs that version. Upgrades " +
        "don't change your files, so save each node's live configuration with " +
        '"talosctl check-move FILE --nodes ADDRESS" and import that',
    );
  }
}

export interface AdaptOptions {
  /** The configuration that the folder generates for the file's role, before any patch. */
  readonly generated: MachineConfig;
  readonly schematic: Schematic | undefined;
  /** The disk to use if the file names none. */
  readonly installDisk: string;
}

/** Returns the configuration that the folder has to render. @throws {Error} if it is invalid */
export function adaptMachineFile(file: MachineFile, options: AdaptOptions): MachineFile {
  const completed = withGeneratedValues(file, options);
  const installed = withOurInstaller(completed.text, options.schematic);
  const { text, warnings: removed } = withoutInvalidEntries(installed.text);
  const parsed = parseConfig(text);
  const { errors, warnings: found } = validateOnClient(parsed, { mode: "metal" });
  // An error can follow from a removal, such as an encryption key that has lost its KMS.
  refuseErrors(file.path, errors, file.warnings);
  const warnings = [
    ...file.warnings,
    ...removed,
    ...completed.warnings,
    ...installed.warnings,
    ...found.map(({ message }) => message),
    ...ineffectiveSettings(parsed),
  ];
  return { ...file, text, config: parsed.config!, warnings };
}

/** Returns a warning for each setting that validation accepts, but that does nothing here. */
export function ineffectiveSettings({ document }: ParsedConfig): string[] {
  return Object.entries(WITHOUT_EFFECT)
    .filter(([field]) => document?.getIn(field.split(".")) === true)
    .map(([field, reason]) => `${field}: ${reason}`);
}

/** The etcd version depends on the Talos release, which an upgraded cluster's file doesn't show. */
const UNKNOWN_ETCD = "cluster.etcd.image: not set, so the cluster's etcd version is unknown and " +
  `nodes will run ${IMPLICIT_ETCD}; if "talosctl etcd status" shows ${minorVersion(NEWER_ETCD)}, ` +
  `as on Talos 1.14, set it to ${NEWER_ETCD_IMAGE}`;

/** Sets the values that the folder decides, or that it needs and the file lacks. */
function withGeneratedValues(
  { text, config }: MachineFile,
  { generated, installDisk }: AdaptOptions,
): Edited {
  const changes: Record<string, unknown> = { "machine.type": generated.machine.type };
  const warnings: string[] = [];
  for (const field of [...IMAGE_FIELDS, "machine.install.image", "machine.install.bootloader"]) {
    const path = field.split(".");
    const value = valueAt(generated, path);
    if (value && (valueAt(config, path) ?? "") === "") changes[field] = value;
  }
  const { type, install } = config.machine;
  if (type === "init") {
    warnings.push(
      'machine.type: changed from init to controlplane, because "sync" bootstraps etcd',
    );
  }
  if (!install?.disk && !(install && hasDiskSelector(install))) {
    changes["machine.install.disk"] = installDisk;
    warnings.push(`machine.install.disk: not set, so the cluster folder uses ${installDisk}`);
  }
  if (isControlPlane(config) && !config.cluster.etcd?.image) warnings.push(UNKNOWN_ETCD);
  // Keeping this secret would give every folder a second file to protect, for no benefit.
  if (parseConfig(text).document?.hasIn(["cluster", "secret"])) {
    changes["cluster.secret"] = { $patch: "delete" };
    warnings.push("cluster.secret: only used by the Talos discovery service (removed)");
  }
  const patch = Object.entries(changes).map(([field, value]) =>
    ({ op: "merge", path: "", value: nested(field, value) }) as const
  );
  return { text: applyPatch(text, patch), warnings };
}

function nested(field: string, value: unknown): unknown {
  return field.split(".").reduceRight((inner, key) => ({ [key]: inner }), value);
}

function refuseErrors(path: string, errors: readonly Finding[], notes: readonly string[] = []) {
  if (errors.length === 0) return;
  const causes = errors.filter(({ isConsequence }) => !isConsequence).map(({ message }) => message);
  const lines = [...causes, ...notes].map((line) => `\n  - ${line}`);
  throw new Error(
    `Cannot import "${path}"; fix these errors in a copy of the file and import the ` +
      `copy:${lines.join("")}`,
  );
}
