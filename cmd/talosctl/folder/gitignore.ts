/** The .gitignore of a cluster folder, which lists what git may track and ignores the rest. */
import { dirname, join, relative } from "node:path";
import type { ClusterFile } from "./cluster_file.ts";

const IGNORE_ALL = "/*";

/** The entries that git tracks in every folder. */
const TRACKED = [
  ...["topf.yaml", "all/", "control-plane/", "worker/", "node/", "schematic.yaml"],
  ...["*.sops.yaml", ".gitignore", ".gitattributes", ".github/", ".gitlab-ci.yml", "*.md"],
];

/** The files with secrets, and editors' copies of them, which are ignored in subfolders too. */
const SECRET_FILES = `secrets.yaml
new-secrets*.yaml
output/
talosconfig
kubeconfig
*.key
`;
const COPIES = "*~\n\\#*#\n.*.sw?\n*.bak\n*.orig\n";

/** The rules of folders from older releases, which ignore only a few known names. */
const DENY_LIST =
  "# These files contain unencrypted secrets. Commit secrets.sops.yaml, which SOPS encrypts.\n" +
  SECRET_FILES;

/** Returns the text of a folder's .gitignore, with our rules before those that it already has. */
export async function gitignoreOf(directory: string): Promise<string> {
  const present = await readRules(directory);
  if (present.split(/\r?\n/).includes(IGNORE_ALL) && present.includes("*.key")) return present;
  const tracked = new Set([...TRACKED, ...await trackableSubfolders(directory)]);
  const own = present.replace(DENY_LIST, "").trim();
  return [
    "# Credentials, machine configurations and snapshots are often saved here, so git tracks only",
    "# the entries below. To commit another file or directory, add a line for it.",
    IGNORE_ALL,
    ...[...tracked].map((name) => `!/${name}`),
    "",
    "# These files contain unencrypted secrets, or may be copies of such files.",
    SECRET_FILES + COPIES + (own && `\n${own}\n`),
  ].join("\n");
}

/**
 * Converts the .gitignore of a folder from an older release, and makes git track the patches and
 * schematics that topf.yaml points to. Returns the file's path if it has changed.
 */
export async function updateGitignore(folder: ClusterFile): Promise<string | undefined> {
  const directory = dirname(folder.path);
  const path = join(directory, ".gitignore");
  const present = await readRules(directory);
  const converted = present.includes(DENY_LIST) ? await gitignoreOf(directory) : present;
  const lines = converted.split("\n");
  if (!lines.includes(IGNORE_ALL) || !lines.includes("!/topf.yaml")) return undefined;
  const schematics = folder.nodes.filter(({ schematicId }) => schematicId.startsWith("@"))
    .map(({ schematicId }) => join(directory, schematicId.slice(1)));
  const missing = [folder.patchesDir, ...schematics]
    .map((input) => relative(directory, input).split("/")[0] ?? "")
    .filter((name) => name !== "" && name !== "..")
    .map((name) => `!/${name}`)
    .filter((line) => !lines.includes(line) && !lines.includes(`${line}/`));
  const text = lines.toSpliced(lines.indexOf(IGNORE_ALL) + 1, 0, ...new Set(missing)).join("\n");
  if (text === present || (await Deno.lstat(path)).isSymlink) return undefined;
  // Writing in place keeps the file's owner and mode, also under sudo.
  await Deno.writeTextFile(path, text);
  return path;
}

function readRules(directory: string): Promise<string> {
  return Deno.readTextFile(join(directory, ".gitignore")).catch(() => "");
}

/**
 * Returns the subfolders that git doesn't ignore yet, as patterns. A folder can share its directory
 * with manifests or code, and git has to keep seeing their new files.
 */
async function trackableSubfolders(directory: string): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(directory)).catch(() => []);
  const names = entries.filter(({ isDirectory, name }) => isDirectory && name !== ".git")
    .map(({ name }) => name).sort();
  if (names.length === 0) return [];
  const ignored = await ignoredByGit(directory, names);
  return names.filter((name) => name !== "output" && !ignored.includes(name))
    .map((name) => `${name.replace(/[\\*?[]/g, "\\$&")}/`);
}

/** Returns the names that git ignores. Outside a repository, or without git, there are none. */
async function ignoredByGit(cwd: string, names: readonly string[]): Promise<string[]> {
  const args = ["-c", "core.quotePath=false", "check-ignore", "--", ...names];
  try {
    const { stdout } = await new Deno.Command("git", { args, cwd }).output();
    return new TextDecoder().decode(stdout).split("\n");
  } catch {
    return [];
  }
}
