/** The schemas of the node's API, for users who generate their own clients. */
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { Tree, walkTree } from "../files.ts";
import { ROOT } from "../paths.ts";
import { packFiles } from "./talosctl.ts";

/** Writes an archive that unpacks to `proto/`, without containerd's API, which isn't served. */
export async function writeProtos(output: string): Promise<void> {
  await using work = await tempDir("mkimage-proto-");
  const tree = new Tree(work.path);
  const source = join(ROOT, "proto");
  for (const { path } of await walkTree(source)) {
    if (!path.endsWith(".proto") || path.startsWith("/containerd/")) continue;
    await tree.copy(join(source, path), `/proto${path}`, 0o644);
  }
  await tree.copy(join(ROOT, "LICENSE"), "/proto/LICENSE", 0o644);
  await packFiles(tree, join(output, "talos-proto.tar.gz"));
}
