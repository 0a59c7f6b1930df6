/** Decides whether a command calls the cluster of a folder. Each such command loads this file. */
import { UsageError } from "$lib/cli/mod.ts";
import type { FolderContext } from "../client/folder_target.ts";
import type { Session } from "../session.ts";

/**
 * Returns the folder in `--folder`. Without that flag and without any context, it returns the one
 * in `$TOPFCONFIG` or in the current directory, and says so.
 *
 * @throws {UsageError} if the flags select two clusters
 */
export async function findFolderContext(session: Session): Promise<FolderContext | undefined> {
  const { host, folderFlag } = session;
  const other = ["talosconfig", "context"].find((name) => session.globals[name]);
  if (folderFlag && other) throw new UsageError(`--folder and --${other} exclude each other`);
  if (!folderFlag && (other || await hasContexts(session))) return undefined;
  const { CLUSTER_FILE } = await import("./cluster_file.ts");
  const { statIfPresent } = await import("$lib/files/mod.ts");
  const named = folderFlag || host.env.TOPFCONFIG;
  if (!named && !await statIfPresent(CLUSTER_FILE)) return undefined;
  const path = named || CLUSTER_FILE;
  if (!folderFlag) {
    session.out.note(`using the cluster of ${path}: the talosconfig has no contexts`);
  }
  const { readFolderContext } = await import("./access.ts");
  return await readFolderContext(host, path);
}

async function hasContexts(session: Session): Promise<boolean> {
  return (await session.talosconfig()).names.length > 0;
}
