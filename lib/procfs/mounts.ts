export interface MountEntry {
  readonly source: string;
  readonly target: string;
  readonly type: string;
  readonly options: readonly string[];
}

/** Parses `/proc/mounts`. Returns the mounts in order. */
export function parseMounts(text: string): MountEntry[] {
  return text.split("\n").flatMap((line) => {
    const [source, target, type, options] = line.split(" ");
    if (!source || !target || type === undefined) return [];
    return [{
      source: unescape(source),
      target: unescape(target),
      type,
      options: (options ?? "").split(",").filter((option) => option !== ""),
    }];
  });
}

/** A mount and the mounted part of its filesystem. */
export interface MountInfo {
  /** The mounted directory of the filesystem. Not `/` for a bind mount of a subdirectory. */
  readonly root: string;
  readonly target: string;
  readonly type: string;
}

/** Parses `/proc/self/mountinfo`. Returns the mounts in order. */
export function parseMountinfo(text: string): MountInfo[] {
  return text.split("\n").flatMap((line) => {
    const [mount = "", filesystem = ""] = line.split(" - ", 2);
    const [, , , root, target] = mount.split(" ");
    const [type] = filesystem.split(" ");
    return root && target && type ? [{ root: unescape(root), target: unescape(target), type }] : [];
  });
}

/** Returns the mount that contains `path`, which must be absolute and without symbolic links. */
export function mountOf(path: string, mounts: readonly MountInfo[]): MountInfo | undefined {
  let found: MountInfo | undefined;
  for (const mount of mounts) {
    const prefix = mount.target.endsWith("/") ? mount.target : `${mount.target}/`;
    const covers = path === mount.target || path.startsWith(prefix);
    if (covers && mount.target.length >= (found?.target.length ?? 0)) found = mount;
  }
  return found;
}

/**
 * Decodes a field of the mount table. The kernel writes spaces, tabs, line feeds and backslashes as
 * `\` and three octal digits.
 */
function unescape(text: string): string {
  const character = (_: string, octal: string) => String.fromCharCode(parseInt(octal, 8));
  return text.replaceAll(/\\([0-3][0-7]{2})/g, character);
}
