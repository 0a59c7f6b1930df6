/** Adapts the settings for containerd in `machine.files`, which may be written for containerd 1. */
import { resolve } from "node:path/posix";
import { parse as parseToml, stringify, type TomlTable } from "smol-toml";
import { ADDON_HOSTS_DIRECTORY, POD_HOSTS_DIRECTORY } from "$lib/role/paths.ts";

/** The tables of containerd 1 with settings for runtimes and pod networks. */
const V1_RUNTIME_TABLES =
  /^(\s*\[+\s*plugins\s*\.\s*)(?:(["'])io\.containerd\.grpc\.v1\.cri\2|cri)(?=\s*\.\s*(?:containerd|cni)\b)/gm;

/** The table of containerd 1 with all other settings of the CRI plugin. */
const V1_CRI_TABLE =
  /^(\s*\[\s*plugins\s*\.\s*)(?:(["'])io\.containerd\.grpc\.v1\.cri\2|cri)(?=\s*\])/m;

/** Shims for runc that containerd 1 has, but not containerd 2. */
const V1_SHIMS =
  /^(\s*runtime_type\s*=\s*["'])io\.containerd\.(?:runc\.v1|runtime\.v1\.linux)(?=["'])/gm;

/** Matches the value of `config_path`, without its quotes. */
const CONFIG_PATH = /(?<=\bconfig_path["']?\s*=\s*["'])[^"'\n]+/g;

/** Returns the text of a user's file for containerd in the form that our containerd needs. */
export function containerdSettings(given: string): string {
  return withSafeRegistries(withCurrentTables(withPodHosts(given)));
}

/**
 * Replaces the directory of add-ons in `config_path`. In Talos 1.x that is the default. Here it
 * lacks `machine.registries`, and would let a peer resolve the images of the control plane.
 */
function withPodHosts(content: string): string {
  const isOfAddons = (directory: string) => resolve("/", directory) === ADDON_HOSTS_DIRECTORY;
  // The value can be a list of directories.
  return content.replace(
    CONFIG_PATH,
    (value) => value.split(":").map((one) => isOfAddons(one) ? POD_HOSTS_DIRECTORY : one).join(":"),
  );
}

/**
 * Renames the tables and shims of containerd 1, which Talos 0.9 uses. containerd migrates older
 * files itself, but keeps the names of the shims.
 */
function withCurrentTables(given: string): string {
  const content = given.replace(V1_SHIMS, "$1io.containerd.runc.v2");
  const current = content.replace(V1_RUNTIME_TABLES, '$1"io.containerd.cri.v1.runtime"');
  if (current === content) return content;
  const renamed = moveImageSettings(current)
    .replace(V1_CRI_TABLE, '$1"io.containerd.cri.v1.runtime"')
    .replace(/^(\s*version\s*=\s*)[12]\b/m, (_, key: string) => `${key}3`);
  try {
    parseToml(renamed);
    return renamed;
  } catch {
    // The file has a setting in several places. containerd then reads only the current one.
    return content;
  }
}

/** Settings of containerd 1 that containerd 2 has in its plugin for images. */
const V1_IMAGE_SETTING =
  /^[ \t]*(sandbox_image|max_concurrent_downloads|image_pull_\w+|stats_collect_period|discard_unpacked_layers|disable_snapshot_annotations)[ \t]*=(.*)\n?/gm;

/** Moves settings for images, such as the pause image, to the table of containerd 2. */
function moveImageSettings(content: string): string {
  const table = 'plugins."io.containerd.cri.v1.images"';
  const settings = [...content.matchAll(V1_IMAGE_SETTING)].map(([, key, value]) =>
    `${key === "sandbox_image" ? "pinned_images.sandbox" : key} =${value}\n`
  );
  // A second table with the same name would be invalid.
  if (settings.length === 0 || content.includes(table)) return content;
  const others = content.replace(V1_IMAGE_SETTING, "").replace(/\n*$/, "\n");
  return `${others}[${table}]\n${settings.join("")}`;
}

/** The names of the CRI plugin of containerd 1. */
const V1_CRI_PLUGINS = ["cri", "io.containerd.grpc.v1.cri"];

/**
 * Gives registries in the tables of containerd 1 the effect that they have with containerd 2.2:
 * none, unless the file says `version = 2`, and then they replace `machine.registries`. containerd
 * 2.3 would merge them with ours, and its CRI does not start with both `mirrors` and `config_path`.
 */
function withSafeRegistries(content: string): string {
  const settings = parsedOrEmpty(content);
  const plugins = V1_CRI_PLUGINS
    .map((name) => subtable(subtable(settings, "plugins"), name))
    .filter((plugin) => "registry" in plugin);
  if (plugins.length === 0) return content;
  for (const plugin of plugins) {
    if (settings["version"] === 2n) subtable(plugin, "registry")["config_path"] ??= "";
    else delete plugin["registry"];
  }
  return stringify(settings, { numbersAsFloat: true });
}

/** Returns the names of the runtime handlers that a user's file for containerd defines. */
export function runtimeHandlers(given: string): string[] {
  const plugins = subtable(parsedOrEmpty(given), "plugins");
  return Object.keys(plugins).flatMap((plugin) =>
    Object.keys(subtable(subtable(subtable(plugins, plugin), "containerd"), "runtimes"))
  );
}

/** Integers are parsed as bigint, so that they stay apart from floats. */
function parsedOrEmpty(content: string): TomlTable {
  try {
    return parseToml(content, { integersAsBigInt: true });
  } catch {
    // A later entry may append the rest of the file.
    return {};
  }
}

/** Returns the table under a key, or an empty one if the key has none. */
function subtable(table: TomlTable, key: string): TomlTable {
  const value = table[key];
  return typeof value === "object" ? value as TomlTable : {};
}
