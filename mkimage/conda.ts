/** Programs for tests that Debian lacks. They come from conda-forge, and are kept in the cache. */
import { join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { CACHE } from "./paths.ts";
import { isOnPath, run, unpackIntoCache } from "./tools.ts";

const PACKAGES = ["go-sops=3.13.1", "age=1.3.1", "minio-server=2025.01.20.14.49.07"];
const DIRECTORY = join(CACHE, PACKAGES.join("_").replaceAll("=", "-"));
export const CONDA_BIN = join(DIRECTORY, "prefix", "bin");

/** Returns the path of a program, after `installCondaTools`. */
export function condaProgram(name: "sops" | "age" | "age-keygen" | "minio"): string {
  return join(CONDA_BIN, name);
}

interface CondaOptions {
  readonly packages?: readonly string[];
  readonly directory?: string;
  readonly say?: (line: string) => void;
}

/**
 * Installs packages to `prefix` in `directory` if it is missing. Returns why that is not possible.
 */
export async function installCondaTools(
  { packages = PACKAGES, directory = DIRECTORY, say }: CondaOptions = {},
): Promise<string | undefined> {
  const isPresent = () => exists(join(directory, "prefix", "bin"));
  if (await isPresent()) return undefined;
  if (!await isOnPath("micromamba")) return `needs micromamba to install ${packages.join(", ")}`;
  say?.(`unpacking ${packages.join(", ")} from conda-forge into the cache`);
  const create = ["create", "--yes", "--channel", "conda-forge", ...packages, "--prefix"];
  const unpack = async (work: string) =>
    void await run("micromamba", [...create, join(work, "prefix")]);
  return await unpackIntoCache({ directory, lock: "conda", isPresent, unpack })
    .then(() => undefined, (error) => `cannot install ${packages.join(", ")}: ${messageOf(error)}`);
}
