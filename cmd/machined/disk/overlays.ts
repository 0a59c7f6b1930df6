/** The directories outside of /var that pods can write to: /opt, and the overlay filesystems. */
import { MS } from "$ffi/mount.ts";
import { ADDON_HOSTS_DIRECTORY } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Mounter } from "../init/rootfs.ts";
import type { Binder } from "../process/files.ts";
import type { Task } from "../init/sequencer.ts";

export const CNI_PLUGINS = "/opt/cni/bin";
/** containerd puts `bin` and `lib` of this directory first in its search paths. */
const CONTAINERD_PROGRAMS = "/opt/containerd";

/**
 * Directories whose changes are in memory, so that a reboot removes them: containerd and the
 * kubelet run programs as root from there, or as the files there say.
 */
export const OVERLAYS = [
  "/etc/kubernetes",
  "/etc/cni",
  ADDON_HOSTS_DIRECTORY,
  "/usr/libexec/kubernetes",
  "/usr/etc/udev",
  CNI_PLUGINS,
  CONTAINERD_PROGRAMS,
] as const;
const LAYERS = "/system/overlays";
/** The content of /opt. */
const OPT_STORE = "/var/system/opt";
const FLAGS = MS.NOSUID | MS.NODEV;
const DIRECTORY = { recursive: true, mode: 0o755 } as const;

interface OverlayDeps {
  readonly mounter: Mounter & Binder & {
    setPropagation(target: string, propagation: "shared", options: { recursive: boolean }): void;
  };
  readonly log: (line: string) => void;
  /** A prefix for all paths. */
  readonly root?: string;
}

/** Mounts /opt from /var and the overlay filesystems, and shares all mounts with containers. */
export function mountOverlayFilesystems({ mounter, log, root = "" }: OverlayDeps): Task {
  return {
    name: "mountOverlayFilesystems",
    async run() {
      const layer = (target: string, kind: string) =>
        `${root}${LAYERS}/${target.slice(1).replaceAll("/", "-")}-${kind}`;
      for (const target of OVERLAYS) {
        for (const kind of ["image", "diff", "workdir"]) {
          await Deno.mkdir(layer(target, kind), DIRECTORY);
        }
      }
      // The mount at /opt hides the plugins of the image.
      mounter.bindMount(`${root}${CNI_PLUGINS}`, layer(CNI_PLUGINS, "image"));
      let targets: readonly string[] = OVERLAYS;
      try {
        await prepareOpt(root);
        mounter.bindMount(`${root}${OPT_STORE}`, `${root}/opt`);
      } catch (error) {
        // A full disk must not stop the boot.
        log(
          `Cannot store /opt on /var: ${messageOf(error)}; /opt is read-only until the next boot`,
        );
        targets = OVERLAYS.filter((target) => target !== CONTAINERD_PROGRAMS);
      }
      for (const target of targets) {
        const lower = target.startsWith("/opt/") ? layer(target, "image") : `${root}${target}`;
        await mounter.mount({
          type: "overlay",
          source: "overlay",
          target: `${root}${target}`,
          flags: FLAGS,
          data: `lowerdir=${lower},upperdir=${layer(target, "diff")},` +
            `workdir=${layer(target, "workdir")}`,
        });
      }
      // Required before the first container starts, so that mounts of the kubelet reach pods.
      mounter.setPropagation(root || "/", "shared", { recursive: true });
    },
  };
}

/** Creates the directory with the content of /opt, and the mount points in it. */
async function prepareOpt(root: string): Promise<void> {
  for (const target of [CNI_PLUGINS, CONTAINERD_PROGRAMS]) {
    await makeRealDirectory(root, target.replace("/opt", OPT_STORE));
  }
}

/** Creates a directory. Replaces links in its path, with which a pod could redirect a mount. */
async function makeRealDirectory(root: string, directory: string): Promise<void> {
  let path = root;
  for (const name of directory.split("/").slice(1)) {
    path += `/${name}`;
    const info = await Deno.lstat(path).catch(() => undefined);
    if (info?.isDirectory) continue;
    if (info) await Deno.remove(path);
    await Deno.mkdir(path, DIRECTORY);
  }
}
