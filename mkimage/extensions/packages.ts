/** The Debian packages of extensions. */
import type { Arch } from "$lib/arch/mod.ts";
import { DebianArchive, fetchDebian, finder, type Inputs } from "../archives.ts";
import { isFirmware, type Lock, type Locked } from "../packages.ts";
import type { Extension } from "./definition.ts";

/**
 * Adds the packages that `lock` lacks. Their versions are in `NAME.lock.json` next to the
 * definition, or in `NAME.arm64.lock.json`. The first build writes that file, and `update`
 * replaces it.
 *
 * @throws {Error} if an extension is for another architecture
 */
export async function lockExtensions(
  lock: Lock,
  extensions: readonly Extension[],
  { newest, update }: {
    readonly newest: (name: string) => Promise<Locked>;
    readonly update: boolean;
  },
): Promise<Lock> {
  const debian = { ...lock.debian };
  const { name: arch } = lock.arch;
  for (const { name, file, packages, architectures } of extensions) {
    if (!architectures.includes(arch)) {
      throw new Error(
        `Cannot add the extension ${name} to an image for ${arch}: it only supports ` +
          `${architectures.join(", ")}`,
      );
    }
    const names = packages.filter((name) => !lock.debian[name]).sort();
    if (names.length === 0) continue;
    const path = file.replace(/\.\w+$/, arch === "amd64" ? ".lock.json" : `.${arch}.lock.json`);
    const saved = await Deno.readTextFile(path).catch(() => "{}");
    const known: Record<string, Locked> = update ? {} : JSON.parse(saved);
    const own: Record<string, Locked> = {};
    for (const name of names) {
      const { version, sha256, isContrib } = known[name] ?? debian[name] ?? await newest(name);
      if (debian[name] && debian[name].sha256 !== sha256) {
        throw new Error(
          `Cannot use ${name} ${version} from ${path}: another extension uses ` +
            `${debian[name].version}; run with --update-lock`,
        );
      }
      own[name] = debian[name] = { version, sha256, ...isContrib && { isContrib } };
    }
    const text = JSON.stringify(own, null, 2) + "\n";
    if (text !== saved) await Deno.writeTextFile(path, text);
  }
  return { ...lock, debian };
}

/** Returns a function that finds the newest version of a package, with new package lists. */
export function newestIn(cache: string, arch: Arch): (name: string) => Promise<Locked> {
  const main = new DebianArchive(cache, arch);
  const outsideMain = DebianArchive.outsideMain(cache, arch);
  const refreshed = new Set<DebianArchive>();
  const find = async (archive: DebianArchive, name: string) => {
    if (!refreshed.has(archive)) await archive.refresh();
    refreshed.add(archive);
    return await archive.newest(name).catch(() => undefined);
  };
  return async (name) => {
    const usual = await find(isFirmware(name) ? outsideMain : main, name);
    if (usual) return usual;
    const inContrib = await find(outsideMain, name);
    if (inContrib) return { ...inContrib, isContrib: true };
    throw new Error(`Cannot find the package ${name}: Debian 12 does not have it`);
  };
}

/** Returns `inputs` with the packages of the extensions, which it unpacks into `directory`. */
export async function withExtensionPackages(
  inputs: Inputs,
  { extensions = [], lock, cache, say }: {
    readonly extensions?: readonly Extension[];
    readonly lock: Lock;
    readonly cache: string;
    readonly say: (line: string) => void;
  },
  directory: string,
): Promise<Inputs> {
  const names = [...new Set(extensions.flatMap(({ packages }) => packages))]
    .filter((name) => !inputs.packages.some((input) => input.name === name));
  const fetch = (some: readonly string[], archive?: DebianArchive) =>
    fetchDebian(some, lock, cache, directory, (line) => say(`  ${line}`), archive);
  const isInMain = (name: string) => !isFirmware(name) && !lock.debian[name]?.isContrib;
  const packages = [
    ...inputs.packages,
    ...await fetch(names.filter(isInMain)),
    ...await fetch(
      names.filter((name) => !isInMain(name)),
      DebianArchive.outsideMain(cache, lock.arch),
    ),
  ];
  return { ...inputs, packages, get: finder(packages) };
}
