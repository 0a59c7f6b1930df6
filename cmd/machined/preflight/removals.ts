/**
 * Compares what a change of the configuration takes away with what pods use. A running container
 * keeps its mounts and its runtime, so a trial would not notice the harm. It has no side effects.
 */
import { dirname, join, normalize } from "node:path/posix";
import { configuredVolumes, type MachineConfig } from "$lib/config/mod.ts";
import type { PodSpec } from "$lib/kube/mod.ts";
import { CONTAINERD_SETTINGS } from "$lib/role/paths.ts";
import { isSafeSysctl } from "$lib/workloads/mod.ts";
import { kubeletSource } from "../kubernetes/kubelet/plan.ts";
import { runtimeHandlers } from "../settings/containerd_settings.ts";
import { asOneEntry, nameInImage, type UserFile } from "../settings/user_files.ts";

/** The things that one configuration provides, and the next one does not. */
export interface Removals {
  readonly files: readonly string[];
  /** The mount points of disks and volumes. */
  readonly volumes: readonly string[];
  /** The entries of `extraMounts` at whose destination the kubelet would see something else. */
  readonly kubeletMounts: readonly { readonly path: string; readonly isGone: boolean }[];
  /** The patterns of unsafe sysctls that are no longer listed, and those that are now. */
  readonly sysctls: { readonly removed: readonly string[]; readonly kept: readonly string[] };
  /** The runtime handlers of containerd. */
  readonly runtimes: readonly string[];
}

/** A path of the node that a pod uses. */
export interface UsedPath {
  readonly path: string;
  /**
   * The runtime mounts a plain `hostPath`. The kubelet checks one that has a type, and itself
   * mounts a `subPath` or a local volume.
   */
  readonly kubelet?: "checks" | "mounts" | undefined;
}

/** The things of its node that a pod needs for its next start. */
export interface PodNeeds {
  /** Such as `pod shop/web-1`. */
  readonly name: string;
  readonly namespace?: string | undefined;
  readonly paths: readonly UsedPath[];
  readonly sysctls?: readonly string[];
  readonly runtime?: string | undefined;
}

export interface Conflict {
  readonly pod: PodNeeds;
  /** The rest of a sentence about the pod. It has only values from the configuration. */
  readonly text: string;
  /** False if the pod mounts the directory of a deleted file, which it may not read. */
  readonly isCertain: boolean;
}

/** The kubelet looks for the seccomp profiles of pods here. */
const SECCOMP_PROFILES = "/var/lib/kubelet/seccomp";

/** Returns undefined if `next` takes nothing away. */
export function findRemovals(running: MachineConfig, next: MachineConfig): Removals | undefined {
  const removed = (of: (config: MachineConfig) => string[]) => {
    const kept = new Set(of(next));
    return [...new Set(of(running))].filter((item) => !kept.has(item));
  };
  const oldFiles = filesOf(running);
  // A file that was overwritten or appended to gets its earlier content back.
  const files = removed((config) => [...filesOf(config).keys()])
    .filter((path) => oldFiles.get(path)?.[0]?.op === "create");
  const kubeletMounts = removed(kubeletDestinations).flatMap((path) => {
    const source = kubeletSource(next, path);
    return source === kubeletSource(running, path) ? [] : [{ path, isGone: source === undefined }];
  });
  const volumes = removed(mountPoints);
  const runtimes = removed(handlersOf);
  const sysctls = { removed: removed(sysctlPatterns), kept: sysctlPatterns(next) };
  const lists = [files, volumes, kubeletMounts, runtimes, sysctls.removed];
  if (lists.every((list) => list.length === 0)) return undefined;
  return { files, volumes, kubeletMounts, sysctls, runtimes };
}

function filesOf({ machine }: MachineConfig): Map<string, UserFile[]> {
  return Map.groupBy(machine.files ?? [], ({ path }) => nameInImage(path));
}

function mountPoints({ machine }: MachineConfig): string[] {
  const partitions = (machine.disks ?? []).flatMap(({ partitions = [] }) => partitions);
  // A volume that is only a directory on /var stays where it is.
  const volumes = configuredVolumes(machine).filter(({ volumeType }) => volumeType !== "directory");
  return [
    ...partitions.flatMap(({ mountpoint }) => mountpoint || []),
    ...volumes.flatMap(({ mountPoint }) => mountPoint ?? []),
  ].map(cleanPath);
}

function kubeletDestinations({ machine }: MachineConfig): string[] {
  return (machine.kubelet?.extraMounts ?? []).map(({ destination }) => cleanPath(destination));
}

/** containerd has the handler `runc` without any file. */
function handlersOf(config: MachineConfig): string[] {
  return [...filesOf(config)].filter(([path]) => CONTAINERD_SETTINGS.test(path))
    .flatMap(([, entries]) => runtimeHandlers(asOneEntry(entries).content))
    .filter((name) => name !== "runc");
}

/** The flag of the kubelet overrides its configuration file. */
function sysctlPatterns({ machine: { kubelet } }: MachineConfig): string[] {
  const flag = kubelet?.extraArgs?.["allowed-unsafe-sysctls"];
  const patterns: unknown = flag?.split(",") ?? kubelet?.extraConfig?.allowedUnsafeSysctls;
  if (!Array.isArray(patterns)) return [];
  return patterns.map((pattern) => dottedSysctl(String(pattern).trim())).filter(Boolean);
}

/** Kubernetes also accepts names with slashes, in which a dot is a part of a word. */
function dottedSysctl(name: string): string {
  if (/[./]/.exec(name)?.[0] !== "/") return name;
  return name.replace(/[./]/g, (separator) => separator === "/" ? "." : "/");
}

/** Returns one spelling of an absolute path, without a slash at its end. */
function cleanPath(path: string): string {
  return normalize(`/${path}/.`);
}

function isWithin(path: string, directory: string): boolean {
  return `${path}/`.startsWith(`${directory}/`);
}

/**
 * Returns the paths of the node that a pod uses.
 *
 * @param claimPath returns the path of the volume of a claim, if that is on the node
 */
export function usedPaths(
  spec: PodSpec,
  claimPath: (claim: string) => UsedPath | undefined = () => undefined,
): UsedPath[] {
  const containers = [...spec.initContainers ?? [], ...spec.containers ?? []];
  const mounts = Map.groupBy(
    containers.flatMap(({ volumeMounts = [] }) => volumeMounts),
    ({ name }) => name,
  );
  const ofVolumes = (spec.volumes ?? []).flatMap((volume) => {
    const claim = volume.persistentVolumeClaim?.claimName;
    const base = claim === undefined ? hostPathOf(volume.hostPath) : claimPath(claim);
    if (!base) return [];
    // The kubelet ignores a volume that no container mounts.
    return (mounts.get(volume.name ?? "") ?? []).map(({ subPath, subPathExpr }): UsedPath => {
      if (!subPath && !subPathExpr) return base;
      return { path: join(base.path, subPath ?? ""), kubelet: "mounts" };
    });
  });
  const profiles = [spec, ...containers]
    .flatMap(({ securityContext }) => securityContext?.seccompProfile?.localhostProfile ?? [])
    .map((name) => ({ path: join(SECCOMP_PROFILES, name) }));
  return [...ofVolumes, ...profiles].map((used) => ({ ...used, path: cleanPath(used.path) }));
}

export function hostPathOf(
  hostPath: { readonly path?: string; readonly type?: string } | undefined,
): UsedPath | undefined {
  if (!hostPath?.path) return undefined;
  return { path: hostPath.path, kubelet: hostPath.type ? "checks" : undefined };
}

/** Returns the most serious conflict of a pod with a change, or undefined. */
export function findConflict(removals: Removals, pod: PodNeeds): Conflict | undefined {
  const text = lostPath(removals, pod) ?? lostSysctl(removals, pod) ?? lostRuntime(removals, pod);
  if (text !== undefined) return { pod, text, isCertain: true };
  // Agents mount all of /var or /etc, which says nothing about one file in it.
  const file = removals.files.find((file) =>
    dirname(dirname(file)) !== "/" && pod.paths.some(({ path }) => path === dirname(file))
  );
  if (file === undefined) return undefined;
  const doubt = `mounts the directory containing ${file}, a file that this change deletes`;
  return { pod, text: doubt, isCertain: false };
}

function lostPath(removals: Removals, { paths }: PodNeeds): string | undefined {
  const file = removals.files.find((file) => paths.some(({ path }) => path === file));
  if (file !== undefined) {
    const verb = isWithin(file, SECCOMP_PROFILES) ? "uses" : "mounts";
    return `${verb} ${file}, which this change deletes`;
  }
  const volume = removals.volumes.find((mount) => paths.some(({ path }) => isWithin(path, mount)));
  if (volume !== undefined) return `uses the volume at ${volume}, which this change unmounts`;
  const mount = removals.kubeletMounts.find((mount) =>
    paths.some(({ path, kubelet }) => {
      const needsKubelet = kubelet === "mounts" || kubelet === "checks" && mount.isGone;
      return needsKubelet && isWithin(path, mount.path);
    })
  );
  return mount && `needs ${mount.path} in machine.kubelet.extraMounts, which this change removes`;
}

function lostSysctl({ sysctls }: Removals, pod: PodNeeds): string | undefined {
  const allows = (pattern: string, name: string) =>
    pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern;
  const forbidden = (pod.sysctls ?? []).map(dottedSysctl)
    .filter((name) => !isSafeSysctl(name) && !sysctls.kept.some((kept) => allows(kept, name)));
  const pattern = sysctls.removed.find((old) => forbidden.some((name) => allows(old, name)));
  return pattern && `sets the sysctl ${pattern}, which this change no longer allows`;
}

function lostRuntime({ runtimes }: Removals, { runtime }: PodNeeds): string | undefined {
  const handler = runtimes.find((name) => name === runtime);
  return handler && `uses the runtime ${handler}, which this change removes from containerd`;
}
