/** Reads the files that define extensions. docs/extensions.md describes their format. */
import { basename, join, normalize, resolve } from "node:path";
import { parse } from "yaml";
import { type ArchName, ARCHS } from "$lib/arch/mod.ts";
import {
  type ExtensionService,
  type KubeletAdditions,
  SERVICE_CAPABILITIES,
} from "$lib/image/mod.ts";
import { nameOfFile } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { sha256 } from "../files.ts";
import { ROOT } from "../paths.ts";

/** A path in the image. Without one of the other fields, it is copied from the packages. */
export interface ExtensionFile {
  readonly path: string;
  readonly content?: string;
  readonly link?: string;
  /** A file or directory of this host, relative to the definition. */
  readonly from?: string;
}

/** Kernel modules that the build compiles. It has either `from` or `package`. */
export interface ModuleBuild {
  /** The directory with their sources and their `Kbuild` file, relative to the definition. */
  readonly from?: string;
  /** A package of Debian with sources for dkms. */
  readonly package?: string;
  /** If set, the build runs the script `configure` of the sources with these, and then `make`. */
  readonly configure?: readonly string[];
  /** The paths of the results, relative to the sources. */
  readonly modules: readonly string[];
}

export interface Extension {
  readonly name: string;
  /** Path of the definition. */
  readonly file: string;
  readonly description: string;
  /** Default: that of the first package. */
  readonly version?: string;
  /** Default: all. */
  readonly architectures: readonly ArchName[];
  /** They include that of `build`. */
  readonly packages: readonly string[];
  readonly files: readonly ExtensionFile[];
  /** The names of its modules, including those of `build`. */
  readonly modules: readonly string[];
  readonly build?: ModuleBuild;
  readonly microcode?: "intel" | "amd";
  readonly services: readonly ExtensionService[];
  readonly kubelet: KubeletAdditions;
}

/** Returns a value with its defaults. @throws {TypeError} if it is invalid */
type Reader = (value: unknown, at: string) => unknown;

function need(isValid: (value: unknown) => boolean, what: string): Reader {
  return (value, at) => {
    if (isValid(value)) return value;
    const found = value === undefined ? "missing" : JSON.stringify(value);
    throw new TypeError(`${at || "its content"} is ${found}; it must be ${what}`);
  };
}

const matching = (pattern: RegExp, what: string) =>
  need((value) => typeof value === "string" && pattern.test(value), what);
const oneOf = (names: readonly unknown[]) =>
  need((value) => names.includes(value), `one of ${names.join(", ")}`);
const optional = (read: Reader, otherwise?: unknown): Reader => (value, at) =>
  value === undefined && otherwise === undefined ? undefined : read(value ?? otherwise, at);

function list(item: Reader): Reader {
  return (value = [], at) =>
    (need(Array.isArray, "a list")(value, at) as unknown[])
      .map((one, i) => item(one, `${at}[${i}]`));
}

function mapping(fields: Readonly<Record<string, Reader>>): Reader {
  return (value = {}, at) => {
    need((one) => one?.constructor === Object, "a mapping")(value, at);
    const given = value as Record<string, unknown>;
    const below = (key: string) => at === "" ? key : `${at}.${key}`;
    const unknown = Object.keys(given).find((key) => !Object.hasOwn(fields, key));
    if (unknown !== undefined) {
      throw new TypeError(`${below(unknown)} is unknown; use ${Object.keys(fields).join(", ")}`);
    }
    const entries = Object.entries(fields).map((
      [key, read],
    ) => [key, read(given[key], below(key))]);
    return Object.fromEntries(entries.filter(([, one]) => one !== undefined));
  };
}

function pathIn(...directories: readonly string[]): Reader {
  return need(
    (path) =>
      typeof path === "string" && normalize(path) === path && !path.endsWith("/") &&
      directories.some((directory) => path.startsWith(directory)),
    `a path in ${directories.join(" or ")}`,
  );
}

const TEXT = matching(/^/, "a string");
const NAME = matching(/^[a-z0-9][a-z0-9-]{0,39}$/, "up to 40 lowercase letters, digits and -");
const WORD = matching(/^\w[\w.+-]*$/, "a name");
const IMAGE_PATH = pathIn("/usr/", "/etc/");
const WRITABLE_PATH = pathIn("/var/", "/run/", "/sys/", "/proc/", "/dev/");
/** A service that searches the disks cannot know their names. */
const WRITABLE: Reader = (value, at) => value === "/dev" ? value : WRITABLE_PATH(value, at);

const FILE = mapping({
  path: IMAGE_PATH,
  content: optional(TEXT),
  link: optional(TEXT),
  from: optional(TEXT),
});

function readFile(value: unknown, at: string): unknown {
  const file = FILE(typeof value === "string" ? { path: value } : value, at) as ExtensionFile;
  if (Object.keys(file).length <= 2) return file;
  throw new TypeError(`${at} sets more than one of content, link and from; keep only one`);
}

const SERVICE = mapping({
  name: NAME,
  command: list(TEXT),
  user: optional(oneOf(["root"])),
  capabilities: list(oneOf(SERVICE_CAPABILITIES)),
  systemCalls: list(WORD),
  reads: list(pathIn("/")),
  writes: list(WRITABLE),
  runs: list(IMAGE_PATH),
  devices: list(pathIn("/dev/")),
  memoryMib: optional(need((n) => Number.isInteger(n) && Number(n) >= 8, "8 or more"), 128),
  startsEarly: optional(oneOf([true, false]), false),
});

/** The user IDs of services, which systemd also uses for that. Containers have IDs up to 65535. */
const UIDS = { first: 61_184, count: 4_336 } as const;

function readService(value: unknown, at: string): ExtensionService {
  const { user, ...service } = SERVICE(value, at) as ExtensionService & { user?: "root" };
  IMAGE_PATH(service.command[0], `${at}.command[0]`);
  const onVar = [...service.reads, ...service.writes].find((path) => /^\/var\b/.test(path));
  if (service.startsEarly && onVar !== undefined) {
    throw new TypeError(`${at} starts before ${onVar} is mounted; remove startsEarly`);
  }
  // The same in each release, so that the service keeps its files.
  const own = UIDS.first + parseInt(sha256(service.name).slice(0, 8), 16) % UIDS.count;
  return { ...service, uid: user === "root" ? 0 : own };
}

const BUILD = mapping({
  from: optional(TEXT),
  package: optional(WORD),
  configure: optional(list(TEXT)),
  modules: list(matching(/^(\w[\w.-]*\/)*\w[\w-]*\.ko$/, "a relative path such as hello.ko")),
});

function readBuild(value: unknown, at: string): ModuleBuild {
  const build = BUILD(value, at) as ModuleBuild;
  if ((build.from === undefined) === (build.package === undefined)) {
    throw new TypeError(`${at} must set exactly one of from and package`);
  }
  if (build.modules.length > 0) return build;
  throw new TypeError(`${at}.modules is empty; list the module files that the build produces`);
}

const EXTENSION = mapping({
  description: optional(TEXT, ""),
  version: optional(TEXT),
  architectures: optional(list(oneOf(Object.keys(ARCHS))), Object.keys(ARCHS)),
  packages: list(WORD),
  files: list(readFile),
  modules: list(WORD),
  build: optional(readBuild),
  microcode: optional(oneOf(["intel", "amd"])),
  services: list(readService),
  kubelet: mapping({ programs: list(WORD), writes: list(pathIn("/sys/")) }),
});

const SUFFIX = /\.ya?ml$/;

/** Parses a definition. The name of its file is that of the extension. */
export function parseExtension(file: string, text: string): Extension {
  try {
    const name = NAME(basename(file).replace(SUFFIX, ""), "its name");
    const extension = { name, file, ...EXTENSION(parse(text), "") as object } as Extension;
    const { build, modules, packages } = extension;
    return {
      ...extension,
      modules: [...modules, ...(build?.modules ?? []).map(nameOfFile)],
      packages: build?.package ? [...packages, build.package] : packages,
    };
  } catch (cause) {
    throw new TypeError(`Cannot read the extension ${file}: ${messageOf(cause)}`, { cause });
  }
}

const PROVIDED = join(ROOT, "mkimage", "extensions");
/** The definitions that are in no release, but that `--extension` can name. */
const ON_REQUEST = join(PROVIDED, "on_request");

/** Returns the names of the extensions that come with every release. */
export function providedNames(): Promise<string[]> {
  return namesIn(PROVIDED);
}

async function namesIn(directory: string): Promise<string[]> {
  const names = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name);
  return names.filter((name) => SUFFIX.test(name)).map((name) => name.replace(SUFFIX, "")).sort();
}

/**
 * Reads extensions, given as names of ours or as paths of YAML files. Sorts them by name.
 *
 * @throws {Error} if one is unknown or invalid, or if two have a name or a service in common
 */
export async function readExtensions(given: readonly string[]): Promise<Extension[]> {
  const provided = await providedNames();
  const onRequest = await namesIn(ON_REQUEST);
  const files = given.map((name) => {
    // `deno task` runs in the root of the sources.
    if (SUFFIX.test(name)) return resolve(Deno.env.get("INIT_CWD") ?? ".", name);
    if (provided.includes(name)) return join(PROVIDED, `${name}.yaml`);
    if (onRequest.includes(name)) return join(ON_REQUEST, `${name}.yaml`);
    const known = [...provided, ...onRequest].join(", ");
    throw new TypeError(
      `Cannot find the extension "${name}": use one of ${known}, or the path of a YAML file`,
    );
  });
  const extensions = await Promise.all(
    [...new Set(files)].map(async (file) => parseExtension(file, await Deno.readTextFile(file))),
  );
  const names = extensions.flatMap(({ name, services }) => [
    `the extension ${name}`,
    ...services.map((service) => `the service ${service.name}`),
  ]);
  const twice = names.find((name, i) => names.indexOf(name) !== i);
  if (twice) throw new TypeError(`Cannot add ${twice}: it is defined twice; rename one of them`);
  return extensions.sort((a, b) => a.name < b.name ? -1 : 1);
}
