import { NODE_FILES, type Role, ROLES, RUN_INSTALLER } from "$lib/role/mod.ts";

export interface RoleModule {
  /** Runs the role. `args` are the arguments after the name of the role. */
  main(args: string[]): Promise<void>;
  /** Loads the modules that `main` imports dynamically. */
  warm?(): Promise<unknown>;
}

/** How to load the modules of the node binary. */
export interface ModuleLoader {
  readonly role: (role: Role) => Promise<RoleModule>;
  /** Loads the code of a worker thread. Evaluating the module starts it. */
  readonly worker: (name: string) => Promise<unknown>;
}

/** Empty in the main thread. */
const workerName = (globalThis as { name?: string }).name ?? "";

/**
 * Runs the role named by the first argument, or the worker with the name of this thread. With
 * `--warm` after the role it only loads the modules, so that the image builder can fill the code
 * cache.
 */
export async function dispatch(loader: ModuleLoader): Promise<void> {
  if (workerName !== "") {
    await loader.worker(workerName);
    return;
  }
  const [name, ...args] = Deno.args;
  if (name === RUN_INSTALLER) return await runInstaller(args);
  const role = ROLES.find((known) => known === name);
  if (!role) {
    throw new TypeError(
      `Cannot start "${name ?? ""}": expected one of ${ROLES.join(", ")}`,
    );
  }
  const module = await loader.role(role);
  if (args[0] === "--warm") return void await module.warm?.();
  await module.main(args);
}

/**
 * Runs the installer of another release, for which a compiled node has no Deno. The path is fixed,
 * so that no argument can make the program run other code.
 */
async function runInstaller(args: readonly string[]): Promise<void> {
  // Installers of all releases expect only their own arguments.
  Object.defineProperty(Deno, "args", { value: args });
  await import(`file://${NODE_FILES.installer}`);
}
