/** The npm packages that are part of our bundles, and their licences. */
import { join } from "node:path";
import { LICENCE_FILE } from "./components/recipe.ts";
import { type Tree, walkTree } from "./files.ts";
import { ROOT } from "./paths.ts";
import { run } from "./tools.ts";

/** A package of which a bundle contains code. */
export interface NpmPackage {
  readonly name: string;
  readonly version: string;
  /** An SPDX expression. */
  readonly licence: string;
  /** Its files on this host. */
  readonly directory: string;
}

const LIST_PREFIX = "// npm packages:";

/**
 * Returns a comment that lists the packages in the output of the bundler, which names each input
 * file in a comment. A minified bundle ends with it.
 */
export function packageList(bundled: string): string {
  const inputs = bundled.matchAll(
    /^\/\/ .*?\/((?:@[^/\n]+\/)?[^/\n]+)\/(\d+\.\d+\.\d+[^/\n]*)\//gm,
  );
  // Deno appends a number to the directory of a copy with other peer dependencies.
  const ids = Array.from(inputs, ([, name, version = ""]) => `${name}@${version.split("_")[0]}`);
  return ids.length === 0 ? "" : `${LIST_PREFIX} ${[...new Set(ids)].sort().join(" ")}\n`;
}

/** Returns the packages that the bundles at `paths` list. */
export async function bundledPackages(paths: readonly string[]): Promise<NpmPackage[]> {
  const ids = new Set<string>();
  for (const path of paths) {
    const last = (await Deno.readTextFile(path)).trimEnd().split("\n").at(-1) ?? "";
    if (!last.startsWith(LIST_PREFIX)) continue;
    for (const id of last.slice(LIST_PREFIX.length + 1).split(" ")) ids.add(id);
  }
  const info = await run(Deno.execPath(), ["info", "--json", "mkimage/paths.ts"], { cwd: ROOT });
  const locked = Object.values<{ name: string; version: string; localPath: string }>(
    JSON.parse(info).npmPackages,
  );
  return await Promise.all(
    [...ids].sort().map(async (id) => {
      const found = locked.find(({ name, version }) => `${name}@${version}` === id);
      if (!found) throw new Error(`Cannot find the bundled package ${id} in deno.lock`);
      const { name, version, localPath: directory } = found;
      const { license } = JSON.parse(await Deno.readTextFile(join(directory, "package.json")));
      return { name, version, licence: license ?? "NOASSERTION", directory };
    }),
  );
}

/** Copies the licences of packages into a tree. @throws {Error} if a package has none */
export async function layOutNpmLicences(
  tree: Tree,
  packages: readonly NpmPackage[],
): Promise<void> {
  for (const one of packages) {
    const target = `/usr/share/doc/npm/${one.name}@${one.version}`;
    const files = (await Array.fromAsync(Deno.readDir(one.directory)))
      .filter(({ name, isFile }) => isFile && LICENCE_FILE.test(name));
    for (const { name } of files) await tree.copy(join(one.directory, name), `${target}/${name}`);
    if (files.length === 0) await tree.write(`${target}/copyright`, await licenceInSources(one));
  }
}

/**
 * Returns the licence notices in the sources of a package. Some packages have them only at the
 * start of their files, and refer to Apache's text.
 */
async function licenceInSources({ name, licence, directory }: NpmPackage): Promise<string> {
  const notices = new Set<string>();
  for (const { path, info } of await walkTree(directory)) {
    if (!info.isFile || !path.endsWith(".js")) continue;
    const text = await Deno.readTextFile(join(directory, path));
    const notice = /^\/\/ Copyright.*\n(?:\/\/.*\n)*/m.exec(text)?.[0];
    if (notice) notices.add(notice);
  }
  if (notices.size === 0) {
    throw new Error(`Cannot copy the license of ${name}: no license file found`);
  }
  const apache = licence.includes("Apache-2.0")
    ? [await Deno.readTextFile("/usr/share/common-licenses/Apache-2.0")]
    : [];
  return [...[...notices].sort(), ...apache].join("\n");
}
