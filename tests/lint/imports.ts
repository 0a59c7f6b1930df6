/**
 * Lint plugin for imports. `ffi` imports no other folder, `lib` only `$proto`, and a program under
 * `cmd/` no other program. Nothing imports `tests`. Imports between these folders use an alias. The
 * folders of machined and of talosctl have an order, and import cycles between files are not
 * allowed. In talosctl, this includes dynamic imports. A second rule checks how paths are read from
 * URLs.
 *
 * @module
 */
import { fileURLToPath } from "node:url";

/** Aliases that each folder may import. */
const ALLOWED: Record<string, readonly string[]> = {
  ffi: [],
  proto: [],
  lib: ["$lib/", "$proto/"],
  cmd: ["$lib/", "$ffi/", "$proto/"],
  mkimage: ["$lib/"],
  tests: ["$lib/", "$ffi/", "$proto/"],
};

/** Order of the modules in lib. Each may import only earlier ones. */
const LIB_ORDER = ["cosi", "resources", "config", "service"];

type Order = readonly (readonly string[])[];

/** The parts of machined. Each may import only from its own group and from earlier groups. */
const MACHINED_ORDER: Order = [
  ["process"],
  ["init"],
  ["config"],
  ["settings"],
  ["containers", "identity", "disk", "platform"],
  ["etcd"],
  ["kubernetes"],
  ["probes"],
  ["release", "repair", "trial", "metrics", "logging"],
  ["machine.ts"],
  ["sequences"],
  ["preflight"],
  ["api"],
];

/** The parts of talosctl, with the same rule. */
const TALOSCTL_ORDER: Order = [
  ["files.ts", "host.ts", "patches.ts"],
  ["client", "output"],
  ["session.ts"],
  ["folder"],
  ["nodes", "kubernetes"],
  ["rollout"],
  ["preflight"],
  ["in_turn.ts"],
  ["rotation", "backup", "sync", "serve", "support", "cluster", "dashboard", "move", "erase"],
  ["commands"],
];

/**
 * Returns why `file` may not import `source`, or undefined if it may. Both paths use forward
 * slashes.
 */
export function importFault(file: string, source: string): string | undefined {
  const parts = file.split("/");
  const folder = parts[0] ?? "";
  if (source.startsWith("$")) return aliasFault(folder, parts, source);
  if (!source.startsWith(".")) return undefined;
  const target = new URL(source, `file:///${file}`).pathname.slice(1).split("/");
  if (folder === "tests") return undefined;
  if (target[0] !== folder) return `Cannot import "${source}": use an alias for another folder`;
  if (folder === "cmd" && parts[1] !== "node" && target[1] !== parts[1]) {
    return `Cannot import "${source}": a program does not import another program`;
  }
  if (folder === "cmd" && !isForTests(file)) {
    return programFault(parts[1] ?? "", parts[2] ?? "", target[2] ?? "", source);
  }
  if (folder === "lib" && target[1] !== parts[1]) {
    return `Cannot import "${source}": use $lib/ for another folder of lib`;
  }
  return undefined;
}

function isForTests(file: string): boolean {
  return /_test\.ts$|\/testing(\/|\.ts$)/.test(file);
}

/** Checks an import within a program. `from` and `to` are its folders, or files directly in it. */
function programFault(
  program: string,
  from: string,
  to: string,
  source: string,
): string | undefined {
  if (program === "machined") return orderFault(program, MACHINED_ORDER, from, to, source);
  if (program !== "talosctl") return undefined;
  if (to === "commands" && from !== "commands" && from !== "program.ts") {
    return `Cannot import "${source}": only program.ts imports commands; move the logic out of it`;
  }
  return orderFault(program, TALOSCTL_ORDER, from, to, source);
}

function orderFault(
  program: string,
  order: Order,
  from: string,
  to: string,
  source: string,
): string | undefined {
  const rank = rankIn(order, from);
  const targetRank = rankIn(order, to);
  if (rank === undefined) {
    return `Cannot place cmd/${program}/${from}: add it to ${program.toUpperCase()}_ORDER`;
  }
  if (targetRank === undefined || targetRank <= rank) return undefined;
  return `Cannot import "${source}": in ${program}, ${to} builds on ${from}, not the other way`;
}

/** Other files directly in the folder of a program come last. */
function rankIn(order: Order, part: string): number | undefined {
  const rank = order.findIndex((group) => group.includes(part));
  if (rank >= 0) return rank;
  return part.endsWith(".ts") ? order.length : undefined;
}

function aliasFault(folder: string, parts: string[], source: string): string | undefined {
  const alias = source.slice(0, source.indexOf("/") + 1);
  const allowed = ALLOWED[folder];
  if (allowed && !allowed.includes(alias)) {
    return `Cannot import "${source}": ${folder} does not build on ${alias}`;
  }
  if (folder === "lib" && alias === "$lib/") {
    const from = LIB_ORDER.indexOf(parts[1] ?? "");
    const to = LIB_ORDER.indexOf(source.split("/")[1] ?? "");
    if (from >= 0 && to > from) {
      return `Cannot import "${source}": ${LIB_ORDER[to]} builds on ${parts[1]}, not the other way`;
    }
  }
  if (alias === "$lib/" && /\/_[^/]*$/.test(source)) {
    return `Cannot import "${source}": a file that starts with _ stays in its folder`;
  }
  return undefined;
}

/**
 * Returns the shortest import cycle that contains `file`, or undefined if there is none.
 *
 * @param importsOf returns the files that a file imports
 */
export function importCycle(
  file: string,
  importsOf: (file: string) => readonly string[],
): string[] | undefined {
  const importers = new Map<string, string>();
  const queue = [file];
  for (const importer of queue) {
    for (const imported of importsOf(importer)) {
      if (importers.has(imported)) continue;
      importers.set(imported, importer);
      queue.push(imported);
    }
  }
  const cycle = [file];
  for (let at = importers.get(file); at !== undefined; at = importers.get(at)) {
    cycle.unshift(at);
    if (at === file) return cycle;
  }
  return undefined;
}

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
/** Matches static imports and exports, of values and of types. */
const IMPORT = /^(?:import|export)\b(?:[^;"=()]*?\bfrom)?\s*"([^"]+\.ts)"/gm;
const DYNAMIC_IMPORT = /\bimport\(\s*"([^"]+\.ts)"/g;
const imports = new Map<string, readonly string[]>();

/** talosctl loads much of its code on demand, so the rules also hold for its dynamic imports. */
function checksDynamicImports(file: string): boolean {
  return file.startsWith("cmd/talosctl/") && !isForTests(file);
}

/** Returns the files of the repository that `file` imports, if it has this text. */
export function importsIn(file: string, text: string): string[] {
  const patterns = checksDynamicImports(file) ? [IMPORT, DYNAMIC_IMPORT] : [IMPORT];
  const matches = patterns.flatMap((pattern) => [...text.matchAll(pattern)]);
  return matches.flatMap(([, source = ""]) => targetOf(file, source) ?? []);
}

/** Returns the files of the repository that `file` imports. Generated ones import no others. */
function importsOf(file: string): readonly string[] {
  const known = imports.get(file);
  if (known) return known;
  const found = importsIn(file, textOf(file));
  imports.set(file, found);
  return found;
}

/** Import statements in strings may name files that do not exist. */
function textOf(file: string): string {
  try {
    return Deno.readTextFileSync(ROOT + file);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}

function targetOf(file: string, source: string): string | undefined {
  if (/^\$(lib|ffi)\//.test(source)) return source.slice(1);
  return source.startsWith(".") ? new URL(source, `file:///${file}`).pathname.slice(1) : undefined;
}

/** Returns the path of a linted file relative to the repository. */
function repositoryPath(filename: string): string {
  const path = filename.startsWith("file:") ? fileURLToPath(filename) : filename;
  return path.startsWith(ROOT) ? path.slice(ROOT.length) : path;
}

const plugin: Deno.lint.Plugin = {
  name: "project",
  rules: {
    "imports": {
      create(context) {
        const file = repositoryPath(context.filename);
        const cycle = importCycle(file, importsOf);
        const check = (node: Deno.lint.Node, source: unknown): void => {
          if (typeof source !== "string") return;
          const fault = importFault(file, source);
          if (fault) context.report({ node, message: fault });
          if (cycle && targetOf(file, source) === cycle[1]) {
            context.report({ node, message: `Cannot import in a cycle: ${cycle.join(" > ")}` });
          }
        };
        return {
          ImportDeclaration(node) {
            check(node, node.source.value);
          },
          ExportNamedDeclaration(node) {
            if (node.source) check(node, node.source.value);
          },
          ImportExpression(node) {
            if (node.source.type !== "Literal" || !checksDynamicImports(file)) return;
            check(node, node.source.value);
          },
          ExportAllDeclaration(node) {
            check(node, node.source.value);
          },
        };
      },
    },
    "paths": {
      create(context) {
        return {
          MemberExpression(node) {
            const text = context.sourceCode.getText(node);
            if (!/^new URL\([^()]*import\.meta\.url\)\.pathname$/.test(text)) return;
            const message =
              "Cannot use this path: it has %20 instead of spaces; use fileURLToPath()";
            context.report({ node, message });
          },
        };
      },
    },
  },
};

export default plugin;
