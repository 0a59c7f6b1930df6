/** Unmounts /var, and all mounts that depend on it. */
import { isBusy } from "$ffi/block_device.ts";
import { systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Phase, Task } from "../init/sequencer.ts";
import { blockDevices } from "./block_devices.ts";
import { closeEncrypted } from "./encryption.ts";
import { verifyDisk } from "./ephemeral.ts";
import { OVERLAYS } from "./overlays.ts";
import { releaseVirtualDevices } from "./pod_storage.ts";
import { systemDisk } from "./system_disk.ts";

/** System calls for unmounting. Implemented by `$ffi/mount.ts`. */
export interface Unmounter {
  unmount(target: string): void | Promise<void>;
}

export interface UnmountDeps {
  readonly mounter: Unmounter;
  readonly log: (line: string) => void;
  /** Returns the content of /proc/mounts. Default: that of this process. */
  readonly mounts?: () => Promise<string>;
}

const ownMounts = () => Deno.readTextFile("/proc/mounts");

/** Unmounts the overlay filesystems, and /opt with all mounts in it. */
export function unmountOverlayFilesystems(deps: UnmountDeps): Task {
  return {
    name: "unmountOverlayFilesystems",
    run: () =>
      unmountAll(
        deps,
        (target) => /^\/opt(\/|$)/.test(target) || OVERLAYS.some((overlay) => overlay === target),
      ),
  };
}

/** Unmounts the mounts of pods and containers in /var. */
export function unmountPodMounts(deps: UnmountDeps): Task {
  return {
    name: "unmountPodMounts",
    run: () => unmountAll(deps, (target) => target.startsWith("/var/")),
  };
}

/** Unmounts the disks and NFS exports that privileged pods have mounted outside /var. */
export function unmountStrayVolumes(deps: UnmountDeps): Task {
  const isStray = (target: string, source: string) =>
    /^\/(run|tmp|mnt)(\/|$)/.test(target) && /^\/dev\/|:\//.test(source);
  return { name: "unmountStrayVolumes", run: () => unmountAll(deps, isStray) };
}

/** Matches the mount of a pod's volume, and captures the UID of the pod. */
const POD_VOLUME = /^\/var\/.*?\/pods\/([^/]+)\/volume/;
/** Matches the mount of a disk that the kubelet or a CSI driver has made for all pods. */
const STAGED_VOLUME = /^\/var\/.*\/plugins\/kubernetes\.io\//;

/**
 * Returns a function that unmounts the volumes of all pods but those with the UIDs in `running`,
 * which may serve them. It does nothing while an earlier unmount hangs: see `MAX_HANGING`.
 */
export function volumeUnmounter(
  deps: UnmountDeps,
  limitMs = UNMOUNT_MS,
): (running: ReadonlySet<string>) => Promise<void> {
  let pending = 0;
  const mounter = {
    async unmount(target: string) {
      pending++;
      try {
        await deps.mounter.unmount(target);
      } finally {
        pending--;
      }
    },
  };
  return async (running) => {
    if (pending > 0) return;
    const isUsed = (target: string) => running.has(POD_VOLUME.exec(target)?.[1] ?? "/");
    const mounts = parseMounts(await (deps.mounts ?? ownMounts)());
    const used = new Set(mounts.filter(({ target }) => isUsed(target)).map(({ source }) => source));
    const isFree = (target: string, source: string) =>
      POD_VOLUME.test(target) ? !isUsed(target) : STAGED_VOLUME.test(target) && !used.has(source);
    await unmountAll({ ...deps, mounter }, isFree, limitMs);
  };
}

/** Unmounts the bind mounts of files on /var. */
export function unmountSystemDiskBindMounts(deps: UnmountDeps): Task {
  return {
    name: "unmountSystemDiskBindMounts",
    async run() {
      const mounts = parseMounts(await (deps.mounts ?? ownMounts)());
      const device = mounts.findLast(({ target }) => target === "/var")?.source;
      if (!device?.startsWith("/dev/")) return;
      await unmountAll(deps, (target, source) => source === device && target !== "/var");
    },
  };
}

/** Unmounts /var itself. */
export function unmountEphemeralPartition(deps: UnmountDeps): Task {
  return {
    name: "unmountEphemeralPartition",
    async run() {
      await unmountAll(deps, (target) => target === "/var");
      closeEncrypted("EPHEMERAL", deps.log);
    },
  };
}

/**
 * How long to wait for one filesystem. It writes its data first, which never ends if its disk or
 * server, such as that of a pod's volume, does not answer.
 */
const UNMOUNT_MS = 60_000;
/**
 * Maximum number of unmounts that hang. Each one occupies one of the 32 threads of the runtime, and
 * the machine needs free threads to reboot.
 */
export const MAX_HANGING = 10;

/**
 * Unmounts in reverse order, because later mounts can be inside earlier ones. Logs mounts that are
 * busy or take longer than `limitMs`. Stops when `MAX_HANGING` unmounts hang.
 */
export async function unmountAll(
  { mounter, log, mounts = ownMounts }: UnmountDeps,
  wanted: (target: string, source: string) => boolean,
  limitMs = UNMOUNT_MS,
): Promise<void> {
  let running = 0;
  for (const { target, source } of parseMounts(await mounts()).toReversed()) {
    if (!wanted(target, source)) continue;
    if (running >= MAX_HANGING) {
      log(
        `leaving ${target} and earlier mounts in place: ${running} disks or servers are not ` +
          "responding",
      );
      return;
    }
    running++;
    try {
      const unmounted = (async () => await mounter.unmount(target))().finally(() => running--);
      await withTimeLimit(unmounted, limitMs, "its disk or server did not respond within");
    } catch (error) {
      log(`Cannot unmount ${target}: ${messageOf(error)}`);
    }
  }
}

/**
 * Kills what is left of pods, and unmounts all that depends on the system disk. A container that
 * the kubelet was starting when it stopped outlives containerd, and its root filesystem keeps /var
 * busy.
 */
export async function removeLeftovers(
  deps: UnmountDeps,
  cgroups = "/sys/fs/cgroup",
): Promise<void> {
  for (const group of ["kubepods", "podruntime"]) {
    await Deno.writeTextFile(`${cgroups}/${group}/cgroup.kill`, "1").catch((error) => {
      if (!(error instanceof Deno.errors.NotFound)) {
        deps.log(`Cannot kill the processes in ${group}: ${messageOf(error)}`);
      }
    });
  }
  const ours = /^\/(var|opt|system\/run\/cri)(\/|$)|^\/system\/state$/;
  await unmountAll(deps, (target) => ours.test(target));
}

/** Returns the phase that makes sure that nothing uses the disk before it is overwritten. */
export function verifyPhase({ log, mounter }: UnmountDeps): Phase {
  const task: Task = {
    name: "verifyDiskAvailability",
    async run(signal) {
      const { STATE, EPHEMERAL } = systemDisk(await blockDevices(log))?.partitions ?? {};
      const devices = [STATE, EPHEMERAL].flatMap((one) => one ? [`/dev/${one.name}`] : []);
      await verifyDisk({
        isBusy,
        devices,
        clock: systemClock,
        log,
        mounts: ownMounts,
        async unmount() {
          await removeLeftovers({ mounter, log });
          await releaseVirtualDevices(log);
          for (const label of ["EPHEMERAL", "STATE"]) closeEncrypted(label, log);
        },
      }).run(signal);
    },
  };
  return { name: "verifyDisk", tasks: [task] };
}
