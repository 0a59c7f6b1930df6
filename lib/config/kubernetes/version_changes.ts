/** Which versions of Kubernetes work together, and how far a cluster may go back. */
import { imageVersion } from "$lib/version/kubernetes.ts";
import { type Path, type Violation, violation } from "../finding.ts";
import type { KubernetesImages } from "../generate/images.ts";
import { isControlPlane, type MachineConfig } from "../schema/document.ts";
import { configuredImages } from "./versions.ts";

type ComponentName = keyof KubernetesImages;

/** The components that must not be newer than an API server. */
const FOLLOWERS = ["controllerManager", "scheduler", "proxy", "kubelet"] as const;
/** The components that have the flag `emulated-version`. */
const EMULATING = ["apiServer", "controllerManager", "scheduler"] as const;

/** Returns 37 for an image of Kubernetes 1.37, or undefined if its tag is no version. */
export function minorOfImage(image: string): number | undefined {
  const version = imageVersion(image);
  return version?.startsWith("1.") ? Number(version.split(".")[1]) : undefined;
}

/** Returns the minor version that a configuration gives to a component. */
export function configuredMinor(config: MachineConfig, name: ComponentName): number | undefined {
  return minorOfImage(configuredImages(config)[name]);
}

/**
 * Returns the name of the ConfigMap in `kube-system` which records that an API server of the
 * cluster has had this minor version. Nodes never delete it, and a snapshot of etcd includes it.
 */
export function versionRecordName(minor: number): string {
  return `talos-kubernetes-1.${minor}`;
}

/**
 * Returns why an API server cannot go back to a minor version, or undefined if it can.
 *
 * @param highest the highest minor version that has written to etcd
 */
export function downgradeFault(highest: number, wanted: number): string | undefined {
  if (wanted >= highest - 1) return undefined;
  return `the cluster has run Kubernetes 1.${highest}, and 1.${wanted} may be unable to read ` +
    `data written by that version; you can only downgrade as far as 1.${highest - 1}`;
}

/** Returns the components of a node whose minor version is above that of an API server. */
export function skewViolations(config: MachineConfig, apiServerMinor: number): Violation[] {
  const names = isControlPlane(config) ? FOLLOWERS : ["kubelet"] as const;
  return names.flatMap((name) => {
    const minor = configuredMinor(config, name);
    const isUsed = name !== "proxy" || !config.cluster.proxy?.disabled;
    if (!isUsed || minor === undefined || minor <= apiServerMinor) return [];
    return violation(
      [name === "kubelet" ? "machine" : "cluster", name, "image"],
      `Kubernetes 1.${minor} is newer than the API server (1.${apiServerMinor}); API servers ` +
        "must be upgraded first and downgraded last",
    );
  });
}

/** Returns the versions in the configuration of a control plane that do not work together. */
export function versionViolations(config: MachineConfig): Violation[] {
  if (!isControlPlane(config)) return [];
  const apiServerMinor = configuredMinor(config, "apiServer");
  const skew = apiServerMinor === undefined ? [] : skewViolations(config, apiServerMinor);
  return [...skew, ...emulationViolations(config)];
}

/** Returns the violations in `after` at the fields that had none `before`. */
export function addedViolations(
  before: readonly Violation[],
  after: readonly Violation[],
): Violation[] {
  const known = before.map(({ path }) => path.join("."));
  return after.filter(({ path }) => !known.includes(path.join(".")));
}

interface Emulation {
  readonly path: Path;
  /** The minor version of the image. */
  readonly binary: number | undefined;
  /** The minor and the patch version in the flag. Undefined without the flag. */
  readonly minor: number | undefined;
  readonly patch: number;
}

function emulationOf(config: MachineConfig, name: typeof EMULATING[number]): Emulation {
  const value = config.cluster[name]?.extraArgs?.["emulated-version"] ?? "";
  const match = /(?:^|,)\s*(?:kube\s*=\s*)?v?1\.(\d+)(?:\.(\d+))?\s*(?:,|$)/.exec(String(value));
  return {
    path: ["cluster", name, "extraArgs", "emulated-version"],
    binary: configuredMinor(config, name),
    minor: match ? Number(match[1]) : undefined,
    patch: Number(match?.[2] ?? 0),
  };
}

function emulationViolations(config: MachineConfig): Violation[] {
  const emulations = EMULATING.map((name) => emulationOf(config, name));
  const emulated = emulations.find(({ minor }) => minor !== undefined)?.minor;
  if (emulated === undefined) return [];
  return emulations.flatMap((emulation) => {
    const fault = emulationFault(emulation, emulated);
    return fault === undefined ? [] : violation(emulation.path, fault);
  });
}

/** @param shared the minor version that the first component with the flag emulates */
function emulationFault({ binary, minor, patch }: Emulation, shared: number): string | undefined {
  if (patch !== 0) {
    return `the component will not start if this flag includes a patch version; use "1.${minor}"`;
  }
  if (minor !== undefined && binary !== undefined && minor > binary) {
    return `the component will not start because its image (Kubernetes 1.${binary}) is older ` +
      "than this version";
  }
  const effective = minor ?? binary ?? shared;
  if (effective === shared) return undefined;
  return `this component runs as Kubernetes 1.${effective} but another runs as 1.${shared}; give ` +
    "the API server, the controller manager and the scheduler the same value";
}
