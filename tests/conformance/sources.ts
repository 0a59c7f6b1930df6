/** The programs and files from which the stand-ins for Kubernetes' test images are made. */
import { basename, join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { AGNHOST } from "../../mkimage/components/catalog.ts";
import { buildArguments, goEnvironment } from "../../mkimage/components/recipe.ts";
import { libraryDirectory } from "../../mkimage/debian_programs.ts";
import type { Tree } from "../../mkimage/files.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { findGo, run } from "../../mkimage/tools.ts";
import { say } from "../support/served_images.ts";

export interface Sources {
  /** Paths of the programs that were compiled from Kubernetes' modules. */
  readonly programs: Readonly<Record<"agnhost" | "nonewprivs" | "apiServer", string>>;
  /** The directory `test/images` of Kubernetes. */
  readonly testImages: string;
  /** The commands of busybox, except `sh`. */
  readonly applets: readonly string[];
  /** Copies programs of Debian to a directory of an image, and adds their libraries. */
  addPrograms(tree: Tree, directory: string, names: readonly string[]): Promise<void>;
}

const PACKAGES = [
  ...["busybox", "bash", "libc-bin", "bind9-dnsutils", "curl", "socat", "iproute2"],
  ...["netcat-openbsd", "nginx"],
];

/** Downloads and compiles the sources into `directory`. */
export async function fetchSources(directory: string): Promise<Sources> {
  say("building stand-ins for the test images that no registry has");
  const root = await unpackPackages(join(directory, "debian"));
  const applets = (await run(await findProgram(root, "busybox"), ["--list"])).trim().split("\n");
  return {
    ...await compilePrograms(join(directory, "go")),
    applets: applets.filter((name) => name !== "busybox" && name !== "sh"),
    async addPrograms(tree, target, names) {
      for (const name of names) await addProgram(tree, root, join(target, name));
    },
  };
}

/** Unpacks `PACKAGES` with all that they depend on. Returns the directory with their files. */
async function unpackPackages(directory: string): Promise<string> {
  const root = join(directory, "root");
  await Deno.mkdir(join(directory, "partial"), { recursive: true });
  const settings = [
    // Without a list of installed packages, apt also downloads those that this host has.
    "Dir::State::status=/dev/null",
    `Dir::Cache::archives=${directory}`,
    "Dir::Cache::pkgcache=",
    "Debug::NoLocking=true",
    "APT::Sandbox::User=root",
  ];
  await run("apt-get", [
    ...settings.flatMap((setting) => ["-o", setting]),
    ...["install", "--yes", "--download-only", "--no-install-recommends", ...PACKAGES],
  ]);
  for (const { name } of await Array.fromAsync(Deno.readDir(directory))) {
    if (name.endsWith(".deb")) await run("dpkg-deb", ["-x", join(directory, name), root]);
  }
  return root;
}

async function findProgram(root: string, name: string): Promise<string> {
  for (const directory of ["bin", "sbin", "usr/bin", "usr/sbin"]) {
    const path = join(root, directory, name);
    if (await exists(path)) return path;
  }
  throw new Error(`Cannot find the program ${name}: none of ${PACKAGES.join(", ")} has it`);
}

async function addProgram(tree: Tree, root: string, path: string): Promise<void> {
  const program = await findProgram(root, basename(path));
  await tree.copy(program, path, 0o755);
  const libraries = libraryDirectory(HOST_ARCH);
  const search = [libraries, libraries.replace("/usr", "")].map((one) => join(root, one));
  const listing = await run(HOST_ARCH.loader, [
    ...["--library-path", search.join(":"), "--list", program],
  ]);
  for (const [library] of listing.matchAll(/\/\S+(?= \(0x)/g)) {
    const target = library === HOST_ARCH.loader ? library : join(libraries, basename(library));
    await tree.copy(library, target, 0o755);
  }
}

/** Uses the module and the flags of Kubernetes' own programs, whose packages are in Go's cache. */
async function compilePrograms(
  directory: string,
): Promise<Pick<Sources, "programs" | "testImages">> {
  const go = await findGo(CACHE);
  if (!go) throw new Error("Cannot compile the test images: Go is missing; run: deno task setup");
  const cwd = join(ROOT, "mkimage/components", AGNHOST.folder);
  const options = { cwd, env: goEnvironment(AGNHOST) };
  // Only these tests need sample-apiserver, so Go adds it to a copy of the module's files.
  await Deno.mkdir(directory);
  for (const name of ["go.mod", "go.sum"]) {
    await Deno.copyFile(join(cwd, name), join(directory, name));
  }
  await run(go.path, [
    ...["build", ...buildArguments(AGNHOST, ""), "-mod=mod", `-modfile=${directory}/go.mod`],
    ...["-o", `${directory}/`, ...AGNHOST.packages],
    ...["k8s.io/kubernetes/test/images/nonewprivs", "k8s.io/sample-apiserver"],
  ], options);
  const module = await run(go.path, ["list", "-m", "-f", "{{.Dir}}", AGNHOST.module], options);
  return {
    programs: {
      agnhost: join(directory, "agnhost"),
      nonewprivs: join(directory, "nonewprivs"),
      apiServer: join(directory, "sample-apiserver"),
    },
    testImages: join(module.trim(), "test/images"),
  };
}
