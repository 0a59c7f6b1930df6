/** Loads the modules that the owner of a build has compiled, and then requires signatures. */
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { isBlacklisted, type LoadModule, withArguments } from "$lib/kmod/arguments.ts";
import { nameOfFile } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

interface OwnModuleDeps {
  readonly cmdline: KernelCmdline;
  readonly loadModule: LoadModule;
  readonly log: (line: string) => void;
  /** The file of the kernel's parameter. Once it has `Y`, the kernel refuses any other value. */
  readonly sigEnforce?: string;
}

/**
 * Loads these files of the verified root filesystem. They have no signature, so this has to happen
 * before any other program runs. The boot continues without a module that the kernel refuses.
 *
 * @throws {Error} if the kernel would still accept unsigned modules afterwards
 */
export async function loadOwnModules(paths: readonly string[], deps: OwnModuleDeps): Promise<void> {
  const { cmdline, log, sigEnforce = "/sys/module/module/parameters/sig_enforce" } = deps;
  const load = withArguments(deps.loadModule, cmdline, log);
  for (const path of paths) {
    const name = nameOfFile(path);
    if (isBlacklisted(cmdline, name)) continue;
    await load(path).catch((error) =>
      log(`cannot load kernel module ${name}: ${messageOf(error)}`)
    );
  }
  await Deno.writeTextFile(sigEnforce, "Y", { create: false }).catch((cause) => {
    throw new Error(`Cannot block unsigned kernel modules: ${messageOf(cause)}`, { cause });
  });
}
