/** Compares the schematics for Talos's Image Factory in a folder with our extensions. */
import { dirname, isAbsolute, join } from "node:path";
import { readIfPresent } from "$lib/files/mod.ts";
import type { ClusterFile } from "./cluster_file.ts";

/** The extensions in mkimage/extensions. */
export const PROVIDED_EXTENSIONS: readonly string[] = [
  "amd-ucode",
  "amdgpu",
  "i915",
  "intel-ucode",
  "iscsi-tools",
  "nvme-rdma",
  "qemu-guest-agent",
  "util-linux-tools",
];

/** Returns warnings about `schematic.yaml`, and about the files in `schematicId: "@FILE"`. */
export async function schematicWarnings({ path, nodes }: ClusterFile): Promise<string[]> {
  const named = nodes.flatMap(({ schematicId }) => /^@(.+)/.exec(schematicId)?.[1] ?? []);
  const files = ["schematic.yaml", ...named].map((name) =>
    isAbsolute(name) ? name : join(dirname(path), name)
  );
  const warnings: string[] = [];
  for (const file of new Set(files)) {
    const text = await readIfPresent(file) ?? "";
    warnings.push(...extensionNames(text).map((name) => `${file}: ${availability(name)}`));
  }
  return warnings;
}

/** Searches the text instead of parsing it, because a schematic can be a template. */
function extensionNames(text: string): string[] {
  // The key `image` names the overlay of a board.
  const lists = text.replace(/#.*|\bimage:\s*\S+/g, "");
  return [...new Set(lists.match(/(?<=\bsiderolabs\/)[\w.-]+/g))];
}

function availability(name: string): string {
  if (!PROVIDED_EXTENSIONS.includes(name)) return `the extension ${name} is missing in this system`;
  return `the extension ${name} is provided; add it with "deno task image --extension ${name}"`;
}
