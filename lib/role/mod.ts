/**
 * The roles of the node program and the command that starts each.
 *
 * All daemons of a node are roles of one program: a JavaScript bundle that runs on Deno, or an
 * executable of `deno compile`. Init, PID 1 and the image builder must use the same command,
 * because the flags determine whether the code cache is valid.
 *
 * @module
 */

export const ROLES = [
  "init",
  "machined",
  "apid",
  "networkd",
  "timed",
  "trustd",
  "metricsd",
  "backup",
  "workloads",
] as const;
export type Role = typeof ROLES[number];

/** Paths in the root filesystem of a node. */
export const NODE_FILES = {
  runtime: "/usr/bin/deno",
  bundle: "/usr/lib/node/node.js",
  /** A compiled image has this file instead of the two above. */
  compiled: "/usr/bin/talos-node",
  cache: "/usr/lib/node/cache",
  /** Exists only in the container of an installer, as a verified copy. */
  installer: "/usr/install/installer.js",
} as const;

/** How an image contains the node program. */
export type Layout = "portable" | "compiled";

/** Returns the layout of the running node. Programs on other hosts must read the manifest. */
export function ownLayout(): Layout {
  return Deno.build.standalone ? "compiled" : "portable";
}

/** A program with its arguments (without argv[0]) and its complete environment. */
export interface Command {
  readonly path: string;
  readonly args: readonly string[];
  readonly env: Readonly<Record<string, string>>;
}

/**
 * V8 flags of every role. A small young generation and a single collector thread halve the memory
 * that remains after load. Generating code from strings is disabled for security. Servers collect
 * garbage explicitly after closing connections, whose memory V8 does not count.
 *
 * The baseline compiler is off, because its machine code takes 8 MB, mostly for the boot. The other
 * compilers keep their thresholds: higher ones slowed the first thousands of API calls by a third.
 */
export const V8_FLAGS: readonly string[] = [
  "--max-semi-space-size=1",
  "--single-threaded-gc",
  "--disallow-code-generation-from-strings",
  "--expose-gc",
  "--no-sparkplug",
];

/** Per-role V8 flags. Only the portable layout supports them; see `compiledCommand()`. */
const ROLE_V8_FLAGS: Readonly<Partial<Record<Role, readonly string[]>>> = {
  // PID 1 gets a larger young generation, because all other roles wait for it.
  machined: ["--max-semi-space-size=2"],
  // It parses much, and tenants decide how much. Containers may lack a limit on memory.
  workloads: ["--max-semi-space-size=4", "--max-old-space-size=256"],
};

function v8Flags(role: Role): readonly string[] {
  const own = ROLE_V8_FLAGS[role] ?? [];
  const nameOf = (flag: string) => flag.split("=")[0];
  const common = V8_FLAGS.filter((flag) => !own.map(nameOf).includes(nameOf(flag)));
  return [...own, ...common];
}

/** Deno options: no prompts, no downloads, no configuration files. */
export const RUNTIME_FLAGS: readonly string[] = [
  "run",
  "--allow-all",
  "--no-prompt",
  "--no-config",
  "--no-lock",
  "--no-remote",
  "--no-npm",
  "--cached-only",
];

/** Environment of every role. Deno requires a cache directory, even a read-only one. */
export const ROLE_ENV: Readonly<Record<string, string>> = {
  PATH: "/usr/bin:/usr/sbin:/bin:/sbin",
  HOME: "/",
  NO_COLOR: "1",
  DENO_NO_UPDATE_CHECK: "1",
  DENO_DIR: NODE_FILES.cache,
  // No default CAs; see lib/http/public_cas.ts.
  DENO_TLS_CA_STORE: "",
  // Otherwise each thread keeps the memory that it has freed, and so do large buffers (mallopt(3)).
  MALLOC_ARENA_MAX: "1",
  MALLOC_MMAP_THRESHOLD_: "131072",
};

/** Returns the command that starts `role`. `args` follow the role's name. */
export function roleCommand(
  role: Role,
  args: readonly string[] = [],
  layout: Layout = "portable",
): Command {
  if (layout === "compiled") return compiledCommand(role, args);
  return {
    path: NODE_FILES.runtime,
    args: [
      ...RUNTIME_FLAGS,
      `--v8-flags=${v8Flags(role).join(",")}`,
      NODE_FILES.bundle,
      role,
      ...args,
    ],
    env: ROLE_ENV,
  };
}

/** The first argument with which a compiled program runs `NODE_FILES.installer`. */
export const RUN_INSTALLER = "installer";

/** Returns the command that runs the installer of another release. */
export function installerCommand(args: readonly string[], layout: Layout): Command {
  if (layout === "compiled") return compiledCommand(RUN_INSTALLER, args);
  return {
    path: NODE_FILES.runtime,
    args: [...RUNTIME_FLAGS, NODE_FILES.installer, ...args],
    env: { ...ROLE_ENV, DENO_DIR: "/nonexistent" },
  };
}

function compiledCommand(name: Role | typeof RUN_INSTALLER, args: readonly string[]): Command {
  // A compiled program runs the code that it finds cached in its temporary directory, so that
  // directory must be in the signed image.
  const env: Record<string, string> = { ...ROLE_ENV, TMPDIR: `${NODE_FILES.cache}/${name}` };
  // V8 then sizes the heap by the cgroup's memory limit, which gives the same 256 MiB as the flag.
  if (name === "workloads") env["DENO_USE_CGROUPS"] = "1";
  return { path: NODE_FILES.compiled, args: [name, ...args], env };
}

/**
 * Returns the command line of one of our processes without the runtime and its flags, such as
 * `["apid"]`. Returns undefined for other processes.
 */
export function shortCommand([path, ...args]: readonly string[]): string[] | undefined {
  if (path === NODE_FILES.compiled) return args;
  if (path !== NODE_FILES.runtime) return undefined;
  const at = args.findIndex((word) => word !== "run" && !word.startsWith("-"));
  const rest = args.slice(at + 1);
  if (args[at] === NODE_FILES.installer) return [RUN_INSTALLER, ...rest];
  return args[at] === NODE_FILES.bundle ? rest : undefined;
}

/** A permission of the runtime that a daemon does not need. */
export type PermissionName = "run" | "ffi" | "sys" | "env";

/** The part of `Deno.permissions` that revokes permissions. */
export interface Permissions {
  revoke(descriptor: { name: PermissionName }): Promise<{ readonly state: string }>;
}

/**
 * Revokes permissions permanently. Call it before any data from clients is read.
 * @throws {Error} when one is still granted afterwards
 */
export async function revokePermissions(
  permissions: Permissions,
  names: readonly PermissionName[],
): Promise<void> {
  for (const name of names) {
    const { state } = await permissions.revoke({ name });
    if (state === "granted") {
      throw new Error(`Cannot revoke permission "${name}": it is still granted`);
    }
  }
}
